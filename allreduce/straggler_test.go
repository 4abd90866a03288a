package allreduce_test

// This file tests which rank a timeout names if the rank that a call needs is itself waiting.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// stallLimit is the deadline or the OpTimeout in these tests.
const stallLimit = 4 * time.Second

func receiveFrom(peer int) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.Recv(ctx, g, make([]int32, 1), peer)
	}
}

func sendLongTo(peer int) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.Send(ctx, g, make([]byte, 8<<20), peer)
	}
}

// pollFor receives from peer with the given deadline again and again, and returns the last error when ctx is done.
func pollFor(peer int, deadline time.Duration) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		for {
			brief, cancel := context.WithTimeout(ctx, deadline)
			err := receiveFrom(peer)(brief, g)
			cancel()
			if !errors.Is(err, allreduce.ErrWithdrawn) || ctx.Err() != nil {
				return err
			}
		}
	}
}

func probeFor(peer int) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error { return pollWithTryProbe(ctx, g, peer, 0) }
}

// waitInTurns starts r, and then waits for it for a moment three times per second.
func waitInTurns(r allreduce.Request) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		work, err := g.Start(ctx, r)
		for ; err == nil || errors.Is(err, context.DeadlineExceeded); <-time.After(time.Second / 3) {
			brief, cancel := context.WithTimeout(ctx, time.Millisecond)
			err = work.Wait(brief)
			cancel()
		}
		return err
	}
}

func agreeOnNothing(ctx context.Context, g *allreduce.Group) error {
	_, err := g.Agree(ctx, 0)
	return err
}

func shrinkWithAll(ctx context.Context, g *allreduce.Group) error {
	survivors, err := g.Shrink(ctx)
	if err != nil {
		return err
	}
	return survivors.Close()
}

// canceledAtDeadline calls f with a context that has no deadline, and cancels that context when ctx is done.
func canceledAtDeadline(f rankFunc) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error {
		unlimited, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		stop := context.AfterFunc(ctx, cancel)
		defer stop()

		return f(unlimited, g)
	}
}

func idly(f rankFunc) rankFunc {
	return func(ctx context.Context, g *allreduce.Group) error { return f(allreduce.Idle(ctx), g) }
}

// inBackground makes a rank of g call f without a time limit. It returns when that call is blocked.
func inBackground(t *testing.T, g *allreduce.Group, f rankFunc) <-chan error {
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	done := make(chan struct{})
	go func() {
		defer close(done)
		result <- f(ctx, g)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})

	synctest.Wait()
	return result
}

// withinStallLimit calls f with a deadline, and checks that it returns on time.
func withinStallLimit(t *testing.T, g *allreduce.Group, f rankFunc) error {
	ctx, cancel := context.WithTimeout(t.Context(), stallLimit)
	defer cancel()

	start := time.Now()
	err := f(ctx, g)
	assert.LessOrEqual(t, time.Since(start), stallLimit+expiryBound)
	return err
}

// subgroup returns the handles of a subgroup of c by the ranks in c, with nil for those that are not listed.
func (c *cluster) subgroup(name string, ranks ...int) []*allreduce.Group {
	groups := make([]*allreduce.Group, c.groups[0].Size())
	requireNoErrors(c.t, concurrently(len(groups), func(rank int) (err error) {
		groups[rank], err = c.groups[rank].Sub(c.t.Context(), ranks, allreduce.WithName(name))
		return err
	}))

	c.t.Cleanup(func() {
		concurrently(len(groups), func(rank int) error { return groups[rank].Close() })
	})
	return groups
}

// requireRecovery makes the given ranks recover from cause, and checks that the new group has no other members.
func (c *cluster) requireRecovery(cause error, healthy ...int) {
	c.t.Helper()
	c.requireOn(func(rank int) error {
		next, err := c.groups[rank].Recover(c.t.Context(), cause)
		if err != nil {
			return err
		}
		return c.replace(rank, next)
	}, healthy...)

	assert.Equal(c.t, healthy, launchRanksOf(c.groups[healthy[0]]))
}

