package balance

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// TestGainThatKeepsSockets checks the limits in docs/adr/tcp.md on both sides.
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
		b := New(1, 16)
		b.AddSocket(0)
		b.Next(test.messageSize, test.messageSize, 0)

		s := &b.search
		s.settled = test.sockets
		s.sockets = test.sockets
		s.fewer = newPause(longPause)
		measure := func(rate float64) {
			s.epoch.add(int64(rate), silence{busy: time.Second}, 1)
			s.endEpoch(s.sockets)
		}

		measure(100 * mbit)
		assert.Greater(t, s.sockets, test.sockets, "no trial has begun")
		for s.sockets != s.settled {
			measure(test.gain * 100 * mbit)
		}
		assert.Equal(t, test.want, s.settled, "%+v", test)
	}
}

// TestStallIsNotMeasured checks that neither the time of a stall nor what other connections deliver in it is counted.
func TestStallIsNotMeasured(t *testing.T) {
	b := New(1, 16)
	b.AddSocket(0)
	b.Sent(Piece{Bytes: 1 << 20}, 0)

	var now time.Duration
	sample := func(backlog int, others int64) {
		now += time.Millisecond
		b.Adapt(b.Sample(now, []int{backlog}), others, 2)
	}
	for now < time.Second {
		sample(1<<20, 1<<20)
	}
	sample(1<<20-10_000, 0) // ends the stall
	sample(1<<20-20_000, 0)

	assert.InEpsilon(t, 10_000/time.Millisecond.Seconds(), b.search.epoch.rate(), 0.01)
}
