package allreduce_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// TestJoinFailureReachesAll checks that all ranks report one rank's failure without waiting for the
// timeout.
func TestJoinFailureReachesAll(t *testing.T) {
	leak.Check(t)
	c := using(noRouteDriver{Driver: tcpDriver(), rank: 1})
	c.JoinTimeout = time.Hour
	for rank, err := range joinAll(t, sameConfigs(5, c)...) {
		assert.ErrorContains(t, err, "no route to host", "rank %d", rank)
		assert.ErrorContains(t, err, "rank 1 (", "rank %d", rank)
	}
}

func TestJoinNamesMissingRanks(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.Rank = 1
		cfg.WorldSize = 4
		cfg.Store = rdzv.NewMemory().Client()
		cfg.Logger = discard

		start := time.Now()
		_, err := allreduce.Join(t.Context(), cfg)
		require.ErrorContains(t, err, "1 of 4 joined; missing 0, 2, 3")
		assert.Equal(t, defaultJoinTimeout, time.Since(start))
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assert.Empty(t, rendezvousErrors(err))
	})
}

// rendezvousErrors returns the errors of package rendezvous that err matches.
func rendezvousErrors(err error) []error {
	all := []error{rendezvous.ErrUnreachable, rendezvous.ErrDenied, rendezvous.ErrInUse, rendezvous.ErrLost}
	return slices.DeleteFunc(all, func(target error) bool { return !errors.Is(err, target) })
}

func TestJoinWithDuplicateRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.WorldSize = 2
		cfg.Logger = discard
		store := rdzv.NewMemory()

		errs := concurrently(2, func(int) error {
			c := cfg
			c.Store = store.Client()
			_, err := allreduce.Join(t.Context(), c)
			return err
		})
		assert.Equal(t, []error{rendezvous.ErrInUse}, rendezvousErrors(errors.Join(errs...)), "%v", errs)
	})
}

// TestJoinWarnsOfDuplicateRank checks that a duplicate is named even if Join ends before it is certain.
func TestJoinWarnsOfDuplicateRank(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		cfg.WorldSize = 3
		cfg.JoinTimeout = 4 * time.Second
		store := rdzv.NewMemory()

		ranks := []int{0, 1, 1}
		logs := make([]bytes.Buffer, len(ranks))
		concurrently(len(ranks), func(i int) error {
			<-time.After(time.Duration(i) * time.Millisecond) // in virtual time, so the first process coordinates
			c := cfg
			c.Rank = ranks[i]
			c.Store = store.Client()
			c.Logger = slog.New(slog.NewTextHandler(&logs[i], nil))
			_, err := allreduce.Join(t.Context(), c)
			return err
		})
		assert.Contains(t, logs[0].String(), "rank 1 is both")
		assert.Contains(t, logs[2].String(), "rank 1 is both")
	})
}

// A retryListener calls onRetry for each connection but the first.
type retryListener struct {
	net.Listener
	accepted int
	onRetry  func()
}

func (l *retryListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	l.accepted++
	if l.accepted > 1 {
		l.onRetry()
	}
	return conn, err
}

// TestJoinMatchesStoreErrors checks that a program can tell why it cannot use the store that its variables name.
func TestJoinMatchesStoreErrors(t *testing.T) {
	const token = "the-token-of-the-store"
	t.Setenv("RINGO_WORLD_SIZE", "2")

	for _, tt := range []struct {
		name, rank, job, token string
		want                   error
	}{
		{"other token", "1", "a", "another-token-of-16-bytes", rendezvous.ErrDenied},
		{"other job", "1", "b", token, rendezvous.ErrInUse},
		{"second server", "0", "a", token, rendezvous.ErrInUse},
	} {
		t.Run(tt.name, func(t *testing.T) {
			// Join would wait 5 s for the occupant to leave. Once it tries again, it has seen the first answer.
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			l, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			server := rdzv.ServeListener(&retryListener{Listener: l, onRetry: cancel}, rdzv.ServerConfig{Token: []byte(token), Job: "a"})
			defer server.Close()

			t.Setenv("RINGO_STORE", "tcp://"+server.Addr())
			t.Setenv("RINGO_RANK", tt.rank)
			t.Setenv("RINGO_JOB", tt.job)
			t.Setenv("RINGO_TOKEN", tt.token)
			_, err = allreduce.Join(ctx, allreduce.Config{Logger: discard})
			assert.Equal(t, []error{tt.want}, rendezvousErrors(err), "%v", err)
		})
	}

	t.Run("no store", func(t *testing.T) {
		t.Setenv("RINGO_STORE", "tcp://127.0.0.1:1")
		t.Setenv("RINGO_RANK", "1")
		t.Setenv("RINGO_TOKEN", token)
		_, err := allreduce.Join(t.Context(), allreduce.Config{JoinTimeout: time.Millisecond, Logger: discard})
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assert.Equal(t, []error{rendezvous.ErrUnreachable}, rendezvousErrors(err), "%v", err)
	})
}

