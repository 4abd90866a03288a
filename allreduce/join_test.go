package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// TestJoinFailureReachesAll checks that all ranks report one rank's failure without waiting for the
// timeout.
func TestJoinFailureReachesAll(t *testing.T) {
	leak.Check(t)
	c := allreduce.Config{Drivers: []transport.Driver{noRouteDriver{tcp.New(tcp.Config{Listen: "127.0.0.1"}), 1}},
		JoinTimeout: time.Hour}
	for rank, err := range joinAll(t, c, c, c, c, c) {
		if err == nil || !strings.Contains(err.Error(), "no route to host") || !strings.Contains(err.Error(), "rank 1 (") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

func TestJoinNamesMissingRanks(t *testing.T) {
	leak.Check(t)
	store := rendezvous.NewMemory()
	cfg := allreduce.Config{Rank: 1, WorldSize: 4, Store: store.Client(), JoinTimeout: 50 * time.Millisecond, Logger: discard}
	_, err := allreduce.Join(t.Context(), cfg)
	require.ErrorContains(t, err, "1 of 4 joined; missing 0, 2, 3")
}

// TestJoinFailures checks that when a rank fails after the rendezvous, the others promptly return
// an error that identifies it, even if a fallback transport exists.
func TestJoinFailures(t *testing.T) {
	leak.Check(t)
	for name, c := range map[string]struct {
		drivers     func(crash, cancel func(), resume <-chan struct{}) []transport.Driver
		joinTimeout time.Duration
		want        string
	}{
		"crash": {func(crash, _ func(), _ <-chan struct{}) []transport.Driver {
			return withFaults(faultyDriver{dial: func(rank, _ int) error {
				if rank == 1 {
					crash()
					return errors.New("dead")
				}
				return nil
			}})
		}, time.Hour, "its process exited"},
		"canceled": {func(_, cancel func(), _ <-chan struct{}) []transport.Driver {
			return withFaults(faultyDriver{drop: func(rank, _ int) bool {
				if rank == 1 {
					cancel()
				}
				return true
			}})
		}, time.Hour, "context canceled"},
		"out of memory": {func(_, _ func(), _ <-chan struct{}) []transport.Driver {
			return withFaults(faultyDriver{register: func(rank int) error {
				if rank == 1 {
					return errors.New("out of lockable memory")
				}
				return nil
			}})[:1]
		}, time.Hour, "out of lockable memory"},
		"stall": {func(_, _ func(), resume <-chan struct{}) []transport.Driver {
			return withFaults(faultyDriver{accept: func(rank int) {
				if rank == 1 {
					<-resume
				}
			}})[:1]
		}, 500 * time.Millisecond, "timed out after 500ms: no response from rank 1"},
	} {
		t.Run(name, func(t *testing.T) {
			store := rendezvous.NewMemory()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			client, resume := store.Client(), make(chan struct{})
			ds := c.drivers(client.Crash, cancel, resume)
			var others, all sync.WaitGroup
			others.Add(2)
			for rank := range 3 {
				all.Go(func() {
					rankClient, rankCtx := store.Client(), t.Context()
					if rank == 1 {
						rankClient, rankCtx = client, ctx
					} else {
						defer others.Done()
					}
					defer rankClient.Close()
					cfg := allreduce.Config{Rank: rank, WorldSize: 3, Store: rankClient, Logger: discard, Drivers: ds, JoinTimeout: c.joinTimeout}
					g, err := allreduce.Join(rankCtx, cfg)
					if err == nil { // the failure may be detected only after Join
						err = g.Barrier(rankCtx)
						g.Close()
					}
					var e *allreduce.RankError
					if rank != 1 && (!errors.As(err, &e) || e.Rank != 1 || !strings.Contains(err.Error(), c.want)) {
						t.Errorf("rank %d: %v", rank, err)
					}
				})
			}
			others.Wait()
			close(resume)
			all.Wait()
		})
	}
}

// TestStoreOutlivesJoin checks that the rank that hosts the store keeps it available until all
// other ranks know the outcome of Join.
func TestStoreOutlivesJoin(t *testing.T) {
	leak.Check(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l.Close()
	unreachable := using(noRouteDriver{drivers()["tcp"](), 0})
	for _, store := range []string{"file://" + t.TempDir() + "/store", "tcp://" + l.Addr().String()} {
		t.Setenv("RINGO_STORE", store)
		for round := range iterations(4, 10) {
			c, want := using(drivers()["shm"]()), "<nil>"
			if round == 0 {
				c, want = unreachable, "no route to host"
			}
			c.WorldSize, c.Name, c.Logger = 4, fmt.Sprint("round", round), discard
			var all sync.WaitGroup
			for rank := range c.WorldSize {
				c := c
				c.Rank = rank
				all.Go(func() {
					g, err := allreduce.Join(t.Context(), c)
					if err == nil {
						err = g.Close()
					}
					assert.Contains(t, fmt.Sprint(err), want, "%s, rank %d", store, rank)
				})
			}
			all.Wait()
		}
	}
}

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

// checkJoinStraggler checks that Join times out on all other ranks with an error that identifies
// the straggler. It then closes resume, which the straggler's driver waits for.
func checkJoinStraggler(t *testing.T, ranks, straggler int, timeout time.Duration,
	drivers func(rank int) []transport.Driver, resume chan struct{}) {
	t.Helper()
	store := rendezvous.NewMemory()
	var others, all sync.WaitGroup
	others.Add(ranks - 1)
	for rank := range ranks {
		all.Go(func() {
			client := store.Client()
			defer client.Close()
			if rank != straggler {
				defer others.Done()
			}
			_, err := allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: ranks, Store: client, Logger: discard,
				Drivers: drivers(rank), JoinTimeout: timeout})
			var e *allreduce.RankError
			if rank != straggler && (!errors.As(err, &e) || e.Rank != straggler ||
				!strings.Contains(err.Error(), "timed out after "+timeout.String())) {
				t.Errorf("rank %d: %v", rank, err)
			}
		})
	}
	others.Wait()
	close(resume)
	all.Wait()
}

// TestJoinStragglerInMap stalls a rank while shared memory is being mapped.
func TestJoinStragglerInMap(t *testing.T) {
	testenv.Long(t) // TestJoinStragglerOnOtherHost stalls at the same point
	leak.Check(t)
	resume := make(chan struct{})
	checkJoinStraggler(t, 3, 1, time.Second, func(rank int) []transport.Driver {
		if rank == 1 {
			return []transport.Driver{stallingDriver{drivers()["shm"](), resume}}
		}
		return []transport.Driver{drivers()["shm"]()}
	}, resume)
}

// TestJoinStragglerOnOtherHost checks ranks that wait for the straggler only indirectly.
func TestJoinStragglerOnOtherHost(t *testing.T) {
	leak.Check(t)
	for range iterations(1, 2) {
		resume := make(chan struct{})
		hosts := []transport.Driver{inproc.NewNetwork(inproc.Config{}), inproc.NewNetwork(inproc.Config{})}
		checkJoinStraggler(t, 4, 3, time.Second/2, func(rank int) []transport.Driver {
			memory := hosts[rank/2]
			if rank == 3 {
				memory = stallingDriver{memory, resume}
			}
			return []transport.Driver{memory, drivers()["tcp"]()}
		}, resume)
	}
}

// TestJoinStragglerInAccept stalls a rank after its first connection. The error must not blame the
// ranks that it blocks.
func TestJoinStragglerInAccept(t *testing.T) {
	leak.Check(t)
	for range iterations(1, 3) {
		resume := make(chan struct{})
		var calls atomic.Int32
		ds := withFaults(faultyDriver{accept: func(rank int) {
			if rank == 2 && calls.Add(1) == 2 {
				<-resume
			}
		}})[:1]
		checkJoinStraggler(t, 3, 2, time.Second/2, func(int) []transport.Driver { return ds }, resume)
	}
}
