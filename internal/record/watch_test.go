package record

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// blockedDuring returns the time for which the process is blocked from start to end, while run makes its calls.
func (f *fixture) blockedDuring(start, end time.Duration, run func()) time.Duration {
	before := f.totalsAt(start).Transferring
	run()
	return f.totalsAt(end).Transferring - before
}

func TestWatchFollowsTheProgram(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	now := time.Duration(0)

	// step watches an operation of 10 ms, collects it after delay, and reports whether that counted as blocked.
	step := func(delay time.Duration) bool {
		now += time.Second
		return 10*ms == f.blockedDuring(now, now+10*ms+delay, func() {
			var w Watch
			w.Request(c, at(now))
			w.End(at(now + 10*ms))
			f.ledger.CollectWatched(at(now+10*ms+delay), true)
		})
	}

	assert.True(t, step(minComputing))
	for range 100 {
		assert.False(t, step(minComputing), "the program computes beside the channel")
	}
	assert.False(t, step(0))
	assert.True(t, step(0), "the program blocks on the channel again")
}

func TestWokenSelectIsNoPoll(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	var first, second Watch
	first.Request(c, at(0))
	second.Request(c, at(0))
	first.End(at(20 * ms))
	second.Request(c, at(20*ms))
	assert.Equal(t, 40*ms, f.totalsAt(40*ms).Transferring)

	second.Request(c, at(40*ms))
	second.End(at(60 * ms))
	assert.Equal(t, 40*ms, f.totalsAt(60*ms).Transferring, "nothing has woken this request")
}

// A program asks for the channel of each of its buckets, computes the next, and finally waits.
func TestOvertakenWatchHidesNoCaller(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	for step := range time.Duration(8) {
		start := step * time.Second
		var w Watch
		w.Request(c, at(start))
		for bucket := range time.Duration(callsBesideCollective) {
			f.ledger.CountCall(at(start + (bucket+1)*10*ms))
		}

		assert.Equal(t, 50*ms, f.blockedDuring(start+100*ms, start+150*ms, func() {
			c.Enter(at(start + 100*ms))
			w.End(at(start + 150*ms))
			c.Leave(at(start + 150*ms))
		}))
	}
}
