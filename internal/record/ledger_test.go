package record

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/observe"
)

const ms = time.Millisecond

// at returns the time d after the start of a fixture's account.
func at(d time.Duration) observe.Time { return observe.Time(time.Hour + d) }

// A fixture is rank 0 of a group whose ranks 1 and 2 have the launch ranks 11 and 12.
type fixture struct{ Log }

func newFixture() *fixture {
	f := new(fixture)
	f.Open(observe.Group{Name: "world", Size: 3, LaunchRanks: []int{10, 11, 12}}, NewLedger(at(0)), nil)
	return f
}

func (f *fixture) newWait() *Wait { return &Wait{log: &f.Log} }

func (f *fixture) newMessageWait() *Wait { return &Wait{log: &f.Log, isMessage: true} }

// wait makes a call that stalls from start to end.
func (f *fixture) wait(peer int, start, end time.Duration) {
	c := f.newWait()
	c.Enter(at(start))
	c.BeginStall(peer, at(start))
	c.EndStall(at(end))
	c.Leave(at(end))
}

// totalsAt omits LongestGap, which has its own test.
func (f *fixture) totalsAt(d time.Duration) observe.Totals {
	totals := f.ledger.accountAt(at(d)).Total
	totals.LongestGap = 0
	return totals
}

// once returns a single stall of a collective.
func once(launchRank int, d time.Duration) observe.Waits {
	return observe.Waits{LaunchRank: launchRank, Time: d, Count: 1, Longest: d}
}

// A caller may wake long after its operation has completed. The process must not seem quiet meanwhile.
func TestEndOfStallCountsAsReturn(t *testing.T) {
	tests := map[string]struct {
		run  func(w *Wait, stall func())
		want time.Duration
	}{
		"nobody waits": {run: func(_ *Wait, stall func()) { stall() }, want: time.Minute + time.Second},
		"a caller waits": {want: time.Second, run: func(w *Wait, stall func()) {
			w.Enter(observe.Now())
			stall()
		}},
		"the program may wait on a channel": {want: time.Second, run: func(w *Wait, stall func()) {
			w.log.ledger.CollectWatched(observe.Now(), false) // so that the watch is no caller

			var watch Watch
			watch.Request(w, observe.Now())
			stall()
			watch.End(observe.Now())
		}},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log Log
				log.Open(observe.Group{Size: 2, LaunchRanks: []int{0, 1}}, NewLedger(observe.Now()), nil)

				w := log.CollectiveWait()
				test.run(w, func() {
					w.BeginStall(1, observe.Now())
					<-time.After(time.Minute)
					w.EndStall(observe.Now())
				})

				<-time.After(time.Second)
				assert.Equal(t, test.want, log.SinceLastCall())
			})
		})
	}
}

func TestBlockingCall(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	c.Enter(at(10 * ms))
	c.BeginStall(1, at(11*ms))
	assert.Equal(t, observe.Stall{Peer: 1, Start: at(11 * ms), End: at(16 * ms)}, c.EndStall(at(16*ms)))
	c.BeginStall(1, at(17*ms))
	assert.Zero(t, c.EndStall(at(17*ms+MinStall-1)), "too short")
	c.BeginStall(2, at(20*ms))
	c.EndStall(at(27 * ms))
	c.Leave(at(30 * ms))

	want := observe.Totals{Computing: 80 * ms, Transferring: 8 * ms, Waits: []observe.Waits{once(12, 7*ms), once(11, 5*ms)}}
	assert.Equal(t, want, f.totalsAt(100*ms))
}

func TestLongestGap(t *testing.T) {
	f := newFixture()
	f.wait(1, 10*ms, 20*ms)
	assert.Equal(t, 15*ms, f.ledger.accountAt(at(35*ms)).Total.LongestGap)
	f.wait(1, 50*ms, 100*ms)
	assert.Equal(t, 30*ms, f.ledger.accountAt(at(110*ms)).Total.LongestGap)
}

func TestOverlapCountsOnlyWhileBlocked(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	c.BeginStall(2, at(1*ms))
	c.EndStall(at(9 * ms))
	c.BeginStall(1, at(10*ms))
	c.Enter(at(50 * ms))
	c.EndStall(at(60 * ms))
	c.Leave(at(62 * ms))

	want := observe.Totals{Computing: 88 * ms, Transferring: 2 * ms, Waits: []observe.Waits{once(11, 10*ms)}}
	assert.Equal(t, want, f.totalsAt(100*ms))
}

func TestStallInProgress(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	c.Enter(at(0))
	c.BeginStall(1, at(0))
	assert.Equal(t, observe.Totals{Waits: []observe.Waits{once(11, 10*ms)}}, f.totalsAt(10*ms))
	assert.Equal(t, observe.Totals{Waits: []observe.Waits{once(11, 30*ms)}}, f.totalsAt(30*ms))

	c.EndStall(at(40 * ms))
	c.Leave(at(40 * ms))
	assert.Equal(t, []observe.Waits{once(11, 40*ms)}, f.totalsAt(50*ms).Waits, "still one stall")
}

func TestSlowNetworkIsNotWaiting(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	c.expectNetwork(1 << 30)
	c.Enter(at(0))
	c.BeginStall(1, at(0))
	c.EndStall(at(8 * ms))
	c.BeginStall(1, at(10*ms))
	c.EndStall(at(19 * ms))
	c.Leave(at(20 * ms))

	assert.Equal(t, observe.Totals{Transferring: 11 * ms, Waits: []observe.Waits{once(11, 9*ms)}}, f.totalsAt(20*ms))
}

