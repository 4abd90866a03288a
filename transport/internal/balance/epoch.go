package balance

import "time"

// A total sums up the readings of one sample.
type total struct {
	elapsed  time.Duration
	late     bool // see interval.late
	measured bool // some connection was not stalled
	draining bool // some connection had data from before the latest change of sockets

	// These cover only the busy connections.
	conns     int
	bytes     int64
	busy      time.Duration // the longest
	roundTrip time.Duration // the longest
}

// An epoch is one measurement of the rank's rate, with one set of sockets.
type epoch struct {
	bytes     int64
	busy      time.Duration // in which any connection was busy
	late      time.Duration // the part of busy that ended with a late sample
	roundTrip time.Duration // the longest
	samples   int           // the number of samples in which bytes were delivered
	busyConns int           // the number of busy connections, summed over those samples
	idle      int           // samples in which no connection was busy

	silence silence
}

// A silence is the busy time since the latest acknowledgment. It is added to the epoch only when the next one
// arrives. If it turns into a stall first (see Balancer.Stalled), it is discarded, so that a peer that is not
// reading does not make the network look slow.
type silence struct{ busy, late time.Duration }

// The least that an epoch must contain to even out the bursts of TCP and the resolution of the samples.
const (
	minEpochBytes      = 128 << 10 // for each busy connection, and as much again for each of its sockets
	minEpochTime       = 8 * time.Millisecond
	minEpochRoundTrips = 4
	minEpochSamples    = 8
)

// add counts a sample in which some connection was busy.
func (e *epoch) add(t total) {
	e.silence.busy += t.busy
	if t.late {
		e.silence.late += t.busy
	}
	if t.bytes == 0 {
		return
	}

	e.bytes += t.bytes
	e.busy += e.silence.busy
	e.late += e.silence.late
	e.silence = silence{}
	e.roundTrip = max(e.roundTrip, t.roundTrip)
	e.samples++
	e.busyConns += t.conns
}

// isComplete reports whether e is long enough for connections with so many sockets.
func (e *epoch) isComplete(sockets int) bool {
	longEnough := e.samples >= minEpochSamples && e.busy >= max(minEpochTime, minEpochRoundTrips*e.roundTrip)
	return longEnough && float64(e.bytes) >= e.fanOut()*float64(1+sockets)*minEpochBytes
}

// fanOut returns the mean number of busy connections.
func (e *epoch) fanOut() float64 { return float64(e.busyConns) / float64(e.samples) }

// resembles reports whether about the same number of connections were busy in both epochs, so that their rates
// can be compared. Suppose that each socket is limited, and that a program makes an AllToAll between the calls
// of a ring. The rank's rate then rises because it sends to more peers, which a trial must not take for its own
// gain.
func (e *epoch) resembles(other *epoch) bool {
	a, b := e.fanOut(), other.fanOut()
	return max(a, b) <= fanOutTolerance*min(a, b)
}

// fanOutTolerance is the factor by which the numbers of busy connections may differ for the same traffic.
const fanOutTolerance = 1.4

// rate returns the rate by which trials are judged.
func (e *epoch) rate() float64 { return float64(e.bytes) / e.busy.Seconds() }
