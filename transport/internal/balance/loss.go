package balance

import "time"

// A lossDetector tells lost packets from needless retransmissions.
//
// If an acknowledgment is a little late, Linux sends the last packet again. Path.Retransmissions then rises, and falls again
// a round trip later, when the peer has reported the duplicate. Only a rise that lasts is a loss.
type lossDetector struct {
	started bool
	known   int // the retransmissions that are no news

	hasRisen bool
	risenAt  time.Duration
}

// update takes note of the latest Path, and reports whether that confirms a loss.
func (d *lossDetector) update(path Path, now time.Duration) (hasLoss bool) {
	switch {
	case !d.started || path.Retransmissions <= d.known: // the first count may be from long ago
		d.restart(path)
	case !d.hasRisen:
		d.hasRisen = true
		d.risenAt = now
	case now-d.risenAt > 2*path.RoundTrip:
		d.restart(path)
		return true
	}
	return false
}

func (d *lossDetector) restart(path Path) {
	*d = lossDetector{started: true, known: path.Retransmissions}
}
