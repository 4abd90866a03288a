//nolint:forbidigo // time.Sleep advances virtual time in synctest bubbles
package rendezvous

import (
	"context"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const testTTL = 8 * time.Second

func put(t testing.TB, s Store, key string) {
	t.Helper()
	_, err := s.Txn(t.Context(), nil, Put(key, nil, 0))
	assert.NoError(t, err)
}

// hold creates the key "held" under a new lease.
func hold(t *testing.T, s Store, ttl time.Duration) Lease {
	t.Helper()
	lease, err := s.Grant(t.Context(), ttl)
	require.NoError(t, err)
	_, err = s.Txn(t.Context(), nil, Put("held", nil, lease.ID))
	require.NoError(t, err)
	return lease
}

func held(t *testing.T, s Store) bool {
	t.Helper()
	kv, err := s.Get(t.Context(), "held")
	require.NoError(t, err)
	return kv.Revision != 0
}

// awaitKeys waits until prefix has n keys, none of which may be overwritten.
func awaitKeys(ctx context.Context, s Store, prefix string, n int) error {
	keys := 0
	for u, err := range s.Watch(ctx, prefix) {
		if keys += len(u.Put) - len(u.Deleted); err != nil || keys == n {
			return err
		}
	}
	panic("watch ended without an error")
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, 10*time.Second, time.Millisecond)
}

// network is a server behind an in-memory proxy, which lets tests run in virtual time.
type network struct {
	t      *testing.T
	server *Server
	down   atomic.Bool
	dials  atomic.Int32
	accept atomic.Pointer[pipeListener]
	filter atomic.Pointer[filter]
}

// filter returns the part of b that the proxy forwards and whether it then resets the connection.
// Connections are numbered from 1.
type filter func(conn int32, toServer bool, b []byte) (forward []byte, reset bool)

type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (p *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
func (p *pipeListener) Close() error   { close(p.closed); return nil }

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func newNetwork(t *testing.T) *network {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the proxy drain
	n := &network{t: t}
	n.serve(ServerConfig{})
	return n
}

// serve directs new connections to a new server.
func (n *network) serve(config ServerConfig) {
	n.accept.Store(&pipeListener{make(chan net.Conn), make(chan struct{})})
	s := ServeListener(n.accept.Load(), config)
	n.t.Cleanup(func() { s.Close() })
	n.server = s
}

func (n *network) setFilter(f filter) { n.filter.Store(&f) }

// drop silently discards the traffic that matches.
func (n *network) drop(match func(conn int32, toServer bool) bool) {
	n.setFilter(func(conn int32, toServer bool, b []byte) ([]byte, bool) {
		if match(conn, toServer) {
			b = nil
		}
		return b, false
	})
}

func (n *network) connect(context.Context) (net.Conn, error) {
	if n.down.Load() {
		return nil, syscall.ECONNREFUSED
	}
	client, front := net.Pipe()
	back, server := net.Pipe()
	id := n.dials.Add(1)
	forward := func(from, to net.Conn) {
		defer to.Close()
		defer from.Close()
		for buf, reset := make([]byte, 4096), false; !reset; {
			size, err := from.Read(buf)
			if err != nil {
				return
			}
			b := buf[:size]
			if f := n.filter.Load(); f != nil {
				b, reset = (*f)(id, to == back, b)
			}
			if len(b) > 0 {
				to.Write(b)
			}
		}
	}
	go forward(front, back)
	go forward(back, front)
	n.accept.Load().conns <- server
	return client, nil
}

func (n *network) dial() *client {
	s, err := Dial(n.t.Context(), "192.0.2.1:1", ClientConfig{dial: n.connect})
	require.NoError(n.t, err)
	n.t.Cleanup(func() { s.Close() })
	return s.(*client)
}

// Resets at arbitrary bytes must not end a lease, or lose, repeat or reorder a change.
func TestResets(t *testing.T) {
	random := testenv.Rand(t)
	synctest.Test(t, func(t *testing.T) {
		const writes = 300
		n := newNetwork(t)
		writer, watcher := n.dial(), n.dial()
		var mu sync.Mutex
		n.setFilter(func(_ int32, _ bool, b []byte) ([]byte, bool) {
			mu.Lock()
			defer mu.Unlock()
			if random.IntN(12) == 0 {
				return b[:random.IntN(len(b)+1)], true
			}
			return b, false
		})
		lease := hold(t, writer, time.Minute)
		var all sync.WaitGroup
		write := func() {
			for i := range writes {
				kv, err := writer.Get(t.Context(), "w/a")
				assert.NoError(t, err)
				value := []byte(strconv.Itoa(i))
				_, err = writer.Txn(t.Context(), []Cond{{"w/a", kv.Revision}}, Put("w/a", value, lease.ID), Put("w/b", value, 0))
				assert.NoError(t, err)
				time.Sleep(time.Duration(i%2) * time.Second)
			}
		}
		seen := -1
		for u, err := range watcher.Watch(t.Context(), "w/") {
			require.NoError(t, err)
			if seen < 0 {
				all.Go(write)
			} else {
				require.Len(t, u.Put, 2)
				require.Equal(t, strconv.Itoa(seen), string(u.Put[0].Value))
			}
			if seen++; seen == writes {
				break
			}
		}
		all.Wait()
		assert.False(t, isDone(lease.Expired))
		assert.Equal(t, 1, n.server.Stats().Leases)
		assert.Greater(t, n.dials.Load(), int32(50))
	})
}

// The client replaces a half-open connection in time, even if changes keep arriving on it.
func TestHalfOpen(t *testing.T) {
	for phase := range 24 {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			c, other := n.dial(), n.dial()
			lease := hold(t, c, testTTL)
			go awaitKeys(t.Context(), c, "", -1)
			time.Sleep(time.Duration(phase) * testTTL / 50)
			n.drop(func(conn int32, toServer bool) bool {
				return conn == 1 && []bool{true, toServer, !toServer}[phase%3] || conn == 3 // and the first attempt
			})
			for range 40 {
				put(t, other, "key")
				time.Sleep(testTTL / 20)
			}
			assert.True(t, held(t, c) && !isDone(lease.Expired), "phase %d", phase)
		})
	}
}

func TestIdleConnectionsCarryTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.dial()
		hold(t, n.dial(), time.Hour)
		var active [2]atomic.Bool
		n.drop(func(conn int32, _ bool) bool { active[conn-1].Store(true); return false })
		for range 100 {
			time.Sleep(maxRenewInterval + time.Second)
			require.True(t, active[0].Swap(false) && active[1].Swap(false))
		}
	})
}

// A client that cannot receive must not write, loses its lease, and recovers after the outage.
func TestOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c, observer := n.dial(), n.dial()
		lease := hold(t, c, testTTL)
		start := time.Now()
		time.Sleep(time.Second)
		n.down.Store(true)
		n.drop(func(conn int32, toServer bool) bool { return conn == 1 && !toServer })
		ctx, cancel := context.WithTimeout(t.Context(), testTTL*3/4)
		defer cancel()
		_, err := c.Txn(ctx, nil, Delete("held"))
		for _, want := range []error{ErrUnreachable, syscall.ECONNREFUSED, context.DeadlineExceeded} {
			assert.ErrorIs(t, err, want)
		}
		assert.False(t, c.Connected() || isDone(lease.Expired))
		assert.True(t, held(t, observer))
		<-lease.Expired
		require.NoError(t, awaitKeys(t.Context(), observer, "held", 0))
		assert.LessOrEqual(t, time.Since(start), testTTL*5/4)
		n.down.Store(false)
		hold(t, c, testTTL)
		assert.True(t, c.Connected())
	})
}

func TestDelayedRequestIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c := n.dial()
		hold(t, c, testTTL)
		synctest.Wait()
		n.setFilter(func(conn int32, _ bool, b []byte) ([]byte, bool) {
			if conn == 1 {
				time.Sleep(testTTL)
			}
			return b, false
		})
		_, err := c.Txn(t.Context(), nil, Delete("held"))
		require.NoError(t, err)
		put(t, c, "held")
		time.Sleep(2 * testTTL)
		assert.True(t, held(t, c))
	})
}

func TestNewIncarnation(t *testing.T) {
	for _, config := range []ServerConfig{{}, {AnyJob: true}, {Job: "other"}, {Token: []byte("other-token-for-tests")}} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			c := n.dial()
			lease := hold(t, c, time.Hour)
			n.serve(config)
			n.drop(func(conn int32, _ bool) bool { return conn == 1 })
			_, err := c.Txn(t.Context(), nil, Put("key", nil, 0))
			assert.ErrorIs(t, err, ErrLost)
			assert.ErrorContains(t, err, "another store")
			<-lease.Expired
			assert.Zero(t, n.server.Stats())
		})
	}
}

// A transfer that takes longer than the TTL must end neither the connection nor the lease.
func TestSlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c := n.dial()
		lease := hold(t, c, testTTL)
		n.setFilter(func(_ int32, _ bool, b []byte) ([]byte, bool) {
			time.Sleep(time.Duration(len(b)) * time.Second / (64 << 10))
			return b, false
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := c.Txn(ctx, nil, Put("large", make([]byte, MaxValue), lease.ID))
		require.NoError(t, err)
		_, err = c.Get(ctx, "large")
		require.NoError(t, err)
		assert.True(t, held(t, c))
		assert.EqualValues(t, 1, n.dials.Load())
	})
}

func TestMemoryPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewMemory()
		c := m.Client()
		lease := hold(t, c, testTTL)
		for _, pause := range []time.Duration{testTTL - time.Second, testTTL - time.Second, testTTL + time.Second} {
			c.Pause()
			time.AfterFunc(pause, c.Resume)
			assert.Equal(t, pause < testTTL, held(t, c))
			time.Sleep(time.Hour)
		}
		<-lease.Expired
		m.Close()
		assert.ErrorIs(t, awaitKeys(t.Context(), c, "", 1), ErrLost)
	})
}
