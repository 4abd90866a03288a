package balance

import (
	"math"
	"slices"
	"time"
)

// A gain is the ratio of the rate with more sockets to the rate with fewer.
const (
	// firstGain is the gain that a trial needs while no sockets have been added. It is well above the noise.
	firstGain = 1.25
	// furtherGain is the gain that later trials need. It is lower, because more sockets have already helped once.
	furtherGain = 1.1
	// certainGain is a gain so large that neither TCP's slow start nor a late peer can explain it.
	certainGain = 2
	// certainLoss is a gain so small that the noise of busy CPUs cannot explain it.
	certainLoss = 0.5
)

// Numbers of epochs.
const (
	// trialEpochs is the length of a trial. Its first epoch does not count, because new sockets are still in slow start.
	trialEpochs = 3
	// recentEpochs is the number of epochs before a trial with which it is compared. A single one may have seen only slow
	// start, or a peer that was late.
	recentEpochs = 2
	// openingEpochs is the number of epochs for which a trial waits if none of its new sockets is open yet. After
	// that, it goes ahead with the sockets that exist.
	openingEpochs = 8
)

var (
	// pauses holds the times from a failed trial to the next one: 0.6 s, 1.2 s, 2.4 s and so on, up to 30 s.
	pauses = backoff{first: 600 * time.Millisecond, factor: 2, longest: 30 * time.Second}
	// lifetimes holds the times for which added sockets are used before the search starts over with the least
	// number: 16 s, 64 s and then 256 s. Starting over slows the job down for two epochs, so the time grows
	// whenever the new search adds sockets again. It returns to 16 s once a first trial fails.
	//
	// Only the time in which the rank sends counts. Otherwise a job that makes one call per minute would spend most
	// of its first calls on searches.
	//
	// The search starts over instead of trying fewer sockets. On a network that needs many sockets, such
	// trials would slow calls down every few seconds. On a lossy link, they would often win by chance.
	lifetimes = backoff{first: 16 * time.Second, factor: 4, longest: 256 * time.Second}
)

const (
	// firstTrial is the least number of sockets in a trial for more. With two, chance would often hide the gain.
	firstTrial = 4
	// bytesPerTrialByte prolongs a pause until the rank has sent so many times the bytes of the failed trial, though not
	// beyond the longest pause. A trial slows its calls down, and on a distant path it lasts longer than the first
	// pauses. A job that computes between its calls could otherwise have a trial in nearly each of its first calls.
	bytesPerTrialByte = 16
	// minLongMessage is the size in bytes from which the time of a message is a reliable measure of the rate; see
	// search.short.
	minLongMessage = 64 << 10
	// minLossyRoundTrip is the round trip from which a socket takes long to recover from a lost packet. On a shorter path,
	// a loss rather means that a switch has overflowed, which more sockets would make worse.
	minLossyRoundTrip = 2 * time.Millisecond
	// A rank seems overloaded if more than 1/maxLateShare of its busy time ends with a late sample.
	maxLateShare = 4
	// minFastRate is the rate in bytes per second from which a socket keeps much of a CPU core busy at each end.
	minFastRate = 700e6
	// maxIdleSamples is the number of samples without waiting data that an epoch may have. More show that the
	// network is not what limits the connection; see addIdle.
	maxIdleSamples = 256
)

// A backoff holds a due time. Each call of postpone sets it further ahead than the previous call did: by first,
// then by factor times as much, and so on up to longest.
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
	least, most  int
	hasSpareCPUs bool // see Rank
	settled      int  // the number of sockets outside of trials
	sockets      int  // the current number

	epoch    epoch
	draining bool // see total.draining; at the latest sample
	// short is set if the latest message had less than minLongMessage bytes. The time of such a message depends on
	// when the peer reads and acknowledges it, which makes more sockets look better than they are. A trial then
	// succeeds only with certainGain.
	short bool

	// lossy is set if a packet has been lost on a path of at least minLossyRoundTrip, since the latest epoch with the
	// settled number of sockets. The nearby peers then get more sockets too, but prefer their first; see detourTime.
	lossy bool

	recent []epoch // the latest recentEpochs epochs with the settled number of sockets, oldest first
	trial  []epoch // the epochs of the current trial
	waited int     // epochs of the current trial in which sockets were missing

	triedAt          time.Duration // when the latest trial began
	triedInOverflow  bool          // a switch seemed to overflow then
	leastTriedFanOut float64       // the fewest busy connections in an epoch before a trial since the latest settle

	nextTrial backoff
	sent      int64 // the bytes of all large messages
	sentDue   int64 // the value of sent that the next trial waits for; see bytesPerTrialByte

	sendingTime time.Duration // the total time for which large messages have been measured on their way
	expiry      backoff       // the sendingTime at which the added sockets are given up
}

func newSearch(least, most int) *search {
	s := &search{least: least, most: most, expiry: lifetimes}
	s.settle(least)
	return s
}

