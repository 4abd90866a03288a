package balance

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// Each rule of the search has a test in this file that fails without it.

// limited returns a simulation of a link with 400 Mbit/s, whose sockets have the given limit in Mbit/s, or 0 for none.
func limited(limit float64) *simulation {
	return newSimulation(network{links: []float64{400 * mbit}, limit: limit * mbit, roundTrip: 4 * time.Millisecond}, 1)
}

// fastLink returns a simulation of a link with 1 Gbit/s within a rack. Its epochs are as short as they can be.
func fastLink(limit float64) *simulation {
	return newSimulation(network{links: []float64{1000 * mbit}, limit: limit * mbit, roundTrip: 100 * time.Microsecond}, 1)
}

// numbersUntil returns the successive numbers of sockets that s wants, in trials or not, until the time is reached.
func (s *simulation) numbersUntil(end time.Duration) []int {
	numbers := []int{s.Wanted()}
	changeNetwork := s.onStep
	s.onStep = func() {
		if changeNetwork != nil {
			changeNetwork()
		}
		numbers = slices.Compact(append(numbers, s.Wanted()))
	}

	s.callUntil(end, 2<<20)
	s.onStep = changeNetwork
	return numbers
}

// TestSearchOfThePackageComment follows the example in the package comment.
func TestSearchOfThePackageComment(t *testing.T) {
	s := newSimulation(network{links: []float64{500 * mbit}, limit: 100 * mbit, roundTrip: time.Millisecond}, 1)
	assert.Equal(t, []int{1, 4, 8, 16, 8}, s.numbersUntil(600*time.Millisecond))

	// Four more trials with 16 follow, after pauses of 1.7, 1.7, 2.4 and 4.8 seconds.
	assert.Equal(t, []int{8, 16, 8, 16, 8, 16, 8, 16, 8}, s.numbersUntil(15*time.Second))
	assert.Equal(t, []int{8, 1, 4, 8, 16, 8}, s.numbersUntil(16900*time.Millisecond))
	assert.NotContains(t, s.numbersUntil(80*time.Second), 1)
	assert.Contains(t, s.numbersUntil(82*time.Second), 1)
}

func TestSocketsFollowTheNetwork(t *testing.T) {
	s := limited(0)
	s.callUntil(3*time.Minute, 2<<20)
	assert.Equal(t, 1, s.InUse())

	s.limit = 80 * mbit
	s.callUntil(s.now+31*time.Second, 2<<20)
	assert.Equal(t, 8, s.InUse(), "after a limit has appeared")

	s.limit = 0
	s.callUntil(s.now+65*time.Second, 2<<20)
	assert.Equal(t, 1, s.InUse(), "after the limit has gone")
}

// TestRareCallsKeepSockets has a job that computes for a minute between its calls.
func TestRareCallsKeepSockets(t *testing.T) {
	s := limited(80)
	s.callUntil(time.Second, 2<<20)

	for range 10 {
		s.now += time.Minute
		assert.NotContains(t, s.numbersUntil(s.now+time.Millisecond), 1)
	}
}

// TestSmallFurtherGain has a link that 8 sockets fill to 85%.
func TestSmallFurtherGain(t *testing.T) {
	assert.Greater(t, limited(42.5).efficiency(2, 4<<20), 0.95)
}

// TestSecondSocketIsUnlucky checks that the first trial does not depend on a single new socket.
func TestSecondSocketIsUnlucky(t *testing.T) {
	s := limited(100)
	s.onStep = func() {
		if len(s.sockets) > 1 {
			s.sockets[1].slowdown = 8
		}
	}
	assert.Greater(t, s.efficiency(1, 2<<20), 0.9)
}

// TestMessagesGrow begins with single messages of only four pieces, which cannot show the gain of more than four sockets.
func TestMessagesGrow(t *testing.T) {
	s := limited(50)
	for s.now < 5*time.Second {
		s.call(1, 4*MinPiece)
	}
	assert.Greater(t, s.efficiency(0, 1<<20), 0.85)
}

