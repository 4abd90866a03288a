package allreduce_test

// This file tests Recover. A rank that the test does not direct is alive but makes no call, so it counts as stuck.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// recover replaces the group of rank after cause, and checks that the new group works.
func (c *cluster) recover(rank int, cause error) error {
	next, err := c.groups[rank].Recover(c.t.Context(), cause)
	if err != nil {
		return err
	}
	return errors.Join(c.replace(rank, next), c.barrier(rank))
}

// recoverFromBarrier makes rank enter a barrier, and recover from its failure.
func (c *cluster) recoverFromBarrier(rank int) error { return c.recover(rank, c.barrier(rank)) }

// enterAsSpare waits until the Join of rank has returned on joined, and then checks the group like recover.
func (c *cluster) enterAsSpare(rank int, joined <-chan error) error {
	if err := <-joined; err != nil {
		return err
	}
	return c.barrier(rank)
}

// launchRanksOf returns the sorted launch ranks of the members of g.
func launchRanksOf(g *allreduce.Group) (ranks []int) {
	for _, m := range g.Members() {
		ranks = append(ranks, m.LaunchRank)
	}
	slices.Sort(ranks)
	return ranks
}

// assertTook checks that want has passed since start, plus at most the few seconds that queries and polls take.
func assertTook(t *testing.T, start time.Time, want time.Duration) {
	t.Helper()
	assert.WithinRange(t, time.Now(), start.Add(want), start.Add(want+4*time.Second))
}

// A warningLog collects the warnings of all ranks.
type warningLog struct {
	mu    sync.Mutex
	lines []string
}

func (l *warningLog) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (l *warningLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(line))
	return len(line), nil
}

func (l *warningLog) matching(text string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.lines), func(line string) bool { return !strings.Contains(line, text) })
}

// evicted returns the sorted ranks whose eviction has been logged with a reason that contains text. A rank that has been
// logged twice occurs twice.
func (l *warningLog) evicted(text string) (ranks []int) {
	eviction := regexp.MustCompile(`evicted ranks? ([^:]+): .*` + regexp.QuoteMeta(text))
	span := regexp.MustCompile(`(\d+)(?:-(\d+))?`)

	for _, line := range l.matching(text) {
		match := eviction.FindStringSubmatch(line)
		if match == nil {
			continue
		}
		for _, bounds := range span.FindAllStringSubmatch(match[1], -1) {
			first, _ := strconv.Atoi(bounds[1])
			last, _ := strconv.Atoi(cmp.Or(bounds[2], bounds[1]))
			for rank := first; rank <= last; rank++ {
				ranks = append(ranks, rank)
			}
		}
	}
	slices.Sort(ranks)
	return ranks
}

// Four of eight ranks are stuck.
func TestRecoverExcludesAllStuckRanksTogether(t *testing.T) {
	for _, limit := range []string{"deadline", "OpTimeout"} {
		for _, setup := range []string{"plain", "spare", "error of a subgroup", "recovery of a subgroup"} {
			t.Run(limit+"/"+setup, func(t *testing.T) {
				order := testenv.Rand(t).Perm(8)
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					testStuckHalf(t, cfg, order, limit, setup)
				})
			})
		}
	}
}

