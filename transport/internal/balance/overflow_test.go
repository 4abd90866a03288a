package balance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// withOtherPeer makes the rank of s alternate between its peer and another one.
func withOtherPeer(s *simulation) *simulation {
	other := New(s.rank, 1, 16)
	other.AddSocket(0)
	s.onStep = func() { s.rank.noteSend(other, MinPiece) }
	return s
}

// slowLink returns a simulation of a link with 100 Mbit/s.
func slowLink(roundTrip time.Duration) *simulation {
	return newSimulation(network{links: []float64{100 * mbit}, roundTrip: roundTrip}, 1)
}

// TestWhenSendBuffersShrink checks the limits in overflow.go on both sides.
func TestWhenSendBuffersShrink(t *testing.T) {
	afterLoss := func(s *simulation) *simulation {
		s.call(1, 1<<20)
		s.losePacket()
		return s
	}

	ring := afterLoss(slowLink(100 * time.Microsecond))
	assert.Zero(t, ring.SendBuffer(ring.now), "with one peer")

	long := afterLoss(withOtherPeer(slowLink(2 * time.Millisecond)))
	assert.Zero(t, long.SendBuffer(long.now), "on a long path")
	almostLong := afterLoss(withOtherPeer(slowLink(1999 * time.Microsecond)))
	assert.Positive(t, almostLong.SendBuffer(almostLong.now))

	s := afterLoss(withOtherPeer(slowLink(100 * time.Microsecond)))
	assert.Equal(t, 24<<10, s.SendBuffer(s.now+time.Minute-1))
	assert.Zero(t, s.SendBuffer(s.now+time.Minute))

	s.onStep = nil
	s.call(1, 3<<20)
	assert.Positive(t, s.SendBuffer(s.now))
	s.call(1, 1<<20)
	assert.Zero(t, s.SendBuffer(s.now), "after 4 MiB to one peer")
}

func TestSendBufferHoldsTwoSegments(t *testing.T) {
	s := withOtherPeer(slowLink(100 * time.Microsecond))
	s.call(1, 1<<20)
	s.path.Segment = 65483
	s.losePacket()
	assert.Equal(t, 2*65483, s.SendBuffer(s.now))
}

// TestLossInRingIsNoOverflow checks that a loss counts only if the rank was sending to several peers at the time.
func TestLossInRingIsNoOverflow(t *testing.T) {
	s := slowLink(100 * time.Microsecond)
	s.call(1, 1<<20)
	s.losePacket()

	withOtherPeer(s).call(1, 1<<20)
	assert.Zero(t, s.SendBuffer(s.now))
}

// TestDistantPeerKeepsItsBuffer has a rank that loses a packet on its way to another, nearby peer.
func TestDistantPeerKeepsItsBuffer(t *testing.T) {
	s := withOtherPeer(slowLink(10 * time.Millisecond))
	s.call(1, 1<<20)
	s.rank.noteLoss(s.now)
	assert.Zero(t, s.SendBuffer(s.now))
}

// TestSendBufferFollowsTheRate has a link that becomes four times as fast while the search rests.
func TestSendBufferFollowsTheRate(t *testing.T) {
	s := withOtherPeer(fastLink(0))
	s.callUntil(10*time.Second, 1<<20)
	s.losePacket()
	s.links[0] *= 4
	s.callUntil(11*time.Second, 1<<20)

	const twoRoundTripsAndRefill = 1200 * time.Microsecond
	assert.InEpsilon(t, s.links[0]*twoRoundTripsAndRefill.Seconds(), s.SendBuffer(s.now), 0.3)
}

// TestTrialsAreRareDuringOverflow has losses that turn out to come from a limit on each socket.
func TestTrialsAreRareDuringOverflow(t *testing.T) {
	s := withOtherPeer(fastLink(100))
	s.call(1, 64<<10)
	s.losePacket()

	s.callUntil(29*time.Second, 256<<10)
	assert.Len(t, s.sockets, 1)
	s.callUntil(31*time.Second, 256<<10)
	assert.Equal(t, 8, s.InUse())
}