// TestShortMessagesNeedCertainGain has a gain of 1.6, which short messages also show on real networks without any limit.
func TestShortMessagesNeedCertainGain(t *testing.T) {
	for size, want := range map[int]int{minLongMessage - 1: 1, minLongMessage: 4} {
		s := limited(250)
		s.messageSize = size
		s.callUntil(500*time.Millisecond, 32*size)
		assert.Equal(t, want, s.InUse(), "messages of %d bytes", size)
	}
}

// TestPeerStartsSlowly checks that a low rate at first, which would make any trial look good, keeps no sockets in use.
func TestPeerStartsSlowly(t *testing.T) {
	s := fastLink(300)
	s.onStep = func() {
		if s.now > 3*time.Millisecond {
			s.limit = 0
		}
	}
	s.callUntil(300*time.Millisecond, 256<<10)
	assert.Equal(t, 1, s.InUse())
}

// TestMistakeIsCorrected has a limit that ends just when the first trial begins.
func TestMistakeIsCorrected(t *testing.T) {
	s := fastLink(600)
	for s.Wanted() == 1 {
		s.call(1, 256<<10)
	}

	s.limit = 0
	s.callUntil(15900*time.Millisecond, 1<<20)
	assert.Equal(t, 4, s.InUse())
	s.callUntil(16200*time.Millisecond, 1<<20)
	assert.Equal(t, 1, s.InUse())
}

// TestBusyCPU has a link whose rate drops to 55% for a part of the time, whatever the number of sockets.
func TestBusyCPU(t *testing.T) {
	mistakes := 0
	for seed := range uint64(40) {
		s := fastLink(0)
		random := rand.New(rand.NewPCG(seed, 2))
		var changeAt time.Duration
		s.onStep = func() {
			if s.now >= changeAt {
				s.links[0] = []float64{550 * mbit, 1000 * mbit}[random.IntN(2)]
				changeAt = s.now + 8*time.Millisecond
			}
		}

		s.callUntil(300*time.Millisecond, 1<<20)
		if s.InUse() > 1 {
			mistakes++
		}
	}
	assert.LessOrEqual(t, mistakes, 8)
}

// TestOverloadedCPUs has late samples, and a rate that varies by 80% whatever the number of sockets.
func TestOverloadedCPUs(t *testing.T) {
	for seed := range uint64(10) {
		s := fastLink(0)
		s.jitter = 5 * time.Millisecond
		random := rand.New(rand.NewPCG(seed, 2))
		var changeAt time.Duration
		s.onStep = func() {
			if s.now >= changeAt {
				s.links[0] = []float64{550 * mbit, 1000 * mbit}[random.IntN(2)]
				changeAt = s.now + 50*time.Millisecond
			}
		}

		assert.Equal(t, []int{1, 4, 1}, s.numbersUntil(10*time.Second), "seed %d", seed)
	}

	s := fastLink(100)
	s.jitter = 5 * time.Millisecond
	s.callUntil(2*time.Second, 1<<20)
	assert.GreaterOrEqual(t, s.InUse(), 8, "with a limit on each socket")
}

// TestLostPacket checks the round trip of 2 ms on both sides, on a link that one socket fills until it loses a packet.
func TestLostPacket(t *testing.T) {
	for roundTrip, want := range map[time.Duration]int{2 * time.Millisecond: 8, 1999 * time.Microsecond: 1} {
		s := newSimulation(network{links: []float64{400 * mbit}, roundTrip: roundTrip}, 1)
		s.callUntil(400*time.Millisecond, 256<<10)
		s.losePacket()
		s.callUntil(500*time.Millisecond, 256<<10)
		assert.Equal(t, want, s.InUse(), "at %v", roundTrip)

		s.callUntil(20*time.Second, 2<<20)
		assert.Equal(t, 1, s.InUse(), "long after the only loss, at %v", roundTrip)
	}
}