// testStuckHalf makes the last four ranks in order hang.
func testStuckHalf(t *testing.T, cfg allreduce.Config, order []int, limit, setup string) {
	healthy := slices.Sorted(slices.Values(order[:4]))
	stuck := slices.Sorted(slices.Values(order[4:]))

	var log warningLog
	cfg.Logger = log.logger()
	barrier := func(g *allreduce.Group) error { return withinStallLimit(t, g, runBarrier) }
	if limit == "OpTimeout" {
		cfg.OpTimeout = stallLimit
		barrier = func(g *allreduce.Group) error { return g.Barrier(t.Context()) }
	}

	want := healthy
	spares := 0
	if setup == "spare" {
		want = append(slices.Clone(healthy), 8)
		spares = 1
	}
	c, pending := newClusterWithSpares(t, 8, spares, cfg)

	failing := slices.Clone(c.groups[:8])
	if strings.HasSuffix(setup, "subgroup") {
		failing = c.subgroup("shuffled", order...)
	}
	if setup == "recovery of a subgroup" {
		worlds := slices.Clone(c.groups[:8])
		t.Cleanup(func() { concurrently(8, func(rank int) error { return worlds[rank].Close() }) })
		copy(c.groups[:], failing)
	}

	start := time.Now()
	c.requireOn(func(rank int) error {
		if rank == 8 {
			return c.enterAsSpare(8, pending[8])
		}
		return c.recover(rank, barrier(failing[rank]))
	}, want...)

	assertTook(t, start, stallLimit+defaultJoinTimeout)
	assert.Equal(t, want, launchRanksOf(c.groups[healthy[0]]))
	assert.Equal(t, stuck, log.evicted("did not call Recover"))
}

// Only rank 0 has a limit, on a receive in a subgroup that numbers the ranks in reverse.
func TestRecoverExcludesNamedRankEarly(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 4, cfg)
		reversed := c.subgroup("reversed", 3, 2, 1, 0)

		start := time.Now()
		c.requireOn(func(rank int) error {
			if rank == 0 {
				return c.recover(0, withinStallLimit(t, reversed[0], receiveFrom(0)))
			}

			err := c.barrier(rank)
			assertBlames(t, err, 3, "the other ranks learn the cause")
			return c.recover(rank, err)
		}, 0, 1, 2)

		assertTook(t, start, stallLimit)
		assert.Equal(t, []int{0, 1, 2}, launchRanksOf(c.groups[0]))
	})
}

// The deadline of rank 0 has expired before its call, so its error names no straggler and is no ErrTimeout.
func TestRecoverAfterExpiredDeadline(t *testing.T) {
	calls := map[string]rankFunc{"barrier": runBarrier, "recv": receiveFrom(2), "agree": agreeOnNothing}
	for name, call := range sorted(calls) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				expired, cancel := context.WithTimeout(t.Context(), 0)
				defer cancel()

				c.requireOn(func(rank int) error {
					if rank == 0 {
						return c.recover(0, call(expired, c.groups[0]))
					}
					return c.recover(1, receiveFrom(2)(t.Context(), c.groups[1]))
				}, 0, 1)
				assert.Equal(t, []int{0, 1}, launchRanksOf(c.groups[0]))
			})
		})
	}
}

// Rank 5 crashes while ranks 1 to 4 are in a long evaluation.
func TestRecoverWaitsForBusyRanks(t *testing.T) {
	const slack = 15 * time.Second // exceeds the time in which rank 0 notices the crash
	for name, test := range map[string]struct {
		opTimeout, evaluation time.Duration
		stay                  bool
	}{
		"no limit":                {evaluation: 30 * time.Minute, stay: true},
		"within the join timeout": {opTimeout: time.Minute, evaluation: defaultJoinTimeout - time.Second, stay: true},
		"beyond the join timeout": {opTimeout: time.Minute, evaluation: defaultJoinTimeout + slack},
		"within OpTimeout":        {opTimeout: 10 * time.Minute, evaluation: 10*time.Minute - time.Second, stay: true},
		"beyond OpTimeout":        {opTimeout: 10 * time.Minute, evaluation: 10*time.Minute + slack},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				var log warningLog
				cfg.Logger = log.logger()
				cfg.OpTimeout = test.opTimeout
				c := newCluster(t, 6, cfg)

				c.crash(5)
				errs := c.on(func(rank int) error {
					if rank > 0 {
						<-time.After(test.evaluation)
					}
					return c.recoverFromBarrier(rank)
				}, 0, 1, 2, 3, 4)

				require.NoError(t, errs[0])
				if !test.stay {
					assert.Equal(t, []int{0}, launchRanksOf(c.groups[0]))
					return
				}
				requireNoErrors(t, errs)
				assert.Equal(t, 5, c.groups[0].Size())
				assert.Empty(t, log.matching("excluding"))
				assert.Equal(t, test.evaluation > defaultJoinTimeout, len(log.matching("still waiting for ranks 1-4")) > 0)
			})
		})
	}
}

