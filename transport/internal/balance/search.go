package balance

import (
	"math"
	"slices"
	"time"
)

// An epoch is one measurement of the rate, with one set of sockets.
type epoch struct {
	bytes     int64   // of this connection
	rankBytes float64 // of all connections of the rank, while this one was busy
	busy      time.Duration
	samples   int // in which bytes were delivered
	busyConns int // the sum over those samples
	idle      int // samples in which the connection was not busy
}

// The least that an epoch must contain to even out the bursts of TCP and the resolution of the samples.
const (
	minEpochBytes      = 128 << 10 // and as much again for each socket
	minEpochTime       = 8 * time.Millisecond
	minEpochRoundTrips = 4
	minEpochSamples    = 8
)

// add counts a sample in which bytes were delivered, and the silence that it has ended.
func (e *epoch) add(bytes int64, before silence, busyConns int) {
	e.bytes += bytes
	e.rankBytes += float64(bytes) + before.others
	e.busy += before.busy
	e.samples++
	e.busyConns += busyConns
}

// isComplete reports whether e is long enough for a connection with so many sockets.
func (e *epoch) isComplete(sockets int, roundTrip time.Duration) bool {
	longEnough := e.busy >= max(minEpochTime, minEpochRoundTrips*roundTrip)
	return longEnough && e.bytes >= int64(1+sockets)*minEpochBytes && e.samples >= minEpochSamples
}

// fanOut returns the mean number of busy connections.
func (e *epoch) fanOut() float64 { return float64(e.busyConns) / float64(e.samples) }

// resembles reports whether the rates of two epochs can be compared. If each socket is limited, that of the rank also
// grows with the number of peers, as in an AllToAll between the calls of a ring.
func (e *epoch) resembles(other *epoch) bool {
	a, b := e.fanOut(), other.fanOut()
	return max(a, b) <= fanOutTolerance*min(a, b)
}

// fanOutTolerance is the factor by which the numbers of busy connections may differ for the same traffic.
const fanOutTolerance = 1.4

// rate returns the rate of the whole rank, or what that would be if all its connections were as slow as this one.
//
// A connection that only takes a larger share of the rank's link gains nothing. But a call lasts until its slowest
// connection has finished, so one that falls behind the others loses, even if they fill the link meanwhile.
func (e *epoch) rate() float64 {
	return min(e.rankBytes, float64(e.bytes)*e.fanOut()) / e.busy.Seconds()
}

// A gain is the ratio of the rate with more sockets to the rate with fewer.
const (
	// firstGain justifies more than the least number of sockets. It is well above the noise.
	firstGain = 1.25
	// furtherGain justifies yet more, once the network has shown that it rewards them.
	furtherGain = 1.1
	// certainGain is more than slow start or a late peer explains.
	certainGain = 2
)

// Numbers of epochs.
const (
	// trialEpochs is the length of a trial. Its first epoch does not count, because new sockets are still in slow start.
	trialEpochs = 3
	// recentEpochs is the number of epochs before a trial with which it is compared. A single one may have seen only slow
	// start, or a peer that was late.
	recentEpochs = 2
	// openingEpochs may pass while the sockets for a trial open. The trial then goes ahead with those that exist.
	openingEpochs = 8
)

var (
	// pauses separates the trials that fail.
	pauses = backoff{first: 600 * time.Millisecond, factor: 2, longest: 30 * time.Second}
	// lifetimes limits how long added sockets are used before the search starts over. That slows the job down for two
	// epochs, so the lifetime grows for as long as each search adds sockets again.
	//
	// Only the time in which the connection sends counts. Otherwise a job that makes one call per minute would spend most
	// of its first calls on searches.
	lifetimes = backoff{first: 16 * time.Second, factor: 4, longest: 256 * time.Second}
)