func TestNeedlessRetransmissionIsNoLoss(t *testing.T) {
	s := limited(0)
	s.retransmit(false)
	s.callUntil(time.Second, 2<<20)
	assert.Equal(t, 1, s.InUse())
}

func TestLossEndsRest(t *testing.T) {
	s := limited(0)
	s.callUntil(12*time.Second, 2<<20)
	s.losePacket()
	s.callUntil(s.now+300*time.Millisecond, 256<<10)
	assert.Equal(t, 8, s.InUse())
}

// TestOldLossDoesNotCount has a loss before the first large message.
func TestOldLossDoesNotCount(t *testing.T) {
	s := limited(0)
	s.losses = lossDetector{}
	s.losePacket()
	s.callUntil(time.Second, 2<<20)
	assert.Equal(t, 1, s.InUse())
}

// TestFurtherLossKeepsSockets checks that a second loss begins the next lifetime, which is 64 seconds.
func TestFurtherLossKeepsSockets(t *testing.T) {
	s := limited(0)
	s.losePacket()
	s.callUntil(10*time.Second, 2<<20)
	s.losePacket()
	assert.NotContains(t, s.numbersUntil(73*time.Second), 1)

	s.callUntil(76*time.Second, 2<<20)
	assert.Equal(t, 1, s.InUse())
}

// TestPeersFillTheLink has four other peers, whose connections take whatever this one leaves of the link. More sockets
// would make this connection faster, but not the rank.
func TestPeersFillTheLink(t *testing.T) {
	s := limited(100)
	s.otherPeers = 4
	s.othersFillLink = true
	s.callUntil(time.Second, 1<<20)
	assert.Equal(t, 1, s.InUse())
}

func TestPeersShareTheSearch(t *testing.T) {
	s := limited(80)
	remote := New(s.rank, 1, 16)
	local := New(s.rank, 1, 2)
	s.callUntil(time.Second, 2<<20)

	assert.Equal(t, s.Wanted(), remote.Wanted())
	assert.GreaterOrEqual(t, remote.Wanted(), 8)
	assert.Equal(t, 1, local.Wanted())
}

// TestOnePeerCannotAddSockets has a second peer that is always measured, but has only its first socket.
func TestOnePeerCannotAddSockets(t *testing.T) {
	s := limited(80)
	s.idlePeer = New(s.rank, 1, 16)
	s.idlePeer.AddSocket(0)
	s.callUntil(time.Second, 2<<20)
	assert.Equal(t, 8, s.InUse())
}

// TestTrialsSpareShortJobs has a distant peer, and a job that computes for half a second between its calls.
func TestTrialsSpareShortJobs(t *testing.T) {
	s := newSimulation(network{links: []float64{300 * mbit}, roundTrip: 25 * time.Millisecond}, 1)
	callsWithTrial := 0
	for range 20 {
		s.now += 500 * time.Millisecond
		if numbers := s.numbersUntil(s.now + time.Millisecond); slices.Max(numbers) > 1 {
			callsWithTrial++
		}
	}
	assert.Contains(t, []int{1, 2, 3, 4}, callsWithTrial)
}

// TestRingAfterExchange checks that a rate that was measured with several peers does not hide the gain of a trial.
func TestRingAfterExchange(t *testing.T) {
	s := newSimulation(network{links: []float64{300 * mbit}, limit: 50 * mbit, roundTrip: 4 * time.Millisecond}, 1)
	s.otherPeers = 3
	for s.Wanted() == 1 {
		s.call(1, 128<<10)
	}

	s.otherPeers = 0
	assert.Greater(t, s.efficiency(1, 768<<10), 0.8)
}