// namedBy returns the launch rank that err names, or -1. err must be a timeout.
func namedBy(t *testing.T, err error) int {
	t.Helper()
	assert.ErrorIs(t, err, allreduce.ErrTimeout)

	e := new(allreduce.RankError)
	assert.ErrorAs(t, err, &e)
	return e.LaunchRank
}

// Rank 0 needs rank 1, which is waiting for rank 2, which hangs.
func TestTimeoutFollowsWaits(t *testing.T) {
	limitedCalls := map[string]rankFunc{
		"barrier":    runBarrier,
		"recv":       receiveFrom(1),
		"any source": receiveFrom(allreduce.AnySource),
		"send":       sendLongTo(1),
		"polling":    pollFor(1, 7*time.Millisecond),
		"agree":      agreeOnNothing,
		"started": func(ctx context.Context, g *allreduce.Group) error {
			return startAndWait(ctx, g, allreduce.RecvRequest(make([]int32, 1), 1))
		},
	}
	waits := map[string]rankFunc{ // in a group in which the hanging process has rank 0
		"barrier":    runBarrier,
		"recv":       receiveFrom(0),
		"any source": receiveFrom(allreduce.AnySource),
		"send":       sendLongTo(0),
		"polling":    pollFor(0, 7*time.Millisecond),
		"probing":    probeFor(0),
		"agree":      agreeOnNothing,

		"started recv":    waitInTurns(allreduce.RecvRequest(make([]int32, 1), 0)),
		"started send":    waitInTurns(allreduce.SendRequest(make([]byte, 8<<20), 0)),
		"started barrier": waitInTurns(allreduce.BarrierRequest()),
	}

	for callName, call := range sorted(limitedCalls) {
		for waitName, wait := range sorted(waits) {
			t.Run(callName+"/"+waitName, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					c := newCluster(t, 3, cfg)
					pair := c.subgroup("pair", 2, 1)

					inBackground(t, pair[1], wait)
					requireBlame(t, 2, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], call))
				})
			})
		}
	}
}

// All stages of a pipeline reach their limits at the same moment. Each calls Shrink with the rank that its error names.
func TestPipelineLosesOnlyStuckStage(t *testing.T) {
	const stages = 5
	for _, limit := range []string{"deadline", "OpTimeout"} {
		t.Run(limit, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				if limit == "OpTimeout" {
					cfg.OpTimeout = stallLimit / 2
				}
				c := newCluster(t, stages, cfg)

				c.requireOn(func(rank int) error {
					err := withinStallLimit(t, c.groups[rank], receiveFrom(rank+1))
					assertBlames(t, err, stages-1)
					return c.shrinkExcluding(rank, namedBy(t, err))
				}, 0, 1, 2, 3)
				assert.Equal(t, stages-1, c.groups[0].Size())
			})
		})
	}
}

// Rank 1 has given up on rank 2 a moment before rank 0 gives up on rank 1, and is in no call at that time. The
// error can name rank 2 only if rank 1 seems to poll for a message. It must never name rank 1.
func TestTimeoutSeesWaitThatHasJustEnded(t *testing.T) {
	waits := map[string]rankFunc{
		"barrier": runBarrier,
		"recv":    receiveFrom(0),
		"send":    sendLongTo(0),
		"agree":   agreeOnNothing,
		"shrink":  shrinkWithAll,

		"canceled barrier": canceledAtDeadline(runBarrier),
		"canceled recv":    canceledAtDeadline(receiveFrom(0)),
		"canceled send":    canceledAtDeadline(sendLongTo(0)),
		"canceled agree":   canceledAtDeadline(agreeOnNothing),
		"canceled shrink":  canceledAtDeadline(shrinkWithAll),
	}

	for name, wait := range sorted(waits) {
		for _, closes := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/closes=", closes), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					c := newCluster(t, 3, cfg)
					front := c.subgroup("front", 0, 1)
					back := c.subgroup("back", 2, 1)

					inBackground(t, back[1], func(_ context.Context, g *allreduce.Group) error {
						err := withinStallLimit(t, g, wait)
						if closes {
							g.Close()
						}
						return err
					})
					<-time.After(time.Second)

					err := withinStallLimit(t, front[0], receiveFrom(1))
					assert.Contains(t, []int{-1, 2}, namedBy(t, err), err)
					c.requireRecovery(err, 0, 1)
				})
			})
		}
	}
}