func TestOwnGPUIsComputing(t *testing.T) {
	f := newFixture()
	f.wait(0, 0, 10*ms)
	assert.Equal(t, observe.Totals{Computing: 10 * ms}, f.totalsAt(10*ms))
}

func TestConcurrentCallsCountOnce(t *testing.T) {
	f := newFixture()
	first := f.newMessageWait()
	first.Enter(at(0))
	first.BeginStall(1, at(0))
	f.wait(2, 10*ms, 40*ms)
	first.EndStall(at(50 * ms))
	first.Leave(at(50 * ms))

	inSend := once(11, 20*ms)
	inSend.InMessages = 20 * ms
	assert.Equal(t, observe.Totals{Waits: []observe.Waits{once(12, 30*ms), inSend}}, f.totalsAt(50*ms))
}

// listen begins a receive.
func (f *fixture) listen(start time.Duration) *Wait {
	f.ledger.CountCall(at(start))
	c := f.newMessageWait()
	c.Enter(at(start))
	c.BeginStall(2, at(start))
	return c
}

func (w *Wait) finish(end time.Duration) {
	w.EndStall(at(end))
	w.Leave(at(end))
}

// TestListenerIsNotWaiting runs steps of 20 ms, with a goroutine that receives a message every fifth step.
func TestListenerIsNotWaiting(t *testing.T) {
	f := newFixture()
	listener := f.listen(0)
	const steps = 100
	for step := range time.Duration(steps) {
		start := step * 20 * ms
		if step%5 == 4 {
			listener.finish(start + 8*ms)
			listener = f.listen(start + 8*ms)
		}
		f.ledger.CountCall(at(start + 19*ms))
		f.wait(1, start+19*ms, start+20*ms)
	}

	assert.True(t, listener.Overtaken())
	assert.False(t, f.ledger.CountsCalls(), "calls are cheap again")
	want := []observe.Waits{{LaunchRank: 11, Time: steps * ms, Count: steps, Longest: ms}}
	assert.Equal(t, observe.Totals{Computing: steps * 19 * ms, Waits: want}, f.totalsAt(steps*20*ms))
}

func TestListenerBehindFastCalls(t *testing.T) {
	f := newFixture()
	listener := f.listen(0)
	for i := range minComputing/ms + 1 {
		assert.False(t, listener.Overtaken())
		f.ledger.CountCall(at(i * ms))
	}
	assert.True(t, listener.Overtaken())
}

// TestServerIsWaiting models a goroutine per client, of which one answers at once and the other gets no request.
func TestServerIsWaiting(t *testing.T) {
	f := newFixture()
	idle := f.listen(0)
	for i := range time.Duration(100) {
		f.listen(i * 10 * ms).finish((i + 1) * 10 * ms)
	}
	assert.False(t, idle.Overtaken())
	assert.Zero(t, f.totalsAt(time.Second).Computing)
}

func TestListenerTakesNoTimeFromACollective(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	c.Enter(at(0))
	c.BeginStall(1, at(0))
	f.listen(10 * ms)
	c.finish(50 * ms)
	f.ledger.CountCall(at(90 * ms))
	assert.Equal(t, observe.Totals{Computing: 40 * ms, Waits: []observe.Waits{once(11, 50*ms)}}, f.totalsAt(90*ms))
}

// TestOccasionalCallsDoNotOvertakeACollective models a goroutine that exchanges metrics now and then.
func TestOccasionalCallsDoNotOvertakeACollective(t *testing.T) {
	f := newFixture()
	c := f.newWait()
	c.Enter(at(0))
	c.BeginStall(1, at(0))
	f.ledger.CountCall(at(30 * ms))
	f.ledger.CountCall(at(60 * ms))
	c.finish(90 * ms)
	assert.Equal(t, observe.Totals{Waits: []observe.Waits{once(11, 90*ms)}}, f.totalsAt(90*ms))
}

func TestRecentWithoutBlocking(t *testing.T) {
	f := newFixture()
	f.wait(1, 0, time.Minute)
	assert.Equal(t, observe.Totals{Computing: 2 * time.Minute, LongestGap: 2 * time.Minute}, f.ledger.accountAt(at(3*time.Minute)).Recent)
}

func TestEstimateKeepsTotalsMonotonic(t *testing.T) {
	f := newFixture()
	assert.Equal(t, 10*ms, f.totalsAt(10*ms).Computing)

	c := f.newWait()
	c.Enter(at(13 * ms))
	c.Leave(at(14 * ms))
	f.ledger.addUntimed(time.Second)
	assert.Equal(t, observe.Totals{Computing: 10 * ms, Transferring: 4 * ms}, f.totalsAt(14*ms))
}

func TestRecent(t *testing.T) {
	f := newFixture()
	const end = 10 * time.Minute
	for now := time.Duration(0); now < end; now += time.Second {
		peer := 1
		if now >= end-3*time.Minute {
			peer = 2
		}
		f.wait(peer, now, now+250*ms)

		if now == 90*time.Second {
			assert.Zero(t, f.ledger.accountAt(at(now+250*ms)).Recent, "it would equal the total")
		}
	}

	a := f.ledger.accountAt(at(end))
	assert.Equal(t, end, a.Total.Elapsed())
	assert.Equal(t, end/4, a.Total.Waiting())
	want := []observe.Waits{{LaunchRank: 12, Time: 30 * time.Second, Count: 120, Longest: 250 * ms}}
	assert.Equal(t, observe.Totals{Computing: 90 * time.Second, LongestGap: 750 * ms, Waits: want}, a.Recent)
}