// TestRingAfterFailedTrial checks that a trial that has failed with several peers does not delay the next one in a ring.
// That also holds if an earlier search has had its trials in a ring.
func TestRingAfterFailedTrial(t *testing.T) {
	for _, firstRing := range []time.Duration{0, time.Second} {
		s := limited(100)
		s.callUntil(firstRing, 256<<10)

		s.otherPeers = 3
		s.othersFillLink = true
		for s.InUse() > 1 || s.search.nextTrial.interval == 0 {
			s.call(1, 256<<10)
		}

		s.otherPeers = 0
		s.othersFillLink = false
		s.callUntil(s.now+300*time.Millisecond, 256<<10)
		assert.Equal(t, 8, s.InUse(), "after a first ring of %v", firstRing)
	}
}

// TestManyPeers checks the limit of 16 busy sockets per rank on both sides.
func TestManyPeers(t *testing.T) {
	for peers, want := range map[int]int{5: 8, 15: 8, 16: 1} {
		s := limited(20)
		s.otherPeers = peers - 1
		s.callUntil(3*time.Second, 2<<20)
		assert.Equal(t, want, s.InUse(), "%d peers", peers)
	}
}

func TestLossWithManyPeersAddsNothing(t *testing.T) {
	s := limited(20)
	s.otherPeers = 15
	s.losePacket()
	assert.Equal(t, []int{1}, s.numbersUntil(time.Second))
}

func TestNewSocketsStartSlowly(t *testing.T) {
	s := limited(100)
	s.slowStart = 192 << 10
	s.callUntil(500*time.Millisecond, 1<<20)
	assert.Equal(t, 8, s.InUse())
}

func TestSocketsOpenSlowly(t *testing.T) {
	s := fastLink(400)
	s.handshake = 70 * time.Millisecond
	s.callUntil(500*time.Millisecond, 1<<20)
	assert.GreaterOrEqual(t, s.InUse(), 4)
}

// TestLifetimeShrinks checks that a limit that has long gone does not prolong the effect of a later mistake.
func TestLifetimeShrinks(t *testing.T) {
	s := limited(100)
	s.callUntil(20*time.Second, 2<<20)
	s.limit = 0
	s.callUntil(85*time.Second, 2<<20)

	s.limit = 100 * mbit
	for s.InUse() == 1 {
		s.call(6, 2<<20)
	}
	s.limit = 0
	s.callUntil(s.now+17*time.Second, 2<<20)
	assert.Equal(t, 1, s.InUse())
}

// TestSamplesBecomeRare checks the cost of the search where a single socket is all there is, or all that is needed.
func TestSamplesBecomeRare(t *testing.T) {
	cannotOpen := fastLink(200)
	cannotOpen.maxSockets = 1
	neverBusy := fastLink(0)
	neverBusy.links[0] *= 1000

	for name, s := range map[string]*simulation{"no limit": fastLink(0), "sockets cannot open": cannotOpen, "never busy": neverBusy} {
		s.callUntil(500*time.Millisecond, 256<<10)
		perSecond := 2 * s.samples

		s.callUntil(20*time.Second, 256<<10)
		s.samples = 0
		s.callUntil(50*time.Second, 256<<10)
		assert.Less(t, s.samples, 2*perSecond, "%s: the samples of 30 seconds", name)
	}
}

// TestLossOnIdleLinkIsForgotten checks that the search rests again if no epoch follows a loss.
func TestLossOnIdleLinkIsForgotten(t *testing.T) {
	s := limited(0)
	s.links[0] *= 1000
	s.callUntil(20*time.Second, 32<<10)
	s.losePacket()

	s.callUntil(25*time.Second, 32<<10)
	assert.True(t, s.search.rests(s.now))
}

// TestRarelyBusySocketsExpire has small messages on a long path, so that the connection is idle in most samples.
func TestRarelyBusySocketsExpire(t *testing.T) {
	s := newSimulation(network{links: []float64{100 * mbit}, limit: 15 * mbit, roundTrip: 60 * time.Millisecond}, 1)
	s.callUntil(8*time.Second, 2<<20)
	assert.Greater(t, s.InUse(), 1)

	s.limit = 0
	s.links[0] = 10 * mbit
	s.callUntil(50*time.Second, MinPiece+1)
	assert.Equal(t, 1, s.InUse())
}

