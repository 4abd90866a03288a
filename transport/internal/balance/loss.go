package balance

import "time"

// A lossDetector tells lost packets from needless retransmissions.
//
// If an acknowledgment is a little late, Linux sends the last packet again although nothing was lost.
// Path.Retransmissions then rises by one, and falls back a round trip later, when the peer has reported the
// duplicate. The detector therefore reports a loss only if the count stays up for more than two round trips.
type lossDetector struct {
	started bool
	known   int // the count of retransmissions that has already been accounted for

	hasRisen bool
	risenAt  time.Duration
}

// update takes note of the latest Path, and reports whether that confirms a loss.
func (d *lossDetector) update(path Path, now time.Duration) (hasLoss bool) {
	switch {
	case !d.started || path.Retransmissions <= d.known: // the first count may include losses from long ago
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
