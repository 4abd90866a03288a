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

// flawed is TCP by another name, with faults. Each may be nil.
type flawed struct {
	transport.Driver
	name     string
	dial     func(rank, peer int) error // refuses a connection
	accept   func(rank int)             // delays one
	register func(rank int) error       // refuses memory
	lost     func(rank, bytes int) bool // says which messages never arrive
}

// withFlaws are drivers of which all but the last, plain TCP, have flaws.
func withFlaws(flaws ...flawed) (ds []transport.Driver) {
	for i, f := range flaws {
		f.Driver, f.name = drivers()["tcp"](), fmt.Sprintf("flawed%d", i)
		ds = append(ds, f)
	}
	return append(ds, drivers()["tcp"]())
}

func (f flawed) Name() string { return f.name }

func (f flawed) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := f.Driver.Open(ctx, id)
	return flawedTransport{tr, f, id.Rank}, err
}

type flawedTransport struct {
	transport.Transport
	flawed
	rank int
}

func (t flawedTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	if t.dial != nil {
		if err := t.dial(t.rank, peer.Rank); err != nil {
			return nil, err
		}
	}
	c, err := t.Transport.Dial(ctx, addr, peer)
	return flawedConn{c, t}, err
}

func (t flawedTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return flawedListener{l, t}, err
}

func (t flawedTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if t.register != nil {
		if err := t.register(t.rank); err != nil {
			return nil, err
		}
	}
	return t.Transport.Register(m)
}

type flawedListener struct {
	transport.Listener
	t flawedTransport
}

func (l flawedListener) Accept(ctx context.Context) (transport.Conn, error) {
	if l.t.accept != nil {
		l.t.accept(l.t.rank)
	}
	return l.Listener.Accept(ctx)
}

type flawedConn struct {
	transport.Conn
	t flawedTransport
}

func (c flawedConn) PostSend(r transport.Request) error {
	if c.t.lost != nil && c.t.lost(c.t.rank, r.Len) {
		return nil
	}
	return c.Conn.PostSend(r)
}

// TestAnotherTransport: where the best transport does not join all ranks, each of them takes the
// next that does, and says why.
func TestAnotherTransport(t *testing.T) {
	leak.Check(t)
	const short = 200 * time.Millisecond
	lossy := flawed{lost: func(int, int) bool { return true }}
	walled := flawed{dial: func(rank, peer int) error { // not between neighbours
		if rank == 0 && peer == 2 {
			return errors.New("no route")
		}
		return nil
	}}
	narrow := flawed{lost: func(rank, bytes int) bool { return rank == 1 && bytes > 1500 }}
	for name, c := range map[string]struct {
		drivers []transport.Driver
		silence time.Duration // after which a peer is lost: short where none speaks
		want    string
		why     []string
	}{
		"none is needed":         {withFlaws(flawed{}), time.Minute, "flawed0", nil},
		"nothing arrives":        {withFlaws(lossy), short, "tcp", []string{"flawed0: rank ", "timed out after 300ms: no response from rank"}},
		"nor over the next":      {withFlaws(lossy, lossy), short, "tcp", []string{"flawed0: rank ", "flawed1: rank "}},
		"one pair is apart":      {withFlaws(walled), time.Minute, "tcp", []string{"flawed0: rank 0 ", "connect to rank 2 ", "no route"}},
		"long messages are lost": {withFlaws(narrow), short, "tcp", []string{"no response from rank"}},
	} {
		t.Run(name, func(t *testing.T) {
			noErrors(t, world(t, 4, allreduce.Config{Drivers: c.drivers, PeerTimeout: c.silence}, func(ctx context.Context, g *allreduce.Group) error {
				i := g.Info()
				for _, why := range c.why {
					if !strings.Contains(i.Reason, why) {
						return fmt.Errorf("%q does not say %q", i.Reason, why)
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
		drivers func(die, cancel func(), over <-chan struct{}) []transport.Driver
		within  time.Duration
		want    string
	}{
		"it dies": {func(die, _ func(), _ <-chan struct{}) []transport.Driver {
			return withFlaws(flawed{dial: func(rank, _ int) error {
				if rank == 1 {
					die()
					return errors.New("dead")
				}
				return nil
			}})
		}, time.Hour, "its process ended"},
		"its caller gives up": {func(_, cancel func(), _ <-chan struct{}) []transport.Driver {
			return withFlaws(flawed{lost: func(rank, _ int) bool {
				if rank == 1 {
					cancel()
				}
				return true
			}})
		}, time.Hour, "context canceled"},
		"it has no memory": {func(_, _ func(), _ <-chan struct{}) []transport.Driver {
			return withFlaws(flawed{register: func(rank int) error {
				if rank == 1 {
					return errors.New("out of lockable memory")
				}
				return nil
			}})[:1]
		}, time.Hour, "out of lockable memory"},
		"it stands still": {func(_, _ func(), over <-chan struct{}) []transport.Driver {
			return withFlaws(flawed{accept: func(rank int) {
				if rank == 1 {
					<-over
				}
			}})[:1]
		}, 500 * time.Millisecond, "timed out after 500ms: no response from rank 1"},
	} {
		t.Run(name, func(t *testing.T) {
			meet := rendezvous.NewMemory()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			client, over := meet.Client(), make(chan struct{})
			ds := c.drivers(client.Drop, cancel, over)
			var others, all sync.WaitGroup
			others.Add(2)
			for rank := range 3 {
				all.Go(func() {
					own, until := meet.Client(), t.Context()
					if rank == 1 {
						own, until = client, ctx
					} else {
						defer others.Done()
					}
					defer own.Close()
					g, err := allreduce.Join(until, allreduce.Config{Rank: rank, WorldSize: 3, Store: own, Logger: slog.New(slog.DiscardHandler), Drivers: ds, JoinTimeout: c.within})
					if err == nil { // as if the rank had died later
						err = g.Barrier(until)
						g.Close()
					}
					var e *allreduce.RankError
					if rank != 1 && (!errors.As(err, &e) || e.Rank != 1 || !strings.Contains(err.Error(), c.want)) {
						t.Errorf("rank %d: %v", rank, err)
					}
				})
			}
			others.Wait()
			close(over)
			all.Wait()
		})
	}
}

// TestStoreEndsLast: the rank with which the store ends leaves it to the others until they know
// what they need: why Join failed, or that it did not.
func TestStoreEndsLast(t *testing.T) {
	leak.Check(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	l.Close()
	walls := allreduce.Config{Drivers: []transport.Driver{walled{drivers()["tcp"](), 0}}}
	for _, store := range []string{"file://" + t.TempDir() + "/store", "tcp://" + l.Addr().String()} {
		t.Setenv("RINGO_STORE", store)
		for round := range 10 {
			c, want := allreduce.Config{Drivers: []transport.Driver{drivers()["shm"]()}}, "<nil>"
			if round == 0 {
				c, want = walls, "no route through the wall"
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