// TestGainThatKeepsSockets checks the limits in the package comment on both sides.
func TestGainThatKeepsSockets(t *testing.T) {
	for _, test := range []struct {
		sockets     int // before the trial
		messageSize int
		gain        float64
		want        int
	}{
		{1, 64 << 10, 1.24, 1},
		{1, 64 << 10, 1.26, 4},
		{1, 64 << 10, 1.99, 4},
		{1, 64 << 10, 2.01, 8},
		{4, 64 << 10, 1.09, 4},
		{4, 64 << 10, 1.11, 8},
		{1, 64<<10 - 1, 1.99, 1},
		{1, 64<<10 - 1, 2.01, 8},
	} {
		b := New(new(Rank), 1, 16)
		b.AddSocket(0)
		b.Next(test.messageSize, test.messageSize, 0)

		s := b.search
		s.settled = test.sockets
		s.sockets = test.sockets
		s.expiry.due = time.Hour
		measure := func(rate float64) {
			s.epoch.add(total{conns: 1, bytes: int64(rate), busy: time.Second})
			s.evaluateEpoch(0, s.sockets, false)
		}

		for range recentEpochs {
			measure(100 * mbit)
		}
		assert.Greater(t, s.sockets, test.sockets, "no trial has begun")
		for s.sockets != s.settled {
			measure(test.gain * 100 * mbit)
		}
		assert.Equal(t, test.want, s.settled, "%+v", test)
	}
}

// TestStallIsNotMeasured checks that the time of a stall is not counted.
func TestStallIsNotMeasured(t *testing.T) {
	b := New(new(Rank), 1, 16)
	b.AddSocket(0)
	b.Sent(Piece{Bytes: 1 << 20}, 0)

	var now time.Duration
	sample := func(backlog int) {
		now += time.Millisecond
		b.rank.Adapt(now, []Reading{b.Sample(now, []int{backlog})})
	}
	for now < time.Second {
		sample(1 << 20)
	}
	sample(1<<20 - 10_000) // ends the stall
	sample(1<<20 - 20_000)

	assert.InEpsilon(t, 10_000/time.Millisecond.Seconds(), b.search.epoch.rate(), 0.01)
	assert.Zero(t, b.search.nextTrial.due, "the stall has postponed the next trial")
}

// TestFastSocketUsesSpareCPUs checks when the search keeps the sockets of a trial that has not raised the rate.
func TestFastSocketUsesSpareCPUs(t *testing.T) {
	const fast = 1.5 * minFastRate
	for name, c := range map[string]struct {
		rate, rateInTrial      float64
		lacksCPUs, hasOverflow bool
		want                   int
	}{
		"fast":         {rate: fast, rateInTrial: 0.8 * fast, want: firstTrial},
		"slow":         {rate: fast / 3, rateInTrial: fast / 3, want: 1},
		"certain loss": {rate: fast, rateInTrial: 0.4 * fast, want: 1},
		"no spare CPU": {rate: fast, rateInTrial: fast, lacksCPUs: true, want: 1},
		"overflow":     {rate: fast, rateInTrial: fast, hasOverflow: true, want: 1},
	} {
		s := newSimulation(network{links: []float64{c.rate}, roundTrip: 100 * time.Microsecond}, 1)
		s.search.hasSpareCPUs = !c.lacksCPUs
		if c.hasOverflow {
			s.now = pauses.longest // a trial is due in spite of the overflow
			withOtherPeer(s).rank.overflowUntil = s.now + time.Minute
		}

		notePeer := s.onStep
		s.onStep = func() {
			if notePeer != nil {
				notePeer()
			}
			s.links[0] = c.rate
			if s.Wanted() > 1 {
				s.links[0] = c.rateInTrial
			}
		}

		assert.Contains(t, s.numbersUntil(s.now+300*time.Millisecond), firstTrial, name)
		assert.Equal(t, c.want, s.InUse(), name)
	}
}