// The Split of rank 1 times out, because rank 2 hangs before it has connected. A second later, a barrier of rank 0
// that needs rank 1 times out too. Its error must not name rank 1.
func TestTimeoutSeesSplitThatHasJustEnded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		front := c.subgroup("front", 0, 1)
		back := c.subgroup("back", 2, 1)

		split := func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Split(ctx, 0, 0)
			return err
		}
		inBackground(t, back[2], func(ctx context.Context, g *allreduce.Group) error {
			// Split first calls Deadline when it begins to connect.
			hang := func() { <-ctx.Done() }
			return split(hookContext{Context: ctx, onDeadline: hang}, g)
		})
		inBackground(t, back[1], func(_ context.Context, g *allreduce.Group) error {
			return withinStallLimit(t, g, split)
		})
		<-time.After(time.Second)

		var e *allreduce.RankError
		require.ErrorAs(t, withinStallLimit(t, front[0], runBarrier), &e)
		assert.Equal(t, -1, e.LaunchRank, "rank 2 hangs inside of its Split, so no rank is named: %v", e)
	})
}

// Rank 1 calls Agree, which fails, and later hangs. Rank 2 is healthy and is computing. When a receive of rank 0 from
// rank 1 times out, its error must name rank 1, because rank 1 is not waiting for rank 2.
func TestFailedAgreeDoesNotExcuseStraggler(t *testing.T) {
	preludes := map[string]func(*testing.T, *cluster){
		"never waited": func(t *testing.T, c *cluster) {
			require.ErrorIs(t, agreeOnNothing(alreadyCanceled(t.Context()), c.groups[1]), context.Canceled)
		},
		"succeeded later": func(t *testing.T, c *cluster) {
			require.ErrorIs(t, withinStallLimit(t, c.groups[1], canceledAtDeadline(agreeOnNothing)), context.Canceled)
			c.requireOn(func(rank int) error { return agreeOnNothing(t.Context(), c.groups[rank]) }, 0, 1, 2)
		},
	}

	for name, prelude := range sorted(preludes) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				prelude(t, c)

				requireBlame(t, 1, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], receiveFrom(1)))
			})
		})
	}
}

// The Close of rank 1 times out, because rank 2 does not receive its data. A second later, a barrier of rank 0 that
// needs rank 1 times out too. Its error must not name rank 1.
func TestTimeoutSeesCloseThatHasJustEnded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		delivered := make(chan struct{})
		defer close(delivered) // lets the cleanup close the other groups
		cfg.Drivers = []transport.Driver{unflushableDriver{Driver: cfg.Drivers[0], delivered: delivered}}

		c := newCluster(t, 3, cfg)
		front := c.subgroup("front", 0, 1)
		back := c.subgroup("back", 1, 2) // unflushableDriver waits for the second rank of a group
		c.requireOn(func(rank int) error { return runBarrier(t.Context(), back[rank]) }, 1, 2)

		closeGroup := func(ctx context.Context, g *allreduce.Group) error { return g.CloseContext(ctx) }
		inBackground(t, back[1], func(_ context.Context, g *allreduce.Group) error {
			return withinStallLimit(t, g, closeGroup)
		})
		<-time.After(time.Second)

		err := withinStallLimit(t, front[0], runBarrier)
		assert.Equal(t, -1, namedBy(t, err), err)
		c.requireRecovery(err, 0, 1)
	})
}