// Ranks 3 and 4 are stuck. The timeout of rank 0 names rank 4, while ranks 1 and 2 are in calls without a limit that
// the exclusion of rank 4 does not end.
func TestRecoverInterruptsHealthyRanks(t *testing.T) {
	// In the subgroup "trio", rank 0 is the launch rank 3.
	waits := map[string]rankFunc{
		"barrier":    runBarrier,
		"recv":       receiveFrom(0),
		"idle recv":  idly(receiveFrom(0)),
		"any source": receiveFrom(allreduce.AnySource),
		"send":       sendLongTo(0),
		"polling":    pollFor(0, 7*time.Millisecond),
		"agree":      agreeOnNothing,
		"steady work": func(ctx context.Context, g *allreduce.Group) (err error) {
			for partner := 3 - g.Rank(); err == nil; <-time.After(time.Second) {
				err = g.Do(ctx, exchangeRequest([]int32{0}, []int32{1}, partner))
			}
			return err
		},
	}

	for name, wait := range sorted(waits) {
		for _, joinTimeout := range []time.Duration{defaultJoinTimeout, time.Second} {
			if name == "steady work" && joinTimeout == time.Second { // its pauses are as long as that timeout
				continue
			}

			t.Run(fmt.Sprint(name, "/", joinTimeout), func(t *testing.T) {
				inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
					cfg.JoinTimeout = joinTimeout
					c := newCluster(t, 5, cfg)
					trio := c.subgroup("trio", 3, 1, 2)

					c.requireOn(func(rank int) error {
						if rank == 0 {
							return c.recover(0, withinStallLimit(t, c.groups[0], receiveFrom(4)))
						}
						return c.recover(rank, wait(t.Context(), trio[rank]))
					}, 0, 1, 2)
					assert.Equal(t, []int{0, 1, 2}, launchRanksOf(c.groups[0]))
				})
			})
		}
	}
}

// Rank 1 calls Agree just before the join timeout of rank 0, and so is waiting for the stuck rank 2 as well.
func TestRecoverKeepsRankThatIsInAgree(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.OpTimeout = opTimeout
		c := newCluster(t, 4, cfg)
		c.crash(3)

		c.requireOn(func(rank int) error {
			cause := c.barrier(rank)
			if rank == 1 {
				<-time.After(defaultJoinTimeout - time.Second)
				assert.NoError(t, agreeOnNothing(t.Context(), c.groups[1]))
			}
			return c.recover(rank, cause)
		}, 0, 1)
		assert.Equal(t, []int{0, 1}, launchRanksOf(c.groups[0]))
	})
}

// Ranks 2 and 3 are stuck. Rank 0 recovers the world at once, while rank 1 first recovers its subgroup.
func TestRecoverKeepsRankThatRecoversSubgroup(t *testing.T) {
	for name, lag := range map[string]time.Duration{"before the announcement": 100 * time.Millisecond, "after it": time.Minute} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 4, cfg)
				trio := c.subgroup("trio", 1, 2, 3)

				c.requireOn(func(rank int) error {
					if rank == 0 {
						return c.recover(0, allreduce.ErrTimeout)
					}

					<-time.After(lag)
					alone, err := trio[1].Recover(t.Context(), allreduce.ErrTimeout)
					if err != nil {
						return err
					}
					defer alone.Close()

					// The rank keeps working in its subgroup, and learns of the other recovery only from that.
					for ; err == nil; <-time.After(time.Second) {
						err = alone.Barrier(t.Context())
					}
					return c.recover(1, err)
				}, 0, 1)
				assert.Equal(t, []int{0, 1}, launchRanksOf(c.groups[0]))
			})
		})
	}
}

