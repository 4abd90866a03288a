package allreduce_test

// This file tests that a timeout does not name an active process: one that has made a call, or returned from one, in
// the second half of the delay.

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
)

// boundaryMargin is how far before or after half of the delay these tests place an event.
const boundaryMargin = 10 * time.Millisecond

// after returns a function that calls f after the time d.
func after(d time.Duration, f rankFunc) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		<-time.After(d)
		return f(ctx, g)
	}
}

// repeatedly returns a function that calls f every 700 ms, until f fails or ctx is done.
func repeatedly(f rankFunc) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		for ctx.Err() == nil {
			if err := f(ctx, g); err != nil {
				return err
			}
			<-time.After(700 * time.Millisecond)
		}
		return ctx.Err()
	}
}

func sendShortTo(peer int) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error { return allreduce.Send(ctx, g, []int32{1}, peer) }
}

func receiveLongFrom(peer int) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.Recv(ctx, g, make([]byte, 8<<20), peer)
	}
}

// Rank 0 waits for rank 1, which waits for rank 2. Rank 2 is late once. Rank 1 then has its data, and computes.
func TestTimeoutSparesRankWhoseWaitHasSucceeded(t *testing.T) {
	startedBarrier := func(ctx context.Context, g *allreduce.Group) error {
		return startAndWait(ctx, g, allreduce.BarrierRequest())
	}

	// In the group of these calls, the late process has rank 0.
	calls := map[string]struct{ waiting, late rankFunc }{
		"recv":            {waiting: receiveFrom(0), late: sendShortTo(1)},
		"long recv":       {waiting: receiveLongFrom(0), late: sendLongTo(1)},
		"send":            {waiting: sendLongTo(0), late: receiveLongFrom(1)},
		"barrier":         {waiting: runBarrier, late: runBarrier},
		"started barrier": {waiting: startedBarrier, late: runBarrier},
		"agree":           {waiting: agreeOnNothing, late: agreeOnNothing},
	}
	limitedCalls := map[string]rankFunc{"recv": receiveFrom(1), "barrier": runBarrier, "agree": agreeOnNothing}

	namedByLateness := map[time.Duration]int{stallLimit/2 - boundaryMargin: 1, stallLimit/2 + boundaryMargin: -1}

	for limitedName, limited := range sorted(limitedCalls) {
		for name, call := range sorted(calls) {
			for lateness, want := range namedByLateness {
				t.Run(fmt.Sprint(limitedName, "/", name, "/", lateness), func(t *testing.T) {
					inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
						c := newCluster(t, 3, cfg)
						front := c.subgroup("front", 0, 1)
						back := c.subgroup("back", 2, 1)

						waited := inBackground(t, back[1], call.waiting)
						inBackground(t, back[2], after(lateness, call.late))

						err := withinStallLimit(t, front[0], limited)
						assert.Equal(t, want, namedBy(t, err), err)
						assert.NoError(t, <-waited)
						if want < 0 {
							assert.ErrorContains(t, err, "rank 1 was last in a call 2s ago, so it may not be stuck")
						}
					})
				})
			}
		}
	}
}

// Rank 1 keeps making calls that complete at once, but never the one that rank 0 is waiting for. That is also how a
// healthy sender looks if the network loses its messages.
func TestTimeoutSparesRankWhoseCallsNeverWait(t *testing.T) {
	tests := map[string]struct {
		ranks []int // of the group in which rank 1 makes the calls
		call  rankFunc
	}{
		"collective": {ranks: []int{1}, call: runBarrier},
		"send":       {ranks: []int{2, 1}, call: sendShortTo(0)},
		"started send": {ranks: []int{2, 1}, call: func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Start(ctx, allreduce.SendRequest([]int32{1}, 0))
			return err
		}},
	}

	for name, test := range sorted(tests) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				inBackground(t, c.subgroup("other", test.ranks...)[1], repeatedly(test.call))

				requireBlame(t, -1, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], receiveFrom(1)))
			})
		})
	}
}

// The only call of rank 1 completes at once, and comes after the last poll of its watchdog.
func TestTimeoutSeesCallJustBeforeQuery(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 2, cfg)
		alone := c.subgroup("alone", 1)
		<-time.After(10 * time.Millisecond) // so that no poll coincides with the deadline

		inBackground(t, alone[1], after(stallLimit-time.Millisecond, runBarrier))
		requireBlame(t, -1, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], receiveFrom(1)))
	})
}

// A barrier of rank 0 needs ranks 1 and 2. Rank 1 is active, and rank 2 hangs.
func TestActiveRankBesideStraggler(t *testing.T) {
	for _, listens := range []bool{false, true} {
		t.Run(fmt.Sprint("listens=", listens), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				inBackground(t, c.subgroup("alone", 1)[1], repeatedly(runBarrier))

				want := 2
				if listens { // rank 2 may be waiting for work, so rank 1 could be the straggler too
					inBackground(t, c.groups[2], idly(receiveFrom(0)))
					want = -1
				}
				requireBlame(t, want, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], runBarrier))
			})
		})
	}
}

