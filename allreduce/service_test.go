package allreduce_test

// This file tests what a service needs of a group: deadlines, idle workers, and Done and Err.

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	callDeadline = 300 * time.Millisecond
	expiryBound  = 2 * time.Second // see "Contexts" in the package comment
)

// withDeadline calls f with a context that expires after callDeadline.
func withDeadline(ctx context.Context, g *allreduce.Group, f rankFunc) error {
	ctx, cancel := context.WithTimeoutCause(ctx, callDeadline, errors.New("the request is overdue"))
	defer cancel()
	return f(ctx, g)
}

func sumOfZeros(count int) allreduce.Request {
	x := make([]float32, count)
	return allreduce.AllReduceRequest(x, x, reduce.Sum)
}

// collectiveCalls returns the ways to wait for all ranks.
func collectiveCalls() map[string]rankFunc {
	return map[string]rankFunc{
		"small":   func(ctx context.Context, g *allreduce.Group) error { return g.Do(ctx, sumOfZeros(10)) },
		"large":   func(ctx context.Context, g *allreduce.Group) error { return g.Do(ctx, sumOfZeros(1<<18)) },
		"started": func(ctx context.Context, g *allreduce.Group) error { return startAndWait(ctx, g, sumOfZeros(10)) },
		"in the background": func(ctx context.Context, g *allreduce.Group) error {
			work, err := g.Start(ctx, sumOfZeros(10))
			if err != nil {
				return err
			}
			<-time.After(callDeadline / 2)
			return work.Wait(ctx)
		},
		"queued": func(ctx context.Context, g *allreduce.Group) error {
			if _, err := g.Start(context.WithoutCancel(ctx), allreduce.BarrierRequest()); err != nil {
				return err
			}
			return g.Barrier(ctx)
		},
		"persistent": func(ctx context.Context, g *allreduce.Group) error {
			p, err := g.Prepare(sumOfZeros(10))
			if err != nil {
				return err
			}
			defer p.Close()
			return p.Run(ctx)
		},
		"broadcast bytes": func(ctx context.Context, g *allreduce.Group) error {
			_, err := allreduce.BroadcastBytes(ctx, g, nil, 2)
			return err
		},
		"split": func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Split(ctx, 0, 0)
			return err
		},
	}
}

// TestDeadlineNamesStraggler has rank 2 stay away from a call, for which one or all of the others have a deadline.
func TestDeadlineNamesStraggler(t *testing.T) {
	situations := map[string]struct {
		limited int // the number of ranks with a deadline
		frozen  bool
		bound   time.Duration
	}{
		"one deadline":  {limited: 1},
		"all deadlines": {limited: 4},
		"frozen":        {limited: 4, frozen: true, bound: expiryBound},
	}
	for callName, call := range sorted(collectiveCalls()) {
		for name, s := range sorted(situations) {
			t.Run(callName+"/"+name, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					cfg.WarnAfter = -1
					c := newCluster(t, 4, cfg)
					if s.frozen {
						c.clients[2].Pause()
						defer c.clients[2].Resume()
					}

					start := time.Now()
					errs := c.on(func(rank int) error {
						if rank < s.limited {
							return withDeadline(t.Context(), c.groups[rank], call)
						}
						return call(t.Context(), c.groups[rank])
					}, 0, 1, 3)

					requireBlame(t, 2, allreduce.ErrTimeout, errs...)
					if s.limited == 1 { // or another rank may abort the group before the timer of rank 0 fires
						assert.ErrorIs(t, errs[0], context.DeadlineExceeded)
					}
					assert.LessOrEqual(t, time.Since(start), callDeadline+s.bound)
				})
			})
		}
	}
}

// TestDeadlineOnEachTransport interrupts the waits of each transport, both while it connects and afterward.
func TestDeadlineOnEachTransport(t *testing.T) {
	onEachTransport(t, func(t *testing.T, cfg allreduce.Config) {
		for _, count := range []int{10, 1 << 18} {
			for _, connected := range []bool{false, true} {
				c := newCluster(t, 2, cfg)
				if connected {
					c.requireOn(func(rank int) error { return c.groups[rank].Do(t.Context(), sumOfZeros(count)) }, 0, 1)
				}

				// The clock starts only once the call has begun, however slow the machine is.
				ctx := newManualDeadline(t.Context())
				go func() {
					for c.groups[0].FlightRecord().Wait == nil && t.Context().Err() == nil {
						<-time.After(time.Millisecond)
					}
					ctx.expire()
				}()

				err := c.groups[0].Do(ctx, sumOfZeros(count))
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				requireBlame(t, 1, allreduce.ErrTimeout, err, awaitEnd(c.groups[1]))
			}
		}
	})
}