const (
	// firstTrial is the least number of sockets in a trial for more. With two, chance would often hide the gain.
	firstTrial = 4
	// minLongMessage is the size in bytes from which a message is measured well.
	minLongMessage = 64 << 10
	// minLossyRoundTrip is the round trip from which a socket takes long to recover from a lost packet. On a shorter path,
	// a loss rather means that a switch has overflowed, which more sockets would make worse.
	minLossyRoundTrip = 2 * time.Millisecond
	// maxIdleSamples is the number of samples after which an incomplete epoch shows that the network is not the limit.
	maxIdleSamples = 256
)

// A backoff holds a time that is postponed by growing intervals.
type backoff struct {
	first, longest time.Duration
	factor         time.Duration

	interval time.Duration // the latest one, or 0
	due      time.Duration
}

// postpone begins the next longer interval.
func (b *backoff) postpone(now time.Duration) {
	b.interval = min(max(b.factor*b.interval, b.first), b.longest)
	b.due = now + b.interval
}

// A search looks for a number of sockets that fills the link. The package comment follows one from start to end.
//
// Each rule below has a simulated network in search_test.go on which the search fails without it.
type search struct {
	least, most int
	settled     int // the number of sockets outside of trials
	sockets     int // the current number

	epoch epoch
	// short is set if the latest message had less than minLongMessage bytes. The time of such a message depends on when the
	// peer reads and acknowledges it, in ways that favor more sockets. Only a certainGain counts then.
	short bool

	// lossy is set if a packet has been lost on a path of at least minLossyRoundTrip, since the latest epoch with the
	// settled number of sockets.
	lossy bool

	recent []epoch // up to recentEpochs with the settled number, oldest first
	trial  []epoch // those of the current trial
	waited int     // epochs of the current trial in which sockets were missing

	triedAt          time.Duration // when the latest trial began
	leastTriedFanOut float64       // at the beginning of any trial since the number has settled

	nextTrial backoff

	sendingTime time.Duration // the total time for which large messages have been measured on their way
	expiry      backoff       // the sendingTime at which the added sockets are given up
}

func newSearch(least, most int) search {
	s := search{least: least, most: most, expiry: lifetimes}
	s.settle(least)
	return s
}

// rests reports whether a single socket need not be measured now. That saves the system calls of the samples during all
// but the end of a long pause.
func (s *search) rests(now time.Duration) bool {
	return s.sockets == 1 && !s.lossy && now < s.nextTrial.due-pauses.first
}

// addIdle counts a sample in which the connection was not busy. A single socket that is hardly ever busy is enough, so
// that counts like a rejected trial.
func (s *search) addIdle(now time.Duration) {
	s.epoch.idle++
	if s.epoch.idle > maxIdleSamples && s.sockets == 1 {
		s.epoch = epoch{}
		s.lossy = false
		s.nextTrial.postpone(now)
	}
}

// endEpoch begins a new epoch, possibly with another number of sockets. open is the number of wanted sockets that exist, and
// overflows reports whether their packets are likely to overflow a switch.
func (s *search) endEpoch(now time.Duration, open int, overflows bool) {
	e := s.epoch
	s.epoch = epoch{}

	switch {
	case s.sockets == s.settled:
		s.remember(e)
		s.beginTrialIfDue(now, e.fanOut(), overflows)
	case open <= s.settled && s.waited < openingEpochs: // the sockets for the trial are still opening
		s.remember(e)
		s.waited++
	default:
		s.trial = append(s.trial, e)
		if len(s.trial) == trialEpochs {
			s.endTrial(now)
		}
	}
}

// remember records an epoch with the settled number of sockets.
func (s *search) remember(e epoch) {
	if len(s.recent) == recentEpochs {
		s.recent = slices.Delete(s.recent, 0, 1)
	}
	s.recent = append(s.recent, e)
}