// Rank 1 hangs, while one of its goroutines keeps making calls.
func TestShrinkNamesActiveRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 2, cfg)
		inBackground(t, c.subgroup("alone", 1)[1], repeatedly(runBarrier))

		requireBlame(t, -1, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], runBarrier))
		requireBlame(t, 1, allreduce.ErrTimeout, c.shrink(0))
	})
}

// Ranks 1, 2 and 3 have two barriers to run. Rank 2 starts only the first, and hangs. Rank 1 starts both, and gives up
// its wait for one of them. Rank 3 is late, so the first barrier completes only after that. Rank 0 needs rank 1.
func TestTimeoutFollowsWaitForLaterCollective(t *testing.T) {
	tests := map[string]struct{ awaited, want int }{
		"gives up on the first":  {awaited: 0, want: -1}, // rank 1 has never waited for the second barrier
		"gives up on the second": {awaited: 1, want: 2},
	}

	for name, test := range sorted(tests) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 4, cfg)
				front := c.subgroup("front", 0, 1)
				back := c.subgroup("back", 1, 2, 3)
				startBarrier := func(rank int) *allreduce.Work {
					work, err := back[rank].Start(t.Context(), allreduce.BarrierRequest())
					require.NoError(t, err)
					return work
				}

				startBarrier(2)
				barriers := []*allreduce.Work{startBarrier(1), startBarrier(1)}
				gaveUp := inBackground(t, back[1], func(ctx context.Context, _ *allreduce.Group) error {
					brief, cancel := context.WithTimeout(ctx, stallLimit-time.Second)
					defer cancel()
					return barriers[test.awaited].Wait(brief)
				})
				inBackground(t, back[3], after(stallLimit-time.Second/2, runBarrier))

				err := withinStallLimit(t, front[0], receiveFrom(1))
				assert.Equal(t, test.want, namedBy(t, err), err)
				assert.ErrorIs(t, <-gaveUp, context.DeadlineExceeded)
				assert.NoError(t, barriers[0].Wait(t.Context()))
			})
		})
	}
}

// Rank 0 makes a call with a deadline behind a started barrier. Rank 1 enters that barrier just before the deadline,
// and then computes. The delay must include the time that the call has spent in the queue.
func TestDelayIncludesTimeInQueue(t *testing.T) {
	tests := map[string]struct {
		ahead    int // the barriers without a deadline
		lateness time.Duration
		want     int
	}{
		"running, active":      {ahead: 1, lateness: stallLimit - 100*time.Millisecond, want: -1},
		"running, quiet":       {ahead: 1, lateness: time.Second, want: 1},
		"still queued, active": {ahead: 2, lateness: stallLimit - 100*time.Millisecond, want: -1},
		"still queued, quiet":  {ahead: 2, lateness: time.Second, want: 1},
	}

	for name, test := range sorted(tests) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 2, cfg)
				c.requireOn(c.barrier, 0, 1)
				<-time.After(time.Minute) // this is no part of the delay

				for range test.ahead {
					_, err := c.groups[0].Start(t.Context(), allreduce.BarrierRequest())
					require.NoError(t, err)
				}
				inBackground(t, c.groups[1], after(test.lateness, runBarrier))

				requireBlame(t, test.want, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], runBarrier))
			})
		})
	}
}

// Rank 1 starts an operation that needs rank 2, waits for it once, and gives up. If that was long ago, rank 1 may have
// moved on and be stuck itself, so the error of rank 0 cannot choose between ranks 1 and 2.
func TestTimeoutFollowsOnlyRecentWaitForStartedWork(t *testing.T) {
	requests := map[string]allreduce.Request{
		"barrier": allreduce.BarrierRequest(),
		"recv":    allreduce.RecvRequest(make([]int32, 1), 0),
		"send":    allreduce.SendRequest(make([]byte, 8<<20), 0),
	}

	for name, request := range sorted(requests) {
		for patience, want := range map[time.Duration]int{stallLimit/2 - boundaryMargin: -1, stallLimit/2 + boundaryMargin: 2} {
			t.Run(fmt.Sprint(name, "/", patience), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					c := newCluster(t, 3, cfg)
					work, err := c.subgroup("back", 2, 1)[1].Start(t.Context(), request)
					require.NoError(t, err)

					inBackground(t, c.groups[1], func(ctx context.Context, _ *allreduce.Group) error {
						brief, cancel := context.WithTimeout(ctx, patience)
						defer cancel()
						return work.Wait(brief)
					})
					requireBlame(t, want, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], receiveFrom(1)))
				})
			})
		}
	}
}