// Rank 2 crashes while rank 1 is in a long evaluation. The causes of rank 0 match a timeout or a deadline, but none is a
// limit that the program has set for a call.
func TestRecoverKeepsBusyRankAfterUnrelatedTimeout(t *testing.T) {
	requestTimeout := fmt.Errorf("fetch a batch: %w", context.DeadlineExceeded)
	causes := map[string]rankFunc{
		"agree in an aborted group": agreeOnNothing,
		"joined": func(ctx context.Context, g *allreduce.Group) error {
			return errors.Join(requestTimeout, g.Barrier(ctx))
		},
		"canceled receive": func(ctx context.Context, g *allreduce.Group) error {
			ctx, cancel := context.WithCancelCause(ctx)
			cancel(requestTimeout)
			return errors.Join(allreduce.ErrAborted, receiveFrom(1)(ctx, g))
		},
		"canceled barrier": func(ctx context.Context, g *allreduce.Group) error {
			ctx, cancel := context.WithCancelCause(ctx)
			cancel(requestTimeout)
			return g.Barrier(ctx)
		},
	}

	for name, fail := range sorted(causes) {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				c := newCluster(t, 3, cfg)
				c.crash(2)

				c.requireOn(func(rank int) error {
					if rank == 0 {
						return c.recover(0, fail(t.Context(), c.groups[0]))
					}
					<-time.After(5 * defaultJoinTimeout)
					return c.recoverFromBarrier(1)
				}, 0, 1)
			})
		})
	}
}

// Ranks 3 and 4 are stuck. The first rank that logs a warning about them hangs in its logger.
func TestRecoverExcludesRankThatHangsInItsLogger(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		var hasHung atomic.Bool
		recovered := make(chan struct{})
		hangOnce := writerFunc(func() {
			if !hasHung.Swap(true) {
				<-recovered
			}
		})
		cfg.OpTimeout = stallLimit
		c := newCluster(t, 0, cfg)
		c.cfg.WorldSize = 5

		// The ranks of one handler share its mutex, so each needs its own.
		var joining sync.WaitGroup
		for rank := range 5 {
			c.cfg.Logger = slog.New(slog.NewTextHandler(hangOnce, &slog.HandlerOptions{Level: slog.LevelWarn}))
			joining.Go(func() { assert.NoError(t, c.join(rank)) })
			synctest.Wait()
		}
		joining.Wait()

		var survivors atomic.Int32
		c.on(func(rank int) error {
			if err := c.recoverFromBarrier(rank); err == nil && survivors.Add(1) == 2 {
				close(recovered)
			}
			return nil
		}, 0, 1, 2)
		assert.EqualValues(t, 2, survivors.Load())
	})
}

func TestRecoverLeavesUnusedSubgroupAlone(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.OpTimeout = stallLimit
		c := newCluster(t, 4, cfg)
		pair := c.subgroup("pair", 0, 1)

		c.requireOn(c.recoverFromBarrier, 0, 1)
		c.requireOn(func(rank int) error { return pair[rank].Barrier(t.Context()) }, 0, 1)
	})
}

// An absentStore is a client that cannot reach its store until the given time.
type absentStore struct {
	*rdzv.MemoryClient
	until atomic.Pointer[time.Time]
}

func (s *absentStore) disconnectFor(d time.Duration) {
	s.until.Store(new(time.Now().Add(d)))
	s.Pause()
	time.AfterFunc(d, s.Resume)
}

func (s *absentStore) Connected() bool {
	until := s.until.Load()
	return until == nil || time.Now().After(*until)
}