// Rank 1 has started a barrier that rank 2 never enters, and waits behind it with a deadline. The query of rank 0
// arrives while rank 1 is handling that deadline.
//
// To hold rank 1 there, the test pauses it in a call to one of its contexts, as if the operating system had
// descheduled it. The first such call after the deadline comes just before rank 1 leaves the wait, and the second
// comes just after.
func TestTimeoutSeesWaitThatIsEnding(t *testing.T) {
	const pause = time.Second
	waits := map[string]func(context.Context, *allreduce.Group, *allreduce.Work) error{
		"Wait": func(ctx context.Context, _ *allreduce.Group, started *allreduce.Work) error {
			return started.Wait(ctx)
		},
		"queued call": func(ctx context.Context, g *allreduce.Group, _ *allreduce.Work) error {
			return runBarrier(ctx, g)
		},
	}

	for name, wait := range sorted(waits) {
		for _, pausedCall := range []int32{1, 2} {
			t.Run(fmt.Sprint(name, "/pausedCall=", pausedCall), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					c := newCluster(t, 3, cfg)
					front := c.subgroup("front", 0, 1)
					back := c.subgroup("back", 2, 1)

					deadline := time.Now().Add(stallLimit - pause/2)
					var lateCalls atomic.Int32
					hook := func() {
						if !time.Now().Before(deadline) && lateCalls.Add(1) == pausedCall {
							<-time.After(pause)
						}
					}
					hooked := func(ctx context.Context) context.Context {
						return hookContext{Context: ctx, onErr: hook, onDeadline: hook}
					}

					result := inBackground(t, back[1], func(ctx context.Context, g *allreduce.Group) error {
						started, err := g.Start(hooked(ctx), allreduce.BarrierRequest())
						if err != nil {
							return err
						}

						limited, cancel := context.WithDeadline(ctx, deadline)
						defer cancel()
						return wait(hooked(limited), g, started)
					})

					var e *allreduce.RankError
					require.ErrorAs(t, withinStallLimit(t, front[0], runBarrier), &e)
					assert.Equal(t, 2, e.LaunchRank, e)
					assert.ErrorIs(t, <-result, context.DeadlineExceeded)
					assert.GreaterOrEqual(t, lateCalls.Load(), pausedCall, "rank 1 has not paused")
				})
			})
		}
	}
}

// The chain leads through groups of which rank 0 is not a member, and the world is closed.
func TestTimeoutNamesProcessOutsideOfGroup(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 4, cfg)
		first := c.subgroup("first", 0, 1)
		second := c.subgroup("second", 1, 2)
		third := c.subgroup("third", 2, 3)
		c.requireOn(func(rank int) error { return c.groups[rank].Close() }, 0, 1, 2, 3)

		inBackground(t, second[1], runBarrier)
		inBackground(t, third[2], receiveFrom(1))
		errs := []error{withinStallLimit(t, first[0], runBarrier), awaitEnd(first[1])}

		for _, err := range errs {
			var e *allreduce.RankError
			require.ErrorAs(t, err, &e)
			assert.Equal(t, -1, e.Rank)
			assert.Equal(t, 3, e.LaunchRank)
			assert.Regexp(t, `^rank 3 \(.*, pid \d+\): group "first": barrier #1: timed out .*: not entered by rank 1; `+
				`rank 1 waits in barrier #1 in "second" for rank 2, rank 2 waits in recv #1 in "third" for rank 3; `+
				`rank 3 has not made the matching call$`, e.Error())
		}
	})
}

func TestTimeoutDescribesCycle(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		inBackground(t, c.groups[1], receiveFrom(2))
		inBackground(t, c.groups[2], sendLongTo(0))

		err := withinStallLimit(t, c.groups[0], receiveFrom(1))
		requireBlame(t, -1, allreduce.ErrTimeout, err)
		assert.ErrorContains(t, err, "the ranks are waiting for each other: rank 1 waits in recv #1 for rank 2, "+
			"rank 2 waits in send #1 for rank 0, rank 0 waits in recv #1 for rank 1")
	})
}