// A joinVictim is the rank of a job whose Join a test disrupts. It has its own context and store client,
// so that a driver's hook can cancel or crash it.
type joinVictim struct {
	rank   int
	store  *rdzv.Memory // of the job
	client *rdzv.MemoryClient
	ctx    context.Context
	cancel context.CancelFunc
	resume chan struct{} // closed when all other ranks have returned
}

func newJoinVictim(t *testing.T, rank int) *joinVictim {
	v := &joinVictim{rank: rank, store: rdzv.NewMemory(), resume: make(chan struct{})}
	v.client = v.store.Client()
	v.ctx, v.cancel = context.WithCancel(t.Context())
	t.Cleanup(v.cancel)
	return v
}

// checkBlamed joins one rank per configuration, and runs afterJoin on those that get a group. All ranks
// but the victim must fail with an error that blames it and contains want.
func (v *joinVictim) checkBlamed(t *testing.T, configs []allreduce.Config, afterJoin rankFunc, want string) {
	t.Helper()
	var others sync.WaitGroup
	others.Add(len(configs) - 1)
	go func() {
		others.Wait()
		close(v.resume)
	}()

	errs := concurrently(len(configs), func(rank int) error {
		c := configs[rank]
		c.Rank = rank
		c.WorldSize = len(configs)
		c.Logger = discard
		if rank == v.rank {
			c.Store = v.client
			defer c.Store.Close()
			return joinAndRun(v.ctx, c, afterJoin)
		}

		defer others.Done()
		c.Store = v.store.Client()
		defer c.Store.Close()
		return joinAndRun(t.Context(), c, afterJoin)
	})

	for rank, err := range errs {
		if rank != v.rank {
			assertBlames(t, err, v.rank, "rank %d", rank)
			assert.ErrorContains(t, err, want, "rank %d", rank)
		}
	}
}

// crashInDial returns drivers with which the victim's process exits as it opens a connection.
func (v *joinVictim) crashInDial() []transport.Driver {
	return withFaults(faultyDriver{dial: func(rank, _ int) error {
		if rank == v.rank {
			v.client.Crash()
			return errors.New("dead")
		}
		return nil
	}})
}

// cancelInSend returns drivers that lose all test messages, and cancel the victim as it sends one.
func (v *joinVictim) cancelInSend() []transport.Driver {
	return withFaults(faultyDriver{drop: func(rank, _ int) bool {
		if rank == v.rank {
			v.cancel()
		}
		return true
	}})
}

func (v *joinVictim) failInRegister() []transport.Driver {
	return withFaultAndNoFallback(tcpDriver(), faultyDriver{register: func(rank int) error {
		if rank == v.rank {
			return errors.New("out of lockable memory")
		}
		return nil
	}})
}

// stallInAccept returns drivers with which the victim stalls in its nth call of Accept.
func (v *joinVictim) stallInAccept(d transport.Driver, n int32) []transport.Driver {
	var accepts atomic.Int32
	return withFaultAndNoFallback(d, faultyDriver{accept: func(rank int) {
		if rank == v.rank && accepts.Add(1) >= n {
			<-v.resume
		}
	}})
}

// TestJoinFailures checks that when a rank fails after the rendezvous, the others promptly return
// an error that identifies it, even if a fallback transport exists.
func TestJoinFailures(t *testing.T) {
	leak.Check(t)
	cases := map[string]struct {
		drivers func(*joinVictim) []transport.Driver
		want    string
	}{
		"crash":         {(*joinVictim).crashInDial, "peer lost: exited"},
		"canceled":      {(*joinVictim).cancelInSend, "context canceled"},
		"out of memory": {(*joinVictim).failInRegister, "out of lockable memory"},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			victim := newJoinVictim(t, 1)
			configs := sameConfigs(3, allreduce.Config{Drivers: c.drivers(victim), JoinTimeout: time.Hour})
			victim.checkBlamed(t, configs, runBarrier, c.want) // the failure may be detected only after Join
		})
	}
}