// A manualDeadline is a context whose deadline passes when expire is called.
type manualDeadline struct {
	context.Context
	done chan struct{}
}

func newManualDeadline(ctx context.Context) manualDeadline {
	return manualDeadline{Context: context.WithoutCancel(ctx), done: make(chan struct{})}
}

func (d manualDeadline) expire()               { close(d.done) }
func (d manualDeadline) Done() <-chan struct{} { return d.done }

func (d manualDeadline) Err() error {
	select {
	case <-d.done:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

func TestDeadlineWithoutStore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		for _, client := range c.clients[:3] {
			client.Pause()
			defer client.Resume()
		}

		start := time.Now()
		err := withDeadline(t.Context(), c.groups[0], runBarrier)
		requireBlame(t, -1, allreduce.ErrTimeout, err)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.LessOrEqual(t, time.Since(start), callDeadline+expiryBound)
	})
}

// TestDeadlineSparesDepartedRank has rank 1 do its part and close the group, so that it answers no query.
func TestDeadlineSparesDepartedRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, withAlgorithm(cfg, "gather:flat"))
		gather := func(ctx context.Context, g *allreduce.Group) error {
			return allreduce.Gather(ctx, g, make([]int, 3), []int{0}, 0)
		}
		c.requireOn(func(rank int) error { return gather(t.Context(), c.groups[rank]) }, 0, 1, 2)

		errs := c.on(func(rank int) error {
			if rank == 0 {
				return withDeadline(t.Context(), c.groups[0], gather)
			}
			return errors.Join(gather(t.Context(), c.groups[1]), c.groups[1].Close())
		}, 0, 1)
		requireBlame(t, 2, allreduce.ErrTimeout, errs[0])
	})
}

func TestDeadlineOfSendAbortsGroup(t *testing.T) {
	large := allreduce.SendRequest(make([]byte, 1<<20), 2)
	calls := map[string]rankFunc{
		"blocking": func(ctx context.Context, g *allreduce.Group) error { return g.Do(ctx, large) },
		"started":  func(ctx context.Context, g *allreduce.Group) error { return startAndWait(ctx, g, large) },
	}
	for name, call := range sorted(calls) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				err := withDeadline(t.Context(), c.groups[0], call)
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				requireBlame(t, 2, allreduce.ErrTimeout, err, awaitEnd(c.groups[1]), awaitEnd(c.groups[2]))
			})
		})
	}
}

func TestDeadlineOfReceiveKeepsGroup(t *testing.T) {
	receive := allreduce.RecvRequest(make([]byte, 1), 2)
	calls := map[string]rankFunc{
		"blocking": func(ctx context.Context, g *allreduce.Group) error { return g.Do(ctx, receive) },
		"started":  func(ctx context.Context, g *allreduce.Group) error { return startAndWait(ctx, g, receive) },
		"probe": func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Probe(ctx, 2, 0)
			return err
		},
	}
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		for name, call := range sorted(calls) {
			err := withDeadline(t.Context(), c.groups[0], call)
			requireBlame(t, 2, allreduce.ErrTimeout, err)
			assert.ErrorIs(t, err, context.DeadlineExceeded, name)
			assert.ErrorIs(t, err, allreduce.ErrWithdrawn, name)
		}
		c.requireOn(c.barrier, 0, 1, 2)
	})
}

func runAgree(ctx context.Context, g *allreduce.Group) error {
	_, err := g.Agree(ctx, 1)
	return err
}

func runShrink(ctx context.Context, g *allreduce.Group) error {
	_, err := g.Shrink(ctx)
	return err
}

func TestDeadlineOfMembershipCall(t *testing.T) {
	for name, call := range sorted(map[string]rankFunc{"agree": runAgree, "shrink": runShrink}) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 2, cfg)
				err := withDeadline(t.Context(), c.groups[0], call)
				requireBlame(t, 1, allreduce.ErrTimeout, err)
				assert.ErrorIs(t, err, context.DeadlineExceeded)
			})
		})
	}
}

// TestDeadlineWhileSubgroupConnects has rank 2 freeze in Split, after the ranks have exchanged their arguments.
func TestDeadlineWhileSubgroupConnects(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		split := collectiveCalls()["split"]
		c.clients[2].Pause()
		defer c.clients[2].Resume()

		errs := c.on(func(rank int) error {
			if rank == 0 {
				return withDeadline(t.Context(), c.groups[0], split)
			}
			return split(t.Context(), c.groups[rank])
		}, 0, 1, 2)
		requireBlame(t, 2, allreduce.ErrTimeout, errs[:2]...)
		assert.ErrorIs(t, errs[0], context.DeadlineExceeded)
	})
}