// Rank 1 cannot answer, and rank 2 admits that it has not entered the call.
func TestAbsentRankIsBetterSuspectThanSilentOne(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		inBackground(t, c.groups[1], runBarrier)
		c.clients[1].Pause()
		defer c.clients[1].Resume()

		requireBlame(t, 2, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], runBarrier))
	})
}

// Ranks 1 and 2 are both in no call when rank 0 times out, but rank 2 has made none for a longer time.
func TestTimeoutPrefersRankWithoutRecentCalls(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		alone := c.subgroup("alone", 1)
		inBackground(t, alone[1], func(ctx context.Context, g *allreduce.Group) error {
			<-time.After(time.Second) // so that rank 1 is quiet too
			return agreeOnNothing(ctx, g)
		})

		requireBlame(t, 2, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], runBarrier))
	})
}

// Rank 1 hangs while one of its goroutines listens to rank 0 or 2. Rank 2 takes no part in the work, and is in no call.
// A listener that polls keeps rank 1 active, so the error then names nobody.
func TestListenerDoesNotExcuseStraggler(t *testing.T) {
	tests := map[string]struct {
		listen rankFunc
		steps  int // the collectives that begin beside the listener
		want   int
	}{
		"established":             {listen: receiveFrom(0), steps: 1, want: 1},
		"polling":                 {listen: pollFor(0, 7*time.Millisecond), steps: 1, want: -1},
		"probing":                 {listen: probeFor(0), steps: 1, want: -1},
		"idle":                    {listen: idly(receiveFrom(0)), want: 1},
		"idle, to a bystander":    {listen: idly(receiveFrom(2)), steps: 1, want: 1},
		"may be waiting for work": {listen: idly(runBarrier), want: -1},
		"may be a deadlock":       {listen: receiveFrom(0), want: -1},
		"may be waiting for it":   {listen: receiveFrom(2), steps: 1, want: -1},
	}

	for name, test := range sorted(tests) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				workers := c.subgroup("workers", 0, 1)

				inBackground(t, c.groups[1], test.listen)
				<-time.After(time.Second)
				for range test.steps {
					c.requireOn(func(rank int) error { return workers[rank].Barrier(t.Context()) }, 0, 1)
				}

				err := withinStallLimit(t, workers[0], runBarrier)
				requireBlame(t, test.want, allreduce.ErrTimeout, err)
				c.requireRecovery(err, 0, 2)
			})
		})
	}
}

// No rank hangs. Rank 1 has run a collective since its receive began, so the receive could be a listener. But its
// message is arriving over a slow link, and rank 1 needs that message before it enters the next barrier.
func TestTimeoutDoesNotNameReceiverOfSlowMessage(t *testing.T) {
	receive := func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.Recv(ctx, g, make([]byte, 8<<20), 2)
	}

	for name, receive := range sorted(map[string]rankFunc{"plain": receive, "idle": idly(receive)}) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.Drivers = []transport.Driver{modeledNetwork(inproc.Config{Bandwidth: 1 << 20})}
				c := newCluster(t, 3, cfg)
				front := c.subgroup("front", 0, 1)

				inBackground(t, c.groups[1], receive)
				inBackground(t, c.groups[2], sendLongTo(1))
				<-time.After(100 * time.Millisecond)
				c.requireOn(func(rank int) error { return front[rank].Barrier(t.Context()) }, 0, 1)

				requireBlame(t, -1, allreduce.ErrTimeout, withinStallLimit(t, front[0], runBarrier))
			})
		})
	}
}

// Ranks 0 and 1 wait for each other without deadlines. Only the receive of rank 1 looks like a listener.
func TestListenerBesideUnlimitedReceive(t *testing.T) {
	listeners := map[string]rankFunc{"undeclared": receiveFrom(0), "idle": idly(receiveFrom(0))}

	for name, listen := range sorted(listeners) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.OpTimeout = stallLimit
				c := newCluster(t, 2, cfg)

				inBackground(t, c.groups[1], listen)
				for range 100 {
					c.requireOn(c.barrier, 0, 1)
				}
				requireBlame(t, 1, allreduce.ErrTimeout, receiveFrom(1)(t.Context(), c.groups[0]))
			})
		})
	}
}