// beginTrialIfDue follows an epoch with the settled number of sockets, in which fanOut connections of the rank were busy.
func (s *search) beginTrialIfDue(now time.Duration, fanOut float64, overflows bool) {
	// The sockets to all peers share the rank's link. A rank that already keeps s.most of them busy adds none, although one
	// step may exceed that number.
	mayAdd := fanOut*float64(s.settled) < float64(s.most) && s.settled < s.most

	// A loss says nothing about the network at a later time, so it counts now or never.
	lossy := s.lossy
	s.lossy = false

	switch {
	case s.settled > s.least && lossy:
		// The reason for the sockets still holds. Starting over would slow the job down until the next loss.
		s.expiry.postpone(s.sendingTime)
	case s.settled > s.least && s.sendingTime >= s.expiry.due:
		s.settle(s.least)
	case mayAdd && lossy:
		// A trial would tell little, because losses make the rate of one socket swing by a factor of two.
		s.add(s.plenty())
	case mayAdd && s.isTrialDue(now, fanOut, overflows) && len(s.recent) == recentEpochs:
		s.sockets = s.above(s.settled)
		s.triedAt = now
		s.leastTriedFanOut = min(s.leastTriedFanOut, fanOut)
	}
}

// isTrialDue reports whether the next trial may begin, given that fanOut connections of the rank are busy.
func (s *search) isTrialDue(now time.Duration, fanOut float64, overflows bool) bool {
	// More sockets make an overflow worse. But the packets may also have been dropped by a limit on each socket, so the
	// trials do not stop altogether.
	if overflows {
		return now >= s.triedAt+pauses.longest
	}

	// A trial may have failed in an AllToAll, where three limited sockets to three peers fill the link. A ring has one peer
	// and may still gain, so it does not wait for the pause. The search notices the change only if it is not resting.
	hasFewerPeers := fanOut*fanOutTolerance < s.leastTriedFanOut
	return hasFewerPeers || now >= s.nextTrial.due
}

// above returns the next larger number of sockets.
func (s *search) above(n int) int {
	next := 2 * n
	for next < firstTrial {
		next += s.least
	}
	return min(next, s.most)
}

// plenty returns twice the sockets of the first trial. Once the network has proved to limit each socket, spare sockets cost
// little and missing ones cost much. Small messages could not show the gain of so many in a trial, but later and larger
// ones need them.
func (s *search) plenty() int { return s.above(s.above(s.least)) }

// endTrial settles on the better number of sockets.
func (s *search) endTrial(now time.Duration) {
	gain := leastGain(s.recent, s.trial[1:])
	s.trial = s.trial[:0]
	s.waited = 0

	isFirstStep := s.settled == s.least
	switch {
	case isFirstStep && gain >= certainGain:
		s.add(s.plenty())
	case gain >= s.requiredGain():
		s.add(s.sockets)
	default:
		s.sockets = s.settled
		s.nextTrial.postpone(now)
		if isFirstStep {
			s.expiry = lifetimes
		}
	}
}

// leastGain returns the least gain of an epoch of a trial over an earlier epoch that it resembles, or 0 if there is none.
//
// Where the CPUs are the limit, rates vary by half from epoch to epoch, and more sockets only add work. Comparing the
// means would often mistake that noise for a gain.
func leastGain(before, trial []epoch) float64 {
	gain := 0.0
	for _, old := range before {
		for _, e := range trial {
			if ratio := e.rate() / old.rate(); e.resembles(&old) && (gain == 0 || ratio < gain) {
				gain = ratio
			}
		}
	}
	return gain
}

// requiredGain returns the gain that justifies the sockets of the current trial.
func (s *search) requiredGain() float64 {
	switch {
	case s.short:
		return certainGain
	case s.settled == s.least:
		return firstGain
	default:
		return furtherGain
	}
}

// add settles on a larger number of sockets.
func (s *search) add(sockets int) {
	if s.settled == s.least {
		s.expiry.postpone(s.sendingTime)
	}
	s.settle(sockets)
}

// settle uses the given number of sockets from now on. The next trial is due as soon as their rate is known.
func (s *search) settle(sockets int) {
	s.settled = sockets
	s.sockets = sockets
	s.recent = s.recent[:0]
	s.nextTrial = pauses
	s.leastTriedFanOut = math.Inf(1)
}