// totalOf sums up the readings of the connections that belong to s.
func (s *search) totalOf(readings []Reading) total {
	var t total
	for _, r := range readings {
		if r.from.search != s || r.stalled {
			continue
		}
		t.measured = true
		t.late = t.late || r.late
		t.elapsed = max(t.elapsed, r.elapsed)
		t.draining = t.draining || r.from.hasOldData()

		if r.busy > 0 {
			t.conns++
			t.bytes += r.bytes
			t.busy = max(t.busy, r.busy)
			t.roundTrip = max(t.roundTrip, r.from.path.RoundTrip)
		}
	}
	return t
}

// adapt adds a sample to the current epoch, and evaluates that epoch once it is complete.
func (s *search) adapt(now time.Duration, readings []Reading) {
	t := s.totalOf(readings)
	s.sendingTime += t.elapsed

	wasDraining := s.draining
	s.draining = t.draining
	switch {
	case !t.measured: // the rank was not idle, so this is no sign that its sockets are fast enough
		s.epoch.silence = silence{}
	case wasDraining || t.draining:
	case t.conns == 0:
		s.addIdle(now)
	default:
		s.epoch.add(t)
		if s.epoch.isComplete(s.sockets) {
			s.completeEpoch(now, readings)
		}
	}
}

// completeEpoch evaluates the epoch that the readings have completed, and prepares their connections for the next.
func (s *search) completeEpoch(now time.Duration, readings []Reading) {
	before := s.sockets
	open := 0
	overflows := false
	for _, r := range readings {
		if b := r.from; b.search == s {
			b.age()
			open = max(open, b.filled(before))
			overflows = overflows || b.overflows(now)
		}
	}

	s.evaluateEpoch(now, open, overflows)
	if s.sockets == before {
		return
	}
	for _, r := range readings {
		if r.from.search == s {
			r.from.markOld()
		}
	}
}

// discardEpoch begins the current epoch again.
func (s *search) discardEpoch() { s.epoch = epoch{} }

// rests reports whether the sender may skip the samples, which saves their system calls. That is the case while
// the rank uses one socket per peer, has lost no packet, and has more than 0.6 s left until its next trial. The
// samples resume in time to measure the rate that the trial must beat.
func (s *search) rests(now time.Duration) bool {
	return s.sockets == 1 && !s.lossy && now < s.nextTrial.due-pauses.first
}

// addIdle counts a sample in which no data was waiting for the network. If a rank with one socket per peer has
// more than maxIdleSamples of them in one epoch, that socket is evidently fast enough. The search then pauses
// as it does after a failed trial.
func (s *search) addIdle(now time.Duration) {
	s.epoch.idle++
	if s.epoch.idle > maxIdleSamples && s.sockets == 1 {
		s.discardEpoch()
		s.lossy = false
		s.nextTrial.postpone(now)
	}
}

