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

// faultyDriver is TCP by another name, with faults. Each may be nil.
type faultyDriver struct {
	transport.Driver
	name     string
	dial     func(rank, peer int) error // refuses a connection
	accept   func(rank int)             // delays one
	register func(rank int) error       // refuses memory
	drop     func(rank, bytes int) bool // says which messages never arrive
}

// withFaults are drivers of which all but the last, plain TCP, have flaws.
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

// TestConnectFallback: where the best transport does not join all ranks, each of them takes the
// next that does, and says why.
func TestConnectFallback(t *testing.T) {
	leak.Check(t)
	const short = 200 * time.Millisecond
	lossy := faultyDriver{drop: func(int, int) bool { return true }}
	unroutable := faultyDriver{dial: func(rank, peer int) error { // not between neighbours
		if rank == 0 && peer == 2 {
			return errors.New("no route")
		}
		return nil
	}}
	smallMTU := faultyDriver{drop: func(rank, bytes int) bool { return rank == 1 && bytes > 1500 }}
	for name, c := range map[string]struct {
		drivers     []transport.Driver
		peerTimeout time.Duration // after which a peer is lost: short where none speaks
		want        string
		reason      []string
	}{
		"none is needed":         {withFaults(faultyDriver{}), time.Minute, "flawed0", nil},
		"nothing arrives":        {withFaults(lossy), short, "tcp", []string{"flawed0: rank ", "timed out after 300ms: no response from rank"}},
		"nor over the next":      {withFaults(lossy, lossy), short, "tcp", []string{"flawed0: rank ", "flawed1: rank "}},
		"one pair is apart":      {withFaults(unroutable), time.Minute, "tcp", []string{"flawed0: rank 0 ", "connect to rank 2 ", "no route"}},
		"long messages are lost": {withFaults(smallMTU), short, "tcp", []string{"no response from rank"}},
	} {
		t.Run(name, func(t *testing.T) {
			requireNoErrors(t, runGroup(t, 4, allreduce.Config{Drivers: c.drivers, PeerTimeout: c.peerTimeout}, func(ctx context.Context, g *allreduce.Group) error {
				i := g.Info()
				for _, reason := range c.reason {
					if !strings.Contains(i.Reason, reason) {
						return fmt.Errorf("%q does not say %q", i.Reason, reason)
					}
				}
				if i.Transport != c.want {
					return fmt.Errorf("%s, because %s", i.Transport, i.Reason)
				}
				return allreduce.AllReduce(ctx, g, reducetest.Noise(g.Rank(), 100_000), reduce.Sum)
			}))
		})
	}
}

// TestJoinFailures: whatever happens to a rank after it has met the others, all learn of it at
// once, with the same culprit, also when there is another transport.
func TestJoinFailures(t *testing.T) {
	leak.Check(t)
	for name, c := range map[string]struct {
		drivers     func(crash, cancel func(), resume <-chan struct{}) []transport.Driver
		joinTimeout time.Duration
		want        string
	}{
		"it dies": {func(crash, _ func(), _ <-chan struct{}) []transport.Driver {
			return withFaults(faultyDriver{dial: func(rank, _ int) error {
				if rank == 1 {
					crash()
					return errors.New("dead")
				}
				return nil
			}})
		}, time.Hour, "its process ended"},
		"its caller gives up": {func(_, cancel func(), _ <-chan struct{}) []transport.Driver {
			return withFaults(faultyDriver{drop: func(rank, _ int) bool {
				if rank == 1 {
					cancel()
				}
				return true
			}})
		}, time.Hour, "context canceled"},
		"it has no memory": {func(_, _ func(), _ <-chan struct{}) []transport.Driver {
			return withFaults(faultyDriver{register: func(rank int) error {
				if rank == 1 {
					return errors.New("out of lockable memory")
				}
				return nil
			}})[:1]
		}, time.Hour, "out of lockable memory"},
		"it stands still": {func(_, _ func(), resume <-chan struct{}) []transport.Driver {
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
					if err == nil { // as if the rank had died later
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

// TestStoreOutlivesJoin: the rank with which the store ends leaves it to the others until they know
// what they need: why Join failed, or that it did not.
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
