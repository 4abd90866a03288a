package allreduce_test

// These tests try a value just inside and just outside each limit that docs/reference/failures.md and SECURITY.md
// promise. They use the numbers of those documents, and not the constants of the code.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// longestOutage is how long a process may be silent with the default peer timeout of 10 s, and latestDetection
	// is when the others know that it has failed.
	longestOutage   = 8 * time.Second
	latestDetection = 13 * time.Second

	// margin is the distance from other limits. It exceeds the intervals at which they are polled.
	margin = 2 * time.Second
)

// onBothSides runs test in virtual time with each of two delays. It must succeed with the first, and return an error
// that wraps want with the second.
func onBothSides(t *testing.T, inside, outside time.Duration, want error, test delayTest) {
	testenv.Long(t)
	t.Run("inside", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) { assert.NoError(t, test(t, cfg, inside)) })
	})
	t.Run("outside", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) { assert.ErrorIs(t, test(t, cfg, outside), want) })
	})
}

// A delayTest returns the error of a rank that something has kept waiting for delay.
type delayTest func(t *testing.T, cfg allreduce.Config, delay time.Duration) error

// withLateRank makes call on ranks 0 and 1, on the latter after delay. It returns the error of rank 0.
func withLateRank(delay time.Duration, call func(rank int) error) error {
	errs := concurrently(2, func(rank int) error {
		if rank == 1 {
			<-time.After(delay)
		}
		return call(rank)
	})
	return errs[0]
}

func TestJoinTimeoutLimit(t *testing.T) {
	calls := map[string]delayTest{
		"Join": func(t *testing.T, cfg allreduce.Config, delay time.Duration) error {
			c := newCluster(t, 0, cfg)
			c.cfg.WorldSize = 2
			return withLateRank(delay, c.join)
		},
		"Shrink": func(t *testing.T, cfg allreduce.Config, delay time.Duration) error {
			return withLateRank(delay, newCluster(t, 2, cfg).shrink)
		},
	}
	limits := map[string]time.Duration{"": 2 * time.Minute, "30s": 30 * time.Second} // by RINGO_JOIN_TIMEOUT

	for name, call := range calls {
		for setting, limit := range limits {
			t.Run(fmt.Sprint(name, "/", limit), func(t *testing.T) {
				t.Setenv("RINGO_JOIN_TIMEOUT", setting)
				onBothSides(t, limit-margin, limit+margin, allreduce.ErrTimeout, call)
			})
		}
	}
}

func TestOpTimeoutLimit(t *testing.T) {
	calls := map[string]rankFunc{
		"collective": runBarrier,
		"recv": func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				return allreduce.Send(ctx, g, []int{1}, 0)
			}
			return allreduce.Recv(ctx, g, []int{0}, 1)
		},
		"probe": func(ctx context.Context, g *allreduce.Group) error {
			if g.Rank() == 1 {
				return allreduce.Send(ctx, g, []int{1}, 0)
			}
			_, err := g.Probe(ctx, 1, 0)
			return err
		},
		"send": func(ctx context.Context, g *allreduce.Group) error {
			x := make([]byte, allreduce.MaxBufferedSend+1)
			if g.Rank() == 1 {
				return allreduce.Recv(ctx, g, x, 0)
			}
			return allreduce.Send(ctx, g, x, 1)
		},
	}

	for name, call := range calls {
		test := func(t *testing.T, cfg allreduce.Config, delay time.Duration) error {
			c := newCluster(t, 2, cfg)
			return withLateRank(delay, func(rank int) error { return call(t.Context(), c.groups[rank]) })
		}

		t.Run(name, func(t *testing.T) {
			t.Setenv("RINGO_OP_TIMEOUT", opTimeout.String())
			onBothSides(t, opTimeout-margin, opTimeout+margin, allreduce.ErrTimeout, test)
		})
		t.Run(name+" by default", func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
				assert.NoError(t, test(t, cfg, 5*defaultJoinTimeout))
			})
		})
	}
}

