package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// faultyDriver wraps a driver with hooks that inject faults. Any hook may be nil.
type faultyDriver struct {
	transport.Driver
	name     string
	dial     func(rank, peer int) error // fails Dial
	accept   func(rank int)             // delays Accept
	register func(rank int) error       // fails Register
	drop     func(rank, bytes int) bool // reports whether to drop a message on a dialed connection
}

// withFaults returns the faulty drivers on top of TCP, named faulty0, faulty1 and so on, followed
// by plain TCP.
func withFaults(faults ...faultyDriver) (ds []transport.Driver) {
	for i, f := range faults {
		f.Driver, f.name = drivers()["tcp"](), fmt.Sprintf("flawed%d", i)
		ds = append(ds, f)
	}
	return append(ds, drivers()["tcp"]())
}

func (f faultyDriver) Name() string { return f.name }

func (f faultyDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := f.Driver.Open(ctx, id)
	return faultyTransport{tr, f, id.Rank}, err
}

type faultyTransport struct {
	transport.Transport
	faultyDriver
	rank int
}

func (t faultyTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	if t.dial != nil {
		if err := t.dial(t.rank, peer.Rank); err != nil {
			return nil, err
		}
	}
	c, err := t.Transport.Dial(ctx, addr, peer)
	return faultyConn{c, t}, err
}

func (t faultyTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return faultyListener{l, t}, err
}

func (t faultyTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if t.register != nil {
		if err := t.register(t.rank); err != nil {
			return nil, err
		}
	}
	return t.Transport.Register(m)
}

type faultyListener struct {
	transport.Listener
	t faultyTransport
}

func (l faultyListener) Accept(ctx context.Context) (transport.Conn, error) {
	if l.t.accept != nil {
		l.t.accept(l.t.rank)
	}
	return l.Listener.Accept(ctx)
}

type faultyConn struct {
	transport.Conn
	t faultyTransport
}

func (c faultyConn) PostSend(r transport.Request) error {
	if c.t.drop != nil && c.t.drop(c.t.rank, r.Len) {
		return nil
	}
	return c.Conn.PostSend(r)
}

// TestConnectFallback checks that if a transport cannot connect all ranks, they all fall back to
// the next one and report the cause.
func TestConnectFallback(t *testing.T) {
	leak.Check(t)
	const short = 200 * time.Millisecond
	lossy := faultyDriver{drop: func(int, int) bool { return true }}
	unroutable := faultyDriver{dial: func(rank, peer int) error { // ranks 0 and 2 are not ring neighbors
		if rank == 0 && peer == 2 {
			return errors.New("no route")
		}
		return nil
	}}
	smallMTU := faultyDriver{drop: func(rank, bytes int) bool { return rank == 1 && bytes > 1500 }}
	for name, c := range map[string]struct {
		drivers     []transport.Driver
		peerTimeout time.Duration // short if the test waits for it
		want        string
		reason      []string
	}{
		"no fault":             {withFaults(faultyDriver{}), time.Minute, "flawed0", nil},
		"all messages lost":    {withFaults(lossy), short, "tcp", []string{"flawed0: rank ", "timed out after 300ms: no response from rank"}},
		"two fallbacks":        {withFaults(lossy, lossy), short, "tcp", []string{"flawed0: rank ", "flawed1: rank "}},
		"one pair unreachable": {withFaults(unroutable), time.Minute, "tcp", []string{"flawed0: rank 0 ", "connect to rank 2 ", "no route"}},
		"large messages lost":  {withFaults(smallMTU), short, "tcp", []string{"no response from rank"}},
	} {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, runGroup(t, 4, allreduce.Config{Drivers: c.drivers, PeerTimeout: c.peerTimeout}, func(ctx context.Context, g *allreduce.Group) error {
				i := g.Info()
				for _, reason := range c.reason {
					if !strings.Contains(i.Reason, reason) {
						return fmt.Errorf("reason %q does not contain %q", i.Reason, reason)
					}
				}
				if i.Transport != c.want {
					return fmt.Errorf("unexpected transport %s (%s)", i.Transport, i.Reason)
				}
				return allreduce.AllReduce(ctx, g, reducetest.Noise(g.Rank(), 100_000), reduce.Sum)
			}))
		})
	}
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
		}, time.Hour, "its process ended"},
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
			ds := c.drivers(client.Drop, cancel, resume)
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
					g, err := allreduce.Join(rankCtx, allreduce.Config{Rank: rank, WorldSize: 3, Store: rankClient, Logger: slog.New(slog.DiscardHandler), Drivers: ds, JoinTimeout: c.joinTimeout})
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
	unreachable := allreduce.Config{Drivers: []transport.Driver{noRouteDriver{drivers()["tcp"](), 0}}}
	for _, store := range []string{"file://" + t.TempDir() + "/store", "tcp://" + l.Addr().String()} {
		t.Setenv("RINGO_STORE", store)
		for round := range 10 {
			c, want := allreduce.Config{Drivers: []transport.Driver{drivers()["shm"]()}}, "<nil>"
			if round == 0 {
				c, want = unreachable, "no route through the wall"
			}
			c.WorldSize, c.Name, c.Logger = 4, fmt.Sprint("round", round), slog.New(slog.DiscardHandler)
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