// Rank 1 waits for work from rank 2, which hangs. Rank 0 waits for the result.
func TestTimeoutFollowsWaitForWork(t *testing.T) {
	for _, madeLaterCall := range []bool{false, true} {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			c := newCluster(t, 3, cfg)
			inBackground(t, c.groups[1], idly(receiveFrom(2)))

			want := 2
			if madeLaterCall { // by another goroutine, which may hang now
				require.NoError(t, allreduce.SendTagged(t.Context(), c.groups[1], []int32{1}, 0, 7))
				want = -1
			}
			requireBlame(t, want, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], receiveFrom(1)))
		})
	}
}

// Each stage of a pipeline checks for a request to stop before it receives. Rank 2 hangs after its check.
func TestCheckForStopDoesNotMislead(t *testing.T) {
	for name, controller := range map[string]int{"first stage": 0, "bystander": 3} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.OpTimeout = stallLimit
				c := newCluster(t, 4, cfg)
				checkForStop := func(rank int) {
					_, _, err := c.groups[rank].TryProbe(controller, 99)
					require.NoError(t, err)
				}

				if controller == 0 {
					checkForStop(2)
				}
				result := inBackground(t, c.groups[0], receiveFrom(1))

				<-time.After(stallLimit - time.Second)
				checkForStop(1)
				inBackground(t, c.groups[1], receiveFrom(2))
				requireBlame(t, 2, allreduce.ErrTimeout, <-result)
			})
		})
	}
}

// Rank 1 hangs, while one of its goroutines keeps receiving the heartbeats of rank 2.
func TestSenderOfHeartbeatsIsNotNamed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		inBackground(t, c.groups[2], func(ctx context.Context, g *allreduce.Group) (err error) {
			for ; err == nil; <-time.After(700 * time.Millisecond) {
				err = allreduce.Send(ctx, g, []int32{1}, 1)
			}
			return err
		})
		inBackground(t, c.groups[1], func(ctx context.Context, g *allreduce.Group) (err error) {
			for err == nil {
				err = receiveFrom(2)(ctx, g)
			}
			return err
		})

		requireBlame(t, -1, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], receiveFrom(1)))
	})
}

func TestDeadlineOfReceiveIsExactWithoutStore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 2, cfg)
		c.store.Close()
		synctest.Wait()

		start := time.Now()
		requireBlame(t, -1, allreduce.ErrTimeout, withinStallLimit(t, c.groups[0], receiveFrom(1)))
		assert.Equal(t, stallLimit, time.Since(start))
	})
}

// Rank 1 polls for a message in each step, and receives it. That must not make its later polls look like a listener.
func TestMessageEndsPolling(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		front := c.subgroup("front", 0, 1)

		for range 2 {
			received := inBackground(t, c.groups[1], pollFor(2, 7*time.Millisecond))
			<-time.After(time.Second)
			require.NoError(t, allreduce.Send(t.Context(), c.groups[2], []int32{1}, 1))
			require.NoError(t, <-received)
			c.requireOn(c.barrier, 0, 1, 2)
		}

		inBackground(t, c.groups[1], pollFor(2, 7*time.Millisecond))
		var e *allreduce.RankError
		require.ErrorAs(t, withinStallLimit(t, front[0], runBarrier), &e)
		assert.Equal(t, 2, e.LaunchRank, e)
	})
}