// TestOpTimeoutOfMessageRestarts has rank 0 wait for a message from rank 1, while something else happens after half of
// the timeout.
func TestOpTimeoutOfMessageRestarts(t *testing.T) {
	const eventAt, awaitedTag = opTimeout / 2, 1
	message := func(from, to, length int) rankFunc {
		return func(ctx context.Context, g *allreduce.Group) error {
			switch g.Rank() {
			case from:
				return allreduce.Send(ctx, g, make([]byte, length), to)
			case to:
				return allreduce.Recv(ctx, g, make([]byte, length), from)
			}
			return nil
		}
	}
	tests := map[string]struct {
		event     rankFunc
		waitsFrom time.Duration // when rank 0 calls Wait
		limit     time.Duration
	}{
		"collective":                   {event: runBarrier, limit: eventAt + opTimeout},
		"message from the peer":        {event: message(1, 0, 1), limit: eventAt + opTimeout},
		"long message to the peer":     {event: message(0, 1, allreduce.MaxBufferedSend+1), limit: eventAt + opTimeout},
		"buffered message to the peer": {event: message(0, 1, allreduce.MaxBufferedSend), limit: opTimeout},
		"message of another rank":      {event: message(2, 0, 1), limit: opTimeout},
		"late Wait":                    {event: message(2, 0, 1), waitsFrom: 2 * opTimeout, limit: 3 * opTimeout},
	}

	for name, tt := range tests {
		test := func(t *testing.T, cfg allreduce.Config, delay time.Duration) error {
			ctx := t.Context()
			cfg.OpTimeout = opTimeout
			c := newCluster(t, 3, cfg)

			r := allreduce.RecvRequest([]int{0}, 1)
			r.Tag = awaitedTag
			work, err := c.groups[0].Start(ctx, r)
			require.NoError(t, err)
			result := make(chan error)
			time.AfterFunc(tt.waitsFrom, func() { result <- work.Wait(ctx) })

			<-time.After(eventAt)
			c.requireOn(func(rank int) error { return tt.event(ctx, c.groups[rank]) }, 0, 1, 2)
			<-time.After(delay - eventAt)
			_ = allreduce.SendTagged(ctx, c.groups[1], []int{1}, 0, awaitedTag) // fails after the timeout
			return <-result
		}
		t.Run(name, func(t *testing.T) { onBothSides(t, tt.limit-margin, tt.limit+margin, allreduce.ErrTimeout, test) })
	}
}

func TestCloseLimit(t *testing.T) {
	const limit = time.Minute
	closeAfter := func(ctx context.Context, t *testing.T, cfg allreduce.Config, delay time.Duration) error {
		delivered := make(chan struct{})
		cfg.Drivers = []transport.Driver{unflushableDriver{cfg.Drivers[0], delivered}}
		c := newCluster(t, 2, cfg)
		c.requireOn(c.barrier, 0, 1)

		time.AfterFunc(delay, func() { close(delivered) })
		return c.groups[0].CloseContext(ctx)
	}

	t.Run("OpTimeout", func(t *testing.T) {
		onBothSides(t, limit-margin, limit+margin, allreduce.ErrTimeout, func(t *testing.T, cfg allreduce.Config, delay time.Duration) error {
			cfg.OpTimeout = limit
			return closeAfter(t.Context(), t, cfg, delay)
		})
	})
	t.Run("context", func(t *testing.T) {
		onBothSides(t, limit-margin, limit+margin, context.DeadlineExceeded, func(t *testing.T, cfg allreduce.Config, delay time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			return closeAfter(ctx, t, cfg, delay)
		})
	})
	t.Run("by default", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			assert.NoError(t, closeAfter(t.Context(), t, cfg, 5*defaultJoinTimeout))
		})
	})
}

// TestPeerTimeoutLimit freezes rank 1, which then neither renews its lease nor makes its call.
func TestPeerTimeoutLimit(t *testing.T) {
	for setting, scale := range map[string]time.Duration{"": 1, "60s": 6} { // by RINGO_PEER_TIMEOUT
		test := func(t *testing.T, cfg allreduce.Config, delay time.Duration) error {
			c := newCluster(t, 2, cfg)
			c.requireOn(c.barrier, 0, 1)

			c.clients[1].Pause()
			err := withLateRank(delay, func(rank int) error {
				c.clients[rank].Resume()
				return c.barrier(rank)
			})
			if err != nil {
				assertBlames(t, err, 1)
			}
			return err
		}

		t.Run(fmt.Sprint(scale*10*time.Second), func(t *testing.T) {
			t.Setenv("RINGO_PEER_TIMEOUT", setting)
			onBothSides(t, scale*longestOutage, scale*latestDetection, allreduce.ErrPeerLost, test)
		})
	}
}