// TestOwnFaultBlamesNoPeer ends calls for which no peer is late.
func TestOwnFaultBlamesNoPeer(t *testing.T) {
	endings := map[string]func(context.Context) (context.Context, context.CancelFunc){
		"expired before": func(ctx context.Context) (context.Context, context.CancelFunc) {
			return context.WithTimeout(ctx, 0)
		},
		"canceled": func(ctx context.Context) (context.Context, context.CancelFunc) {
			ctx, cancel := context.WithCancel(ctx)
			time.AfterFunc(callDeadline, cancel)
			return ctx, cancel
		},
	}
	calls := collectiveCalls()
	calls["shrink"] = runShrink
	calls["send"] = func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.Send(ctx, g, make([]byte, 1<<20), 2)
	}

	for callName, call := range sorted(calls) {
		for name, end := range sorted(endings) {
			t.Run(callName+"/"+name, func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					c := newCluster(t, 3, cfg)
					ctx, cancel := end(t.Context())
					defer cancel()

					err := call(ctx, c.groups[0])
					assert.ErrorIs(t, err, ctx.Err())
					assert.NotErrorIs(t, err, allreduce.ErrTimeout)

					err = awaitEnd(c.groups[1])
					assertBlames(t, err, 0)
					assert.NotErrorIs(t, err, allreduce.ErrTimeout)
				})
			})
		}
	}
}

// TestLaterCallDoesNotHideStraggler makes a second call with an expired deadline, while the query of the first is
// waiting for the frozen rank 2.
func TestLaterCallDoesNotHideStraggler(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		c.clients[2].Pause()
		defer c.clients[2].Resume()
		inBackground(t, c.groups[1], runBarrier)

		err := withDeadline(t.Context(), c.groups[0], func(ctx context.Context, g *allreduce.Group) error {
			if _, err := g.Start(ctx, allreduce.BarrierRequest()); err != nil {
				return err
			}
			<-time.After(2 * callDeadline)
			return g.Barrier(ctx)
		})
		requireBlame(t, 2, allreduce.ErrTimeout, err)
	})
}

// awaitEnd returns the error of g once it has one.
func awaitEnd(g *allreduce.Group) error {
	<-g.Done()
	return g.Err()
}

// requireOpen stops the test if g reports an end.
func requireOpen(t *testing.T, g *allreduce.Group) {
	t.Helper()
	require.NoError(t, g.Err())
	select {
	case <-g.Done():
		require.Fail(t, "Done is closed, but Err returns nil")
	default:
	}
}

func TestDoneFollowsTheStates(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		first := c.groups[0]
		requireOpen(t, first)

		// Leaving is not failing.
		closed := c.groups[2]
		require.NoError(t, closed.Close())
		assert.ErrorIs(t, closed.Err(), allreduce.ErrClosed)
		<-time.After(time.Minute)
		requireOpen(t, first)

		c.requireOn(c.shrink, 0, 1)
		assert.ErrorContains(t, first.Err(), "has replaced this group")
		requireOpen(t, c.groups[0])

		c.groups[1].Abort(errors.New("out of memory"))
		err := awaitEnd(c.groups[0])
		requireBlame(t, 1, allreduce.ErrAborted, err, c.groups[1].Err())

		require.Error(t, c.groups[0].Close())
		assert.Same(t, err, c.groups[0].Err())
	})
}

func TestDoneReportsCrashInIdleGroups(t *testing.T) {
	for victim := range 3 { // one of them is the coordinator
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			c := newCluster(t, 3, cfg)
			var subgroups [3]*allreduce.Group
			c.requireOn(func(rank int) (err error) {
				subgroups[rank], err = c.groups[rank].Split(t.Context(), 0, rank)
				return err
			}, 0, 1, 2)
			for _, sub := range subgroups {
				defer sub.Close()
			}

			start := time.Now()
			c.clients[victim].Crash()
			subgroups[victim].Close()
			c.crash(victim)

			survivor := (victim + 1) % 3
			requireBlame(t, victim, allreduce.ErrPeerLost, awaitEnd(c.groups[survivor]), awaitEnd(subgroups[survivor]))
			assert.Less(t, time.Since(start), transport.DefaultPeerTimeout*13/10)
		})
	}
}

// TestDoneWithoutStore has rank 0 disappear after a Send. It might as well have crashed, but the message must arrive.
func TestDoneWithoutStore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 2, cfg)
		c.store.Close()
		requireOpen(t, c.groups[1])
		<-time.After(time.Minute)
		requireOpen(t, c.groups[1])

		require.NoError(t, allreduce.Send(t.Context(), c.groups[0], []int{7}, 1))
		require.NoError(t, c.groups[0].Close())
		requireBlame(t, 0, allreduce.ErrPeerLost, awaitEnd(c.groups[1]))

		x := []int{0}
		require.NoError(t, allreduce.Recv(t.Context(), c.groups[1], x, 0))
		assert.Equal(t, 7, x[0])
	})
}