// Rank 1 waits for the hanging rank 2 without a limit, and so cannot call Shrink until its wait is ended.
func TestExclusionEndsWaitsForExcludedRank(t *testing.T) {
	waits := map[string]func(c *cluster) (*allreduce.Group, rankFunc){
		"recv": func(c *cluster) (*allreduce.Group, rankFunc) { return c.groups[1], receiveFrom(2) },
		"send": func(c *cluster) (*allreduce.Group, rankFunc) { return c.groups[1], sendLongTo(2) },
		"any source": func(c *cluster) (*allreduce.Group, rankFunc) {
			return c.groups[1], receiveFrom(allreduce.AnySource)
		},
		"recv in a subgroup": func(c *cluster) (*allreduce.Group, rankFunc) {
			return c.subgroup("pair", 2, 1)[1], receiveFrom(0)
		},
		"barrier in a subgroup": func(c *cluster) (*allreduce.Group, rankFunc) {
			return c.subgroup("pair", 2, 1)[1], runBarrier
		},
		"agree in a subgroup": func(c *cluster) (*allreduce.Group, rankFunc) {
			return c.subgroup("pair", 2, 1)[1], agreeOnNothing
		},
	}

	for name, prepare := range sorted(waits) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				g, wait := prepare(c)

				start := time.Now()
				c.requireOn(func(rank int) error {
					if rank == 0 {
						return c.shrinkExcluding(0, 2)
					}
					assert.ErrorIs(t, wait(t.Context(), g), allreduce.ErrAborted)
					return c.shrink(1)
				}, 0, 1)

				assert.Equal(t, 2, c.groups[0].Size())
				assert.GreaterOrEqual(t, time.Since(start), time.Second)
				assert.Less(t, time.Since(start), 2*time.Second)
			})
		})
	}
}

// A subgroup excludes rank 2, which remains a member of the world.
func TestExclusionFromSubgroupSparesParent(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		all := c.subgroup("all", 0, 1, 2)

		inBackground(t, all[0], func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Shrink(ctx, 2)
			return err
		})
		received := inBackground(t, c.groups[1], receiveFrom(2))

		<-time.After(10 * time.Second)
		require.NoError(t, allreduce.Send(t.Context(), c.groups[2], []int32{1}, 1))
		assert.NoError(t, <-received)
	})
}

// Rank 0 passes its timeout to Abort, to interrupt the others. They must not take rank 0 for the straggler.
func TestAbortAfterTimeoutIsNoTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		c.groups[0].Abort(withinStallLimit(t, c.groups[0], receiveFrom(2)))

		for rank := range 2 {
			err := awaitEnd(c.groups[rank])
			assert.ErrorIs(t, err, allreduce.ErrAborted)
			assert.NotErrorIs(t, err, allreduce.ErrTimeout)
		}
	})
}

// Two goroutines of rank 0 share a context, as with errgroup.WithContext. The first times out because rank 2 hangs, and
// its error becomes the cause with which the call of the second is canceled. That call aborts its group, but neither
// rank 0 nor rank 1 may conclude that rank 0 is the straggler.
func TestTimeoutAsCauseOfCancellation(t *testing.T) {
	calls := map[string]rankFunc{
		"barrier": runBarrier,
		"send":    sendLongTo(1),
		"recv":    receiveFrom(1),
		"agree":   agreeOnNothing,
		"split": func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Split(ctx, 0, 0)
			return err
		},
		"close": func(ctx context.Context, g *allreduce.Group) error {
			// Close has no time to wait for the peer to confirm this message.
			<-ctx.Done()
			if err := allreduce.Send(context.WithoutCancel(ctx), g, []byte{1}, 1); err != nil {
				return err
			}
			return g.CloseContext(ctx)
		},
	}

	for name, call := range sorted(calls) {
		for _, ranks := range [][]int{{0, 1}, {2, 1, 0}} {
			t.Run(fmt.Sprint(name, ranks), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					cfg.Drivers = []transport.Driver{modeledNetwork(inproc.Config{Latency: time.Millisecond})}
					c := newCluster(t, 3, cfg)
					sub := c.subgroup("sub", ranks...)

					shared, cancel := context.WithCancelCause(t.Context())
					canceled := inBackground(t, sub[0], func(_ context.Context, g *allreduce.Group) error { return call(shared, g) })
					cancel(withinStallLimit(t, c.groups[0], receiveFrom(2)))

					own := <-canceled
					assert.ErrorIs(t, own, context.Canceled)
					assert.ErrorIs(t, own, context.Cause(shared))

					<-time.After(time.Second) // for an abort to reach rank 1
					for rank, err := range []error{own, sub[1].Err()} {
						e, ok := errors.AsType[*allreduce.RankError](err)
						if ok && errors.Is(err, allreduce.ErrTimeout) {
							assert.Equal(t, 2, e.LaunchRank, "rank %d: %v", rank, err)
						}
					}
				})
			})
		}
	}
}