// Both ranks call Recover during an outage of the store. Rank 0 reaches the store again just before its join timeout,
// and rank 1 just after it.
func TestRecoverKeepsRankAfterOutageOfStore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.Logger = discard
		cfg.WorldSize = 2
		cfg.PeerTimeout = 3 * time.Minute // so that the leases outlast the outage
		configs := sameConfigs(2, cfg)
		var stores [2]absentStore
		for rank, client := range attachStore(configs) {
			stores[rank].MemoryClient = client
			configs[rank].Store = &stores[rank]
		}
		groups := joinGroups(t, configs)

		stores[0].disconnectFor(defaultJoinTimeout - time.Second)
		stores[1].disconnectFor(defaultJoinTimeout + time.Second/2)
		requireNoErrors(t, concurrently(2, func(rank int) error {
			<-time.After(time.Duration(rank) * time.Second)
			next, err := groups[rank].Recover(t.Context(), allreduce.ErrTimeout)
			if err != nil {
				return err
			}

			assert.Equal(t, 2, next.Size())
			return next.Close()
		}))
	})
}

// A stallingNetwork is a virtual network on which some ranks block, and ignore their context meanwhile.
type stallingNetwork struct {
	transport.Driver
	ctx context.Context // ends all stalls

	// stall returns how long a rank of a group of the given size blocks in the method Open or Dial. It is nil while the
	// first group forms.
	stall atomic.Pointer[func(method string, rank, size int) time.Duration]
}

const forever = 24 * time.Hour

func newStallingNetwork(t *testing.T) *stallingNetwork {
	return &stallingNetwork{Driver: virtualNetwork(), ctx: t.Context()}
}

func (n *stallingNetwork) block(method string, id transport.Identity) {
	if stall := n.stall.Load(); stall != nil {
		sleep.For(n.ctx, (*stall)(method, id.Rank, id.WorldSize))
	}
}

func (n *stallingNetwork) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	n.block("Open", id)
	tr, err := n.Driver.Open(ctx, id)
	dial := func(int, int) error {
		n.block("Dial", id)
		return nil
	}
	return faultyTransport{Transport: tr, hooks: faultyDriver{dial: dial}}, err
}

// hang makes the given rank block forever in method, in the groups that have one of the given sizes.
func (n *stallingNetwork) hang(method string, rank int, sizes ...int) {
	n.stall.Store(new(func(m string, r, size int) time.Duration {
		if m == method && r == rank && slices.Contains(sizes, size) {
			return forever
		}
		return 0
	}))
}

// callAndHang makes rank call f, which must not return before the end of the test.
func (c *cluster) callAndHang(rank int, f func(rank int) error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		assert.Error(c.t, f(rank))
	}()
	c.t.Cleanup(func() { <-done })
}

// Rank 5 crashes. Rank 0 hangs while the next group connects, and rank 1 does so in the group after that.
func TestRecoverExcludesRanksThatHangInsideIt(t *testing.T) {
	for _, method := range []string{"Open", "Dial"} {
		t.Run(method, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, _ allreduce.Config) {
				network := newStallingNetwork(t)
				cfg := using(network)
				cfg.OpTimeout = opTimeout
				c := newCluster(t, 6, cfg)

				network.hang(method, 0, 5, 4)
				c.crash(5)
				c.callAndHang(0, c.recoverFromBarrier)
				c.callAndHang(1, c.recoverFromBarrier)

				start := time.Now()
				c.requireOn(c.recoverFromBarrier, 2, 3, 4)
				assert.Equal(t, []int{2, 3, 4}, launchRanksOf(c.groups[2]))
				assertTook(t, start, 4*defaultJoinTimeout)
			})
		})
	}
}

// Rank 2 crashes, and the driver of rank 1 then takes longer to open than the join timeout allows.
func TestRecoverWithSlowDriver(t *testing.T) {
	for slowOpens, want := range map[int32]error{1: nil, 1000: allreduce.ErrTimeout} {
		t.Run(fmt.Sprint(slowOpens), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, _ allreduce.Config) {
				network := newStallingNetwork(t)
				c := newCluster(t, 3, using(network))

				var opens atomic.Int32
				network.stall.Store(new(func(method string, rank, _ int) time.Duration {
					if method == "Open" && rank == 1 && opens.Add(1) <= slowOpens {
						return defaultJoinTimeout + time.Minute
					}
					return 0
				}))

				c.crash(2)
				for _, err := range c.on(c.recoverFromBarrier, 0, 1) {
					assert.ErrorIs(t, err, want)
				}
			})
		})
	}
}