// TestStoreOutlivesJoin checks that the rank that hosts the store keeps it available until all
// other ranks know the outcome of Join. Each rank closes its group at once.
func TestStoreOutlivesJoin(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	l, err := net.Listen("tcp", "127.0.0.1:0") // finds a free port
	require.NoError(t, err)
	l.Close()

	// Unlike runRanks, this leaves Config.Store nil, so that the ranks open RINGO_STORE themselves.
	joinAndClose := func(round int, c allreduce.Config) []error {
		const ranks = 4
		return concurrently(ranks, func(rank int) error {
			c := c
			c.Name = fmt.Sprint("round", round)
			c.Rank = rank
			c.WorldSize = ranks
			c.Logger = discard
			return joinAndRun(t.Context(), c, doNothing)
		})
	}

	unreachable := using(noRouteDriver{Driver: tcpDriver(), rank: 0})
	for _, store := range []string{"file://" + t.TempDir() + "/store", "tcp://" + l.Addr().String()} {
		testenv.SetHome(t)
		t.Setenv("RINGO_STORE", store)
		for rank, err := range joinAndClose(0, unreachable) {
			assert.ErrorContains(t, err, "no route to host", "%s, rank %d", store, rank)
		}
		for round := 1; round < iterations(4, 10); round++ {
			for rank, err := range joinAndClose(round, using(shmDriver())) {
				assert.NoError(t, err, "%s, rank %d", store, rank)
			}
		}
	}
}

func doNothing(context.Context, *allreduce.Group) error { return nil }

// stallingDriver is a shared-memory driver whose Map blocks until resume is closed.
type stallingDriver struct {
	transport.Driver
	resume <-chan struct{}
}

func (s stallingDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := s.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return stallingTransport{tr.(sharedTransport), s.resume}, nil
}

type stallingTransport struct {
	sharedTransport
	resume <-chan struct{}
}

func (s stallingTransport) Map(ctx context.Context, members map[int]string, n int) error {
	<-s.resume
	return s.sharedTransport.Map(ctx, members, n)
}

// withJoinTimeout runs a test whose Join times out, in virtual time with the default timeout and on
// realDriver with a short one. The test must expect an error that contains timedOut.
func withJoinTimeout(t *testing.T, realDriver, virtualDriver func() transport.Driver,
	test func(t *testing.T, cfg allreduce.Config, timedOut string),
) {
	t.Run("virtual", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, _ allreduce.Config) { test(t, using(virtualDriver()), "timed out after 2m0s") })
	})

	t.Run("real", func(t *testing.T) {
		testenv.NeedTimed(t) // the healthy ranks must get as far as the straggler within the timeout
		leak.Check(t)
		cfg := using(realDriver())
		cfg.JoinTimeout = time.Second
		test(t, cfg, "timed out after 1s")
	})
}

// TestJoinStragglerInMap stalls a rank while shared memory is being mapped. As in the following tests,
// Join must time out on all other ranks with an error that identifies the straggler.
func TestJoinStragglerInMap(t *testing.T) {
	withJoinTimeout(t, shmDriver, inprocDriver, func(t *testing.T, cfg allreduce.Config, timedOut string) {
		straggler := newJoinVictim(t, 1)
		configs := sameConfigs(3, cfg)
		configs[straggler.rank].Drivers = []transport.Driver{stallingDriver{cfg.Drivers[0], straggler.resume}}

		straggler.checkBlamed(t, configs, doNothing, timedOut)
	})
}

// TestJoinStragglerOnOtherHost checks ranks that wait for the straggler only indirectly.
func TestJoinStragglerOnOtherHost(t *testing.T) {
	withJoinTimeout(t, tcpDriver, virtualNetwork, func(t *testing.T, cfg allreduce.Config, timedOut string) {
		for range iterations(1, 2) {
			straggler := newJoinVictim(t, 3)
			configs := hostConfigs([]int{0, 0, 1, 1}, cfg)
			memory := configs[straggler.rank].Drivers[0]
			configs[straggler.rank].Drivers[0] = stallingDriver{memory, straggler.resume}

			straggler.checkBlamed(t, configs, doNothing, timedOut)
		}
	})
}

// TestJoinStragglerBeforeAccept stalls a rank before its first connection.
func TestJoinStragglerBeforeAccept(t *testing.T) {
	withJoinTimeout(t, tcpDriver, virtualNetwork, func(t *testing.T, cfg allreduce.Config, timedOut string) {
		straggler := newJoinVictim(t, 1)
		cfg.Drivers = straggler.stallInAccept(cfg.Drivers[0], 1)

		straggler.checkBlamed(t, sameConfigs(3, cfg), runBarrier, timedOut+": no response from rank 1")
	})
}

// TestJoinStragglerInAccept stalls a rank after its first connection. The error must not blame the
// ranks that it blocks.
func TestJoinStragglerInAccept(t *testing.T) {
	withJoinTimeout(t, tcpDriver, virtualNetwork, func(t *testing.T, cfg allreduce.Config, timedOut string) {
		for range iterations(1, 3) {
			straggler := newJoinVictim(t, 2)
			c := cfg
			c.Drivers = straggler.stallInAccept(cfg.Drivers[0], 2)

			straggler.checkBlamed(t, sameConfigs(3, c), doNothing, timedOut)
		}
	})
}
