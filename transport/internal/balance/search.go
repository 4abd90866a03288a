package balance

import "time"

// An epoch is a measurement of the rate with one set of sockets.
type epoch struct {
	bytes     int64   // of this connection
	rankBytes float64 // of all connections of the rank, while this one was busy
	busy      time.Duration
	samples   int  // in which bytes were delivered
	busyConns int  // the sum over those samples
	idle      int  // samples in which the connection was not busy
	short     bool // see search.short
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

// fanOut returns the mean number of busy connections.
func (e *epoch) fanOut() float64 { return float64(e.busyConns) / float64(e.samples) }

// resembles reports whether the rates of two epochs can be compared. If each socket is limited, that of the rank also
// grows with the number of peers, as in an AllToAll between the calls of a ring.
func (e *epoch) resembles(other *epoch) bool {
	const tolerance = 1.4
	a, b := e.fanOut(), other.fanOut()
	return max(a, b) <= tolerance*min(a, b) && e.short == other.short
}

func (e *epoch) rate() float64 { return e.rankBytes / e.busy.Seconds() }

// Ratios of the rate with more sockets to that with fewer.
const (
	// clearGain decides a trial after its first epoch, which is otherwise ignored because of slow start.
	clearGain = 1.5
	// firstGain justifies more than the least number of sockets. It is well above the noise.
	firstGain = 1.25
	// furtherGain justifies yet more, once the network has shown that it rewards them.
	furtherGain = 1.1
	// certainGain is more than slow start or a late peer explains.
	certainGain = 2
)

// Numbers of epochs.
const (
	trialEpochs   = 3
	rateEpochs    = 4 // are averaged in search.rate
	openingEpochs = 8 // may pass while the sockets for a trial open

	// Each trial that changes nothing doubles the pause before the next in its direction.
	firstPause = 8
	longPause  = 128
	maxPause   = 2048
	// watchedEpochs are measured before a trial. A single socket is not sampled during the rest of a pause.
	watchedEpochs = 8
)

// minTrialInterval is the least busy time between the trials of a connection that has a single socket. It keeps their
// cost below a few percent even at first.
const minTrialInterval = 600 * time.Millisecond

const (
	// firstTrial is the least number of sockets in a trial for more. With two, chance would often hide the gain.
	firstTrial = 4
	// minLongMessage is the size in bytes from which a message is measured well.
	minLongMessage = 64 << 10
	// maxBusyConns is the number of busy connections above which a rank has enough sockets in any case.
	maxBusyConns = 4
	// maxIdleSamples is the number of samples after which an incomplete epoch shows that the network is not the limit.
	maxIdleSamples = 256
)

// A search looks for the smallest number of sockets that fills the link. Nothing but a trial tells a limit on each
// socket from the limit of the link.
//
//	         a pause ends, or the rate falls below that of an earlier trial
//	settled ----------------------------------------------------------------> on trial
//	        <----------------------------------------------------------------
//	         trialEpochs later: the better number stays, or the smaller of two equals
type search struct {
	least, most int
	settled     int // the number of sockets outside of trials
	sockets     int // the current number

	epoch epoch
	// short is set if the latest message had less than minLongMessage bytes. The time of such a message depends on when the
	// peer reads and acknowledges it, in ways that favor more sockets. Only a certainGain counts then.
	short bool

	rate   float64 // with the settled number
	epochs int     // in rate, up to rateEpochs
	// rejectedRate is the rate that more sockets had when they were last rejected, or 0.
	rejectedRate float64
	// unconfirmed is set if no epoch has followed that trial. One may show that the rate before it was misleading.
	unconfirmed bool

	more, fewer pause
	trial       trial

	latest  epoch // with the settled number of sockets
	skipped int64 // bytes; see skip
}

// A pause counts the epochs before the next trial in one direction.
type pause struct{ length, left int }

func newPause(length int) pause { return pause{length: length, left: length} }

// extend begins a pause that is twice as long, and has at least the given length.
func (p *pause) extend(atLeast int) { *p = newPause(min(max(2*p.length, atLeast), maxPause)) }

// A trial holds the epochs with a number of sockets other than the settled one.
type trial struct {
	waited int     // epochs in which sockets were missing
	epochs int     // the others
	sum    float64 // of their rates, without the first
}

func newSearch(least, most int) search {
	// This stands in until the network has been the limit.
	fast := epoch{bytes: 64 * minEpochBytes, busy: minEpochTime, samples: 1, busyConns: 1}
	return search{least: least, most: most, settled: least, sockets: least, latest: fast}
}

// epochIsComplete reports whether endEpoch is due.
func (s *search) epochIsComplete(roundTrip time.Duration) bool {
	e := &s.epoch

	// The first epoch only has to show that data waits for the network. The rate is measured further while the sockets
	// for the first trial open.
	if isFirst := s.rate == 0; isFirst && !s.short {
		return e.busy >= minEpochTime && e.bytes >= minEpochBytes && e.samples >= minEpochSamples/2
	}

	longEnough := e.busy >= max(minEpochTime, minEpochRoundTrips*roundTrip)
	return longEnough && e.bytes >= int64(1+s.sockets)*minEpochBytes && e.samples >= minEpochSamples
}

// skip reports whether a piece need not be measured, and then counts it toward the pause.
func (s *search) skip(bytes int) bool {
	if s.sockets > 1 || s.more.left <= watchedEpochs || s.unconfirmed {
		return false
	}

	s.skipped += int64(bytes)
	s.more.left = max(s.more.left-int(s.skipped/s.latest.bytes), watchedEpochs)
	s.skipped %= s.latest.bytes
	return true
}

// addIdle counts a sample in which the connection was not busy.
func (s *search) addIdle() {
	s.epoch.idle++
	if s.epoch.idle > maxIdleSamples && s.sockets == 1 {
		s.epoch = epoch{}
		s.unconfirmed = false
		s.postponeMore()
	}
}

// noteSettledRate precedes endEpoch with the sum of the rates of the settled sockets. If they carry that much while a
// trial adds others, they can do so alone. The rate before the trial was then lowered by something else, such as a peer
// that was still starting.
func (s *search) noteSettledRate(rate float64) {
	if s.sockets > s.settled {
		s.rate = max(s.rate, rate)
	}
}

// endEpoch begins a new epoch, possibly with another number of sockets. open of the wanted ones exist.
func (s *search) endEpoch(open int) {
	e := s.epoch
	e.short = s.short
	s.epoch = epoch{}

	switch {
	case s.sockets == s.settled:
		s.observe(e)
	case open < s.sockets && s.sockets > s.settled && s.trial.waited < openingEpochs:
		s.trial.waited++
		if open <= s.settled { // the short first epoch may have seen only slow start
			s.rate = max(s.rate, e.rate())
		}
	case !e.resembles(&s.latest):
		s.abandonTrial(e.rate())
	default:
		s.continueTrial(e.rate())
	}
}

// observe handles an epoch with the settled number of sockets.
func (s *search) observe(e epoch) {
	isFirst := s.rate == 0
	if !e.resembles(&s.latest) {
		s.epochs = 0
	}
	s.epochs = min(s.epochs+1, rateEpochs)
	s.rate += (e.rate() - s.rate) / float64(s.epochs)
	if isFirst { // it is too short for a part in the average
		s.epochs = 0
	}

	s.latest = e
	s.unconfirmed = false
	s.more.left--
	s.fewer.left--

	// A small gain is no reason to cut a pause short, since it may be noise.
	rejectedIsBetter := s.rejectedRate > max(firstGain, s.requiredGain(s.above(s.settled)))*s.rate
	moreIsDue := s.more.left <= 0 || rejectedIsBetter
	isParallel := e.fanOut() > maxBusyConns
	switch {
	case moreIsDue && !isParallel && s.settled < s.most:
		s.beginTrial(s.above(s.settled))
	case s.fewer.left <= 0 && s.settled > s.least:
		s.beginTrial(s.below(s.settled))
	}
}

// above returns the next larger number of sockets.
func (s *search) above(n int) int {
	next := 2 * n
	for next < firstTrial {
		next += s.least
	}
	return min(next, s.most)
}

// below is the inverse of above.
func (s *search) below(n int) int {
	previous := s.least
	for s.above(previous) < n {
		previous = s.above(previous)
	}
	return previous
}

func (s *search) beginTrial(sockets int) {
	s.sockets = sockets
	s.trial = trial{}
}

// abandonTrial ends a trial during which the traffic has changed. The next epoch gives its rate a basis for comparison.
func (s *search) abandonTrial(rate float64) {
	if s.sockets > s.settled {
		s.rejectedRate = rate
		s.more.left = firstPause
	} else {
		s.fewer.left = firstPause
	}
	s.sockets = s.settled
}

// continueTrial handles an epoch of a trial.
func (s *search) continueTrial(rate float64) {
	t := &s.trial
	t.epochs++
	if t.epochs == 1 {
		gain := s.gain(rate)
		required := s.requiredGain(s.sockets)
		isClearWin := gain >= max(clearGain, required)
		isClearLoss := required == certainGain && gain < clearGain
		if isClearWin || isClearLoss {
			s.endTrial(rate)
		}
		return
	}

	t.sum += rate
	if t.epochs == trialEpochs {
		s.endTrial(t.sum / (trialEpochs - 1))
	}
}

// gain compares the rate of the current trial with the settled one. The larger number of sockets is the numerator.
func (s *search) gain(rate float64) float64 {
	if s.sockets > s.settled {
		return rate / s.rate
	}
	return s.rate / rate
}

// requiredGain returns the gain that justifies the larger number of sockets in a trial of the given number.
func (s *search) requiredGain(sockets int) float64 {
	triesMore := sockets > s.settled
	switch {
	case s.short && triesMore:
		return certainGain
	case min(sockets, s.settled) == s.least:
		return firstGain
	default:
		return furtherGain
	}
}

// endTrial settles on the better number of sockets.
func (s *search) endTrial(rate float64) {
	gain := s.gain(rate)
	triedMore := s.sockets > s.settled
	moreIsBetter := gain >= s.requiredGain(s.sockets)

	switch {
	case triedMore && moreIsBetter:
		s.keepMore(rate, gain)
	case triedMore:
		s.rejectedRate = rate
		s.unconfirmed = true
		s.postponeMore()
	case moreIsBetter:
		s.fewer.extend(longPause)
	default:
		s.rejectedRate = s.rate
		s.fewer = newPause(firstPause)
		s.settle(rate)
		s.postponeMore()
	}
	s.sockets = s.settled
}

// postponeMore extends the pause before the next trial with more sockets.
func (s *search) postponeMore() {
	atLeast := firstPause
	if s.settled == 1 {
		atLeast = max(atLeast, int(minTrialInterval/s.latest.busy))
	}
	s.more.extend(atLeast)
}

// keepMore follows a successful trial with more sockets.
func (s *search) keepMore(rate, gain float64) {
	s.rejectedRate = 0
	s.more = newPause(rateEpochs)
	s.fewer = newPause(longPause)

	isFirstGain := s.settled == s.least
	switch {
	case isFirstGain && gain >= certainGain:
		// The network limits each socket, so a few too many do no harm. The next gain could be lost in the noise.
		s.sockets = s.above(s.sockets)
	case isFirstGain || gain < clearGain: // it may be noise, so check again soon
		s.fewer = newPause(2 * firstPause)
	}
	s.settle(rate)
}

// settle keeps the sockets of the trial, which has measured the given rate.
func (s *search) settle(rate float64) {
	s.settled = s.sockets
	s.rate = rate
	s.epochs = 0 // the next epoch replaces the rate, which may still have been rising
}