// Rank 4 crashes, and rank 0 hangs while the next group connects. Its peers are then blocked too.
func TestShrinkNamesRankThatHangsInsideIt(t *testing.T) {
	for _, method := range []string{"Open", "Dial"} {
		t.Run(method, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, _ allreduce.Config) {
				network := newStallingNetwork(t)
				c := newCluster(t, 5, using(network))

				network.hang(method, 0, 4)
				c.crash(4)
				c.callAndHang(0, c.shrink)

				for range 2 { // the first call times out while it connects, and the second while it votes
					requireBlame(t, 0, allreduce.ErrTimeout, c.on(c.shrink, 1, 2, 3)...)
				}
				c.requireOn(func(rank int) error { return c.shrinkExcluding(rank, 0) }, 1, 2, 3)
				assert.Equal(t, []int{1, 2, 3}, launchRanksOf(c.groups[1]))
			})
		})
	}
}

// Rank 3 crashes, and rank 0 is so slow to connect that Shrink fails on all ranks. Rank 0 then hangs in the program.
func TestShrinkNamesRankThatHangsBetweenTwoCalls(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ allreduce.Config) {
		network := newStallingNetwork(t)
		c := newCluster(t, 4, using(network))
		network.stall.Store(new(func(method string, rank, _ int) time.Duration {
			if method == "Open" && rank == 0 {
				// Open must not return at the very moment of the timeout, or Shrink could still succeed.
				return defaultJoinTimeout + time.Second
			}
			return 0
		}))

		c.crash(3)
		for _, err := range c.on(c.shrink, 0, 1, 2) {
			require.ErrorIs(t, err, allreduce.ErrTimeout)
		}
		requireBlame(t, 0, allreduce.ErrTimeout, c.on(c.shrink, 1, 2)...)
	})
}

// Rank 1 calls Shrink so late that the join timeout of rank 0 expires while the driver of rank 1 is opening.
func TestShrinkDoesNotNameRankThatHasJustBegunToConnect(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ allreduce.Config) {
		network := newStallingNetwork(t)
		c := newCluster(t, 2, using(network))
		network.stall.Store(new(func(method string, rank, _ int) time.Duration {
			if method == "Open" && rank == 1 {
				return 10 * time.Second
			}
			return 0
		}))

		c.requireOn(func(rank int) error {
			if rank == 1 {
				<-time.After(defaultJoinTimeout - time.Second)
			} else {
				err := c.shrink(0)
				assert.ErrorIs(t, err, allreduce.ErrTimeout)
				assertBlames(t, err, -1)
			}
			return c.shrink(rank)
		}, 0, 1)
	})
}

func TestRecoverReturnsIncurableErrorsUnchanged(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 2, cfg)
		requireUnchanged := func(cause error) {
			t.Helper()
			require.Error(t, cause)
			next, err := c.groups[0].Recover(t.Context(), cause)
			assert.Nil(t, next)
			require.Equal(t, cause, err)
		}

		requireUnchanged(io.EOF)
		requireUnchanged(fmt.Errorf("load a batch: %w", context.DeadlineExceeded))
		requireUnchanged(receiveFrom(7)(t.Context(), c.groups[0]))
		requireUnchanged(receiveFrom(1)(alreadyCanceled(t.Context()), c.groups[0]))
		for _, kind := range []error{
			allreduce.ErrConfigMismatch, allreduce.ErrInvalid, allreduce.ErrNotSupported, allreduce.ErrTooFewRanks, allreduce.ErrStoreLost,
		} {
			requireUnchanged(&allreduce.RankError{Rank: 1, Err: kind})
		}
		assert.ErrorIs(t, c.recover(0, nil), allreduce.ErrInvalid)
		c.requireOn(c.barrier, 0, 1) // the group is still usable

		mismatches := c.on(func(rank int) error { return checkSum(t.Context(), c.groups[rank], make([]int, 1+rank), 1) }, 0, 1)
		require.ErrorIs(t, mismatches[0], allreduce.ErrMismatch)
		requireUnchanged(mismatches[0])
	})
}

func TestRecoverOnEvictedRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.OpTimeout = stallLimit
		c := newCluster(t, 3, cfg)
		c.requireOn(c.recoverFromBarrier, 0, 1)

		assert.ErrorIs(t, c.recoverFromBarrier(2), allreduce.ErrEvicted)
		cause := &allreduce.RankError{Rank: 2, Err: allreduce.ErrEvicted}
		assert.Equal(t, error(cause), c.recover(2, cause))
	})
}

// Ranks 2 and 3 are stuck. The wait for replacements begins once they are excluded.
func TestRecoverBelowMinSize(t *testing.T) {
	for _, replaced := range []bool{false, true} {
		t.Run(fmt.Sprint("replaced=", replaced), func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				cfg.OpTimeout = stallLimit
				cfg.MinSize = 3
				c := newCluster(t, 4, cfg)

				start := time.Now()
				if !replaced {
					for _, err := range c.on(c.recoverFromBarrier, 0, 1) {
						assert.ErrorIs(t, err, allreduce.ErrTooFewRanks)
					}
					assertTook(t, start, stallLimit+2*defaultJoinTimeout)
					return
				}

				c.requireOn(func(rank int) error {
					if rank < 2 {
						return c.recoverFromBarrier(rank)
					}
					<-time.After(2*defaultJoinTimeout - time.Second)
					return c.enterAsSpare(rank, c.joinInBackground(rank))
				}, 0, 1, 5)
				assert.Equal(t, []int{0, 1, 5}, launchRanksOf(c.groups[0]))
			})
		})
	}
}

// There is no limit, so only the context ends the wait for rank 1.
func TestRecoverHonorsItsContext(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		c.crash(2)
		cause := c.barrier(0)

		const wait = 5 * time.Minute
		start := time.Now()
		limited, cancel := context.WithTimeout(t.Context(), wait)
		defer cancel()
		_, err := c.groups[0].Recover(limited, cause)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorIs(t, err, cause)
		assert.ErrorContains(t, err, "Recover was not called by rank 1")
		assertTook(t, start, wait)

		canceled, cancel := context.WithCancel(t.Context())
		time.AfterFunc(wait, cancel)
		_, err = c.groups[0].Recover(canceled, cause)
		assert.ErrorIs(t, err, context.Canceled)

		c.requireOn(c.recoverFromBarrier, 0, 1)
		assert.Equal(t, 2, c.groups[0].Size())
	})
}

func TestRecoverOnEachTransport(t *testing.T) {
	onEachTransport(t, func(t *testing.T, cfg allreduce.Config) {
		c := newCluster(t, 3, cfg)
		c.crash(1)
		c.requireOn(c.recoverFromBarrier, 0, 2)
		assert.Equal(t, []int{0, 2}, launchRanksOf(c.groups[0]))
	})
}

// Rank 3 crashes, and a spare takes its place. Rank 0 then hangs while that group connects.
func TestSpareOutlastsRankThatHangsInsideRecover(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ allreduce.Config) {
		network := newStallingNetwork(t)
		cfg := using(network)
		cfg.OpTimeout = opTimeout
		cfg.MinSize = 3
		c, pending := newClusterWithSpares(t, 4, 1, cfg)
		<-time.After(time.Second) // for the spare to get ready

		network.hang("Open", 0, 4)
		c.crash(3)
		c.callAndHang(0, c.recoverFromBarrier)

		c.requireOn(func(rank int) error {
			if rank == 4 {
				return c.enterAsSpare(4, pending[4])
			}
			return c.recoverFromBarrier(rank)
		}, 1, 2, 4)
		assert.Equal(t, []int{1, 2, 4}, launchRanksOf(c.groups[1]))
	})
}