// A txnCounter counts the transactions of a store.
type txnCounter struct {
	*rdzv.MemoryClient
	txns *atomic.Int64
}

func (s txnCounter) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (bool, error) {
	s.txns.Add(1)
	return s.MemoryClient.Txn(ctx, conds, ops...)
}

// waitsForWork returns calls in which the other ranks wait for rank 0.
func waitsForWork() map[string]rankFunc {
	return map[string]rankFunc{
		"broadcast": func(ctx context.Context, g *allreduce.Group) error {
			_, err := allreduce.BroadcastBytes(ctx, g, []byte("work"), 0)
			return err
		},
		"started": func(ctx context.Context, g *allreduce.Group) error {
			return startAndWait(ctx, g, allreduce.BarrierRequest())
		},
		"receive": func(ctx context.Context, g *allreduce.Group) error {
			x := []int{0}
			if g.Rank() > 0 {
				return allreduce.Recv(ctx, g, x, 0)
			}
			return errors.Join(allreduce.Send(ctx, g, x, 1), allreduce.Send(ctx, g, x, 2))
		},
		"agree": runAgree,
	}
}

func TestIdleWorkersWaitForHours(t *testing.T) {
	idleTime := 2 * time.Hour // more than inVirtualTime allows
	if testing.Short() {
		idleTime = 2 * defaultJoinTimeout
	}
	for name, wait := range sorted(waitsForWork()) {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			synctest.Test(t, func(t *testing.T) {
				var txns atomic.Int64
				store := rdzv.NewMemory()
				defer store.Close()
				cfg := using(virtualNetwork())
				cfg.WorldSize = 3
				cfg.OpTimeout = opTimeout
				cfg.Logger = slog.New(slog.NewTextHandler(failOnLog{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))

				requireNoErrors(t, concurrently(cfg.WorldSize, func(rank int) error {
					c := cfg
					c.Rank = rank
					c.Store = txnCounter{store.Client(), &txns}
					defer c.Store.Close()

					ctx, cancel := context.WithTimeout(allreduce.Idle(t.Context()), 2*idleTime)
					defer cancel()
					return joinAndRun(ctx, c, func(ctx context.Context, g *allreduce.Group) error {
						if rank == 0 {
							assert.NoError(t, g.Err())
							<-time.After(idleTime)
							assert.Less(t, txns.Load(), int64(200), "transactions")
						}
						return wait(ctx, g)
					})
				}))
			})
		})
	}
}

func TestFailureEndsIdleWait(t *testing.T) {
	for _, name := range []string{"broadcast", "receive"} {
		for _, storeLost := range []bool{false, true} {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				if storeLost {
					c.store.Close()
				}

				errs := c.on(func(rank int) error {
					if rank == 0 {
						<-time.After(time.Minute)
						c.crash(0)
						return nil
					}
					return waitsForWork()[name](allreduce.Idle(t.Context()), c.groups[rank])
				}, 0, 1, 2)
				for _, err := range errs[1:] {
					assertBlames(t, err, 0)
				}
			})
		}
	}
}

// TestIdleAppliesOnlyToItsCalls checks the calls that follow an idle wait, or run beside one.
func TestIdleAppliesOnlyToItsCalls(t *testing.T) {
	calls := map[string]rankFunc{
		"later collective": runBarrier,
		"concurrent receive": func(ctx context.Context, g *allreduce.Group) error {
			if _, err := g.Start(allreduce.Idle(ctx), allreduce.BarrierRequest()); err != nil {
				return err
			}
			return allreduce.Recv(ctx, g, []int{0}, 1)
		},
	}
	for name, call := range sorted(calls) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				var warned atomic.Bool
				cfg.OpTimeout = opTimeout
				cfg.Logger = slog.New(slog.NewTextHandler(writerFunc(func() { warned.Store(true) }), &slog.HandlerOptions{Level: slog.LevelWarn}))
				c := newCluster(t, 2, cfg)
				c.requireOn(func(rank int) error { return c.groups[rank].Barrier(allreduce.Idle(t.Context())) }, 0, 1)

				defer assertTimedOutAfter(t, time.Now(), opTimeout)
				requireBlame(t, 1, allreduce.ErrTimeout, call(t.Context(), c.groups[0]))
				assert.True(t, warned.Load(), "a warning precedes the timeout")
			})
		})
	}
}