// evaluateEpoch judges the current epoch and begins a new one, possibly with another number of sockets. open is
// the most wanted sockets that any connection has open. overflows is set if Balancer.overflows holds for any.
func (s *search) evaluateEpoch(now time.Duration, open int, overflows bool) {
	e := s.epoch
	s.discardEpoch()

	switch {
	case s.sockets == s.settled:
		s.remember(e)
		s.beginTrialIfDue(now, e.fanOut(), overflows)
	case open <= s.settled && s.waited < openingEpochs: // the sockets for the trial are still opening
		s.remember(e)
		s.waited++
	default:
		s.trial = append(s.trial, e)
		if len(s.trial) == trialEpochs || s.trialHasFailed() {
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

// beginTrialIfDue decides what follows an epoch outside a trial: a trial, a start from the least number of
// sockets, more sockets because of a loss, or no change. fanOut is the mean number of the rank's connections
// that were busy in the epoch.
func (s *search) beginTrialIfDue(now time.Duration, fanOut float64, overflows bool) {
	// The sockets to all peers share the rank's link, so add none if the rank already keeps s.most busy. This
	// limits only the number before the step: with 3 peers and 4 sockets each, 12 are busy, so a trial with
	// 8 each may still begin.
	mayAdd := fanOut*float64(s.settled) < float64(s.most) && s.settled < s.most

	// Clear the loss even if no case below acts on it, because it says nothing about the network at a later time.
	lossy := s.lossy
	s.lossy = false

	switch {
	case s.settled > s.least && lossy:
		// The path still loses packets, so keep the added sockets. Starting over would slow the job down until the
		// next loss.
		s.expiry.postpone(s.sendingTime)
	case s.settled > s.least && s.sendingTime >= s.expiry.due:
		s.settle(s.least)
	case mayAdd && lossy:
		// A trial would tell little, because losses make the rate of one socket swing by a factor of two.
		s.add(s.plenty())
	case mayAdd && len(s.recent) == recentEpochs && s.isTrialDue(now, overflows):
		s.sockets = s.above(s.settled)
		s.triedAt = now
		s.triedInOverflow = overflows
		for _, e := range s.recent {
			s.leastTriedFanOut = min(s.leastTriedFanOut, e.fanOut())
		}
	}
}

// isTrialDue reports whether the next trial may begin.
func (s *search) isTrialDue(now time.Duration, overflows bool) bool {
	// More sockets make an overflow worse. But the packets may also have been dropped by a limit on each socket, so the
	// trials do not stop altogether.
	if overflows {
		return now >= s.triedAt+pauses.longest
	}

	// Suppose that each socket is limited to a third of the link. In an AllToAll with three peers, one socket per
	// peer fills the link, so a trial fails. If the program then runs a ring, the rank has one peer and would gain
	// from more sockets. A trial therefore need not wait for the pause if clearly fewer connections are busy than
	// in the failed trials. That must hold for all recent epochs, because their number also varies within a call. While
	// the search rests, it takes no samples and does not notice such a change.
	hasAsManyPeers := func(e epoch) bool { return e.fanOut()*fanOutTolerance >= s.leastTriedFanOut }
	hasFewerPeers := !slices.ContainsFunc(s.recent, hasAsManyPeers)
	hasSentEnough := s.sent >= s.sentDue || now >= s.triedAt+pauses.longest
	return hasFewerPeers || (now >= s.nextTrial.due && hasSentEnough)
}

// above returns the number of sockets for the trial that follows n: twice as many, but at least firstTrial and
// at most s.most.
func (s *search) above(n int) int {
	next := 2 * n
	for next < firstTrial {
		next += s.least
	}
	return min(next, s.most)
}

// plenty returns the number of sockets on which the search settles once the network has proved to limit each
// socket. It is twice the number of the first trial, so 8 with one network. On such a network, spare sockets
// cost little and missing ones cost much. A trial is no substitute: the current messages may be too small to
// gain from 8 sockets, although later and larger ones would.
func (s *search) plenty() int { return s.above(s.above(s.least)) }

// trialHasFailed reports whether the remaining epochs of a trial cannot save it, because its worst epoch decides.
func (s *search) trialHasFailed() bool {
	gain := leastGain(s.recent, s.trial[1:])
	return gain > 0 && gain < s.requiredGain()
}

// endTrial settles on the better number of sockets.
func (s *search) endTrial(now time.Duration) {
	gain := leastGain(s.recent, s.trial[1:])
	isFirstStep := s.settled == s.least
	switch {
	case isFirstStep && gain >= certainGain:
		s.add(s.plenty())
	case gain >= s.requiredGain():
		s.add(s.sockets)
	default:
		s.abandonTrial(now)
	}

	s.trial = s.trial[:0]
	s.waited = 0
}

// abandonTrial returns to the settled number of sockets, and schedules the next trial.
func (s *search) abandonTrial(now time.Duration) {
	s.sockets = s.settled
	if s.settled == s.least {
		s.expiry = lifetimes
	}

	s.sentDue = s.sent
	for _, e := range s.trial {
		s.sentDue += bytesPerTrialByte * e.bytes
	}

	if s.seemsOverloaded() { // trials take the CPU time that the job lacks
		s.nextTrial.interval = pauses.longest
		s.leastTriedFanOut = 0
	}
	s.nextTrial.postpone(now)
}

// seemsOverloaded reports whether the CPUs rather than the network seem to limit a rank that has not added sockets. Its
// samples are then often late, because it is not running. Its rate varies several-fold within a call, and more
// sockets only add work.
func (s *search) seemsOverloaded() bool {
	var late, busy time.Duration
	for _, e := range slices.Concat(s.recent, s.trial) {
		late += e.late
		busy += e.busy
	}
	return s.settled == s.least && late > busy/maxLateShare
}

// needsMoreCores reports whether a rank that has not added sockets sends so fast that one CPU core probably limits each socket.
// More sockets would then use the rank's spare CPUs, but a trial can miss that gain. The measured rate depends on how the CPUs are
// scheduled, and on whether the peer has added its own sockets yet.
func (s *search) needsMoreCores() bool {
	if !s.hasSpareCPUs || s.settled != s.least || s.triedInOverflow {
		return false
	}

	fillsCores := func(e epoch) bool { return e.rate() >= minFastRate*e.fanOut()*float64(s.least) }
	return slices.ContainsFunc(slices.Concat(s.recent, s.trial), fillsCores)
}

// leastGain compares each epoch of a trial with each earlier epoch that it resembles, and returns the smallest
// ratio of their rates. It returns 0 if no two epochs resemble each other, so that the trial fails.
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
	case s.needsMoreCores():
		return certainLoss
	case s.seemsOverloaded():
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
	s.sentDue = 0
	s.leastTriedFanOut = math.Inf(1)
}