// A queryCounter counts the status queries that its rank posts.
type queryCounter struct {
	rendezvous.Store
	queries *atomic.Int32
}

func (s queryCounter) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	if len(ops) > 0 && strings.HasSuffix(ops[0].Key, "/query") {
		s.queries.Add(1)
	}
	return s.Store.Txn(ctx, conds, ops...)
}

// Polls must return on time and post few queries, even if their peer cannot answer.
func TestPollingStaysCheap(t *testing.T) {
	const duration = 8 * time.Second // below the peer timeout
	for _, deadline := range []time.Duration{time.Millisecond, 19 * time.Millisecond, 200 * time.Millisecond} {
		t.Run(deadline.String(), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				var queries atomic.Int32
				configs := sameConfigs(2, cfg)
				clients := attachStore(configs)
				configs[0].Store = queryCounter{Store: clients[0], queries: &queries}

				requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
					if g.Rank() == 1 {
						return g.Barrier(allreduce.Idle(ctx))
					}

					clients[1].Pause()
					late := 0
					for start := time.Now(); time.Since(start) < duration; {
						before := time.Now()
						brief, cancel := context.WithTimeout(ctx, deadline)
						assert.ErrorIs(t, receiveFrom(1)(brief, g), allreduce.ErrWithdrawn)
						cancel()
						if time.Since(before) > deadline {
							late++
						}
					}
					clients[1].Resume()

					assert.LessOrEqual(t, late, 2, "polls that have waited for a query")
					assert.LessOrEqual(t, int(queries.Load()), 12)
					return g.Barrier(ctx)
				}))
			})
		})
	}
}

func TestVeryShortDeadlineOfReceiveNamesNobody(t *testing.T) {
	for deadline, want := range map[time.Duration]int{19 * time.Millisecond: -1, 20 * time.Millisecond: 1} {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			c := newCluster(t, 2, cfg)
			ctx, cancel := context.WithTimeout(t.Context(), deadline)
			defer cancel()

			err := receiveFrom(1)(ctx, c.groups[0])
			requireBlame(t, want, allreduce.ErrTimeout, err)
			assert.ErrorIs(t, err, allreduce.ErrWithdrawn)
		})
	}
}

// In a group of 100 ranks, receives with a short deadline start an inquiry only once in 10 s.
func TestIntervalOfInquiriesInLargeGroup(t *testing.T) {
	testenv.Long(t)
	namedByTimeout := func(ctx context.Context, g *allreduce.Group, source int) int {
		ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()

		e := new(allreduce.RankError)
		assert.ErrorAs(t, receiveFrom(source)(ctx, g), &e)
		return e.Rank
	}

	for interval, want := range map[time.Duration]int{10*time.Second - time.Millisecond: -1, 10 * time.Second: 2} {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			requireNoErrors(t, runRanks(t, sameConfigs(100, cfg), func(ctx context.Context, g *allreduce.Group) error {
				if g.Rank() != 0 {
					<-time.After(2 * interval) // in no call, so that a timeout can name this rank
					return nil
				}

				secondStart := time.After(interval)
				assert.Equal(t, 1, namedByTimeout(ctx, g, 1))

				<-secondStart
				assert.Equal(t, want, namedByTimeout(ctx, g, 2))
				return nil
			}))
		})
	}
}