// TestUnreachableStoreLimit cuts all ranks off from the store as they begin a call that needs it.
func TestUnreachableStoreLimit(t *testing.T) {
	closeResult := func(g *allreduce.Group, err error) error { return errors.Join(err, g.Close()) }
	calls := map[string]rankFunc{
		"Shrink": func(ctx context.Context, g *allreduce.Group) error { return closeResult(g.Shrink(ctx)) },
		"Split":  func(ctx context.Context, g *allreduce.Group) error { return closeResult(g.Split(ctx, 0, 0)) },
		"Sub":    func(ctx context.Context, g *allreduce.Group) error { return closeResult(g.Sub(ctx, []int{1, 0})) },
		"Agree": func(ctx context.Context, g *allreduce.Group) error {
			_, err := g.Agree(ctx, 1)
			return err
		},
	}

	for name, call := range calls {
		t.Run(name+"/embedded", func(t *testing.T) {
			onBothSides(t, longestOutage, latestDetection, allreduce.ErrStoreLost, duringStoreOutage(true, call))
		})
		t.Run(name+"/standalone", func(t *testing.T) {
			onBothSides(t, defaultJoinTimeout-margin, defaultJoinTimeout+margin, allreduce.ErrTimeout, duringStoreOutage(false, call))
		})
	}
}

// A remoteClient notices an outage of its store, as the client of a TCP store does.
type remoteClient struct {
	*rdzv.MemoryClient
	disconnected atomic.Bool
}

func (c *remoteClient) Connected() bool { return !c.disconnected.Load() }

func (c *remoteClient) disconnectFor(outage time.Duration) {
	c.disconnected.Store(true)
	c.Pause()
	time.AfterFunc(outage, func() {
		c.disconnected.Store(false)
		c.Resume()
	})
}

// duringStoreOutage returns a test in which two ranks make call while they cannot reach the store.
func duringStoreOutage(embedded bool, call rankFunc) delayTest {
	return func(t *testing.T, cfg allreduce.Config, outage time.Duration) error {
		store := rdzv.NewMemory()
		configs := sameConfigs(2, cfg)
		var clients [2]remoteClient
		for rank := range clients {
			clients[rank].MemoryClient = store.Client()
			configs[rank].Store = &rdzv.Handle{Store: &clients[rank], Embedded: embedded}
		}
		groups := joinGroups(t, configs)

		for rank := range clients {
			clients[rank].disconnectFor(outage)
		}
		errs := concurrently(2, func(rank int) error { return call(t.Context(), groups[rank]) })
		return errors.Join(errs...)
	}
}

func TestTokenLengthLimit(t *testing.T) {
	sources := map[string]func(t *testing.T, c *allreduce.Config, token string){
		"Config.Token": func(_ *testing.T, c *allreduce.Config, token string) { c.Token = []byte(token) },
		"RINGO_TOKEN":  func(t *testing.T, _ *allreduce.Config, token string) { t.Setenv("RINGO_TOKEN", token) },
		"RINGO_TOKEN_FILE": func(t *testing.T, _ *allreduce.Config, token string) {
			file := filepath.Join(t.TempDir(), "token")
			require.NoError(t, os.WriteFile(file, []byte(token), 0o600))
			t.Setenv("RINGO_TOKEN_FILE", file)
		},
	}

	for name, set := range sources {
		t.Run(name, func(t *testing.T) {
			join := func(token string) error {
				c := using(virtualNetwork())
				set(t, &c, token)
				return errors.Join(joinAll(t, c, c)...)
			}

			for _, space := range []string{"", " \n"} {
				assert.NoError(t, join(space+strings.Repeat("x", 16)+space))
				assert.ErrorContains(t, join(space+strings.Repeat("x", 15)+space), "it has 15 bytes, want at least 16")
			}
		})
	}
}
