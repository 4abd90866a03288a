//nolint:forbidigo // time.Sleep advances virtual time in synctest bubbles
package rdzv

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

// Resets at arbitrary bytes must not end a lease, or lose, repeat or reorder a change.
func TestResets(t *testing.T) {
	random := testenv.Rand(t)
	synctest.Test(t, func(t *testing.T) {
		const writes = 300
		n := newNetwork(t)
		writer := n.dial()
		watcher := n.dial()

		// Cut one in 12 reads of the proxy short, and reset its connection.
		var randomMu sync.Mutex
		n.setFilter(func(_ int32, _ bool, b []byte) ([]byte, bool) {
			randomMu.Lock()
			defer randomMu.Unlock()
			if random.IntN(12) != 0 {
				return b, false
			}
			kept := random.IntN(len(b) + 1)
			return b[:kept], true
		})
		lease := hold(t, writer, time.Minute)

		// The writer starts after the snapshot, so the watcher must see every value.
		var writing sync.WaitGroup
		started := false
		seen := 0
		for u, err := range watcher.Watch(t.Context(), "w/") {
			require.NoError(t, err)
			if !started {
				started = true
				writing.Go(func() { writeSequence(t, writer, lease.ID, writes) })
				continue
			}

			require.Len(t, u.Put, 2)
			require.Equal(t, strconv.Itoa(seen), string(u.Put[0].Value))
			seen++
			if seen == writes {
				break
			}
		}
		writing.Wait()

		assert.False(t, isDone(lease.Expired))
		assert.Equal(t, 1, n.server.Stats().Leases, "a repeated grant must not add a lease")
		assert.Greater(t, n.dials.Load(), int32(50), "the filter must have caused many resets")
	})
}

// writeSequence writes the values 0 to count-1, each to both w/a and w/b in one transaction.
func writeSequence(t *testing.T, s Store, lease LeaseID, count int) {
	for i := range count {
		// The condition keeps a repeated request from being applied twice.
		kv, err := s.Get(t.Context(), "w/a")
		assert.NoError(t, err)
		unchanged := []Cond{{Key: "w/a", Revision: kv.Revision}}

		value := []byte(strconv.Itoa(i))
		_, err = s.Txn(t.Context(), unchanged, Put("w/a", value, lease), Put("w/b", value, 0))
		assert.NoError(t, err)

		if i%2 == 1 {
			time.Sleep(time.Second) // so that the sequence outlasts the TTL
		}
	}
}

// The client replaces a half-open connection in time, even if changes keep arriving on it.
func TestHalfOpen(t *testing.T) {
	faults := []struct{ dropToServer, dropToClient bool }{
		{dropToServer: true, dropToClient: true},
		{dropToServer: true},
		{dropToClient: true},
	}

	// The phases spread the start of the fault over about two renewal intervals.
	for phase := range 24 {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			c := n.dial()     // connection 1
			other := n.dial() // connection 2
			lease := hold(t, c, testTTL)
			const forever = -1
			go awaitKeys(t.Context(), c, "", forever)

			time.Sleep(time.Duration(phase) * testTTL / 50)
			fault := faults[phase%len(faults)]
			n.drop(func(conn int32, toServer bool) bool {
				switch {
				case conn == 1 && toServer:
					return fault.dropToServer
				case conn == 1:
					return fault.dropToClient
				}
				return conn == 3 // the first attempt to reconnect fails too
			})

			for range 40 { // two TTLs
				put(t, other, "key")
				time.Sleep(testTTL / 20)
			}
			assert.True(t, held(t, c), "phase %d", phase)
			assert.False(t, isDone(lease.Expired), "phase %d", phase)
		})
	}
}

// A firewall must see regular traffic from a client without a lease, and from one with a long lease.
func TestIdleConnectionsCarryTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.dial()
		leaseholder := n.dial()
		hold(t, leaseholder, time.Hour)

		var active [2]atomic.Bool // by connection
		n.setFilter(func(conn int32, _ bool, b []byte) ([]byte, bool) {
			active[conn-1].Store(true)
			return b, false
		})

		for range 100 {
			time.Sleep(maxTick + time.Second)
			for i := range active {
				wasActive := active[i].Swap(false)
				require.True(t, wasActive, "connection %d", i+1)
			}
		}
	})
}

// A client that cannot receive must not write, loses its lease, and recovers after the outage.
func TestOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c := n.dial() // connection 1
		observer := n.dial()
		lease := hold(t, c, testTTL)
		start := time.Now()

		time.Sleep(RenewalInterval(testTTL) / 2) // longer than recentInterval, so that a ping precedes the write
		n.down.Store(true)
		n.drop(func(conn int32, toServer bool) bool { return conn == 1 && !toServer })

		// The write times out after c has given up the connection, but before the lease ends.
		ctx, cancel := context.WithTimeout(t.Context(), testTTL*3/4)
		defer cancel()
		_, err := c.Txn(ctx, nil, Delete("held"))
		assert.ErrorIs(t, err, ErrUnreachable)
		assert.ErrorIs(t, err, syscall.ECONNREFUSED)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.False(t, c.Connected())
		assert.False(t, isDone(lease.Expired))
		assert.True(t, held(t, observer))

		// The last renewal reached the server an eighth of the TTL after the start.
		<-lease.Expired
		require.NoError(t, awaitKeys(t.Context(), observer, "held", 0))
		assert.LessOrEqual(t, time.Since(start), testTTL*9/8)

		n.down.Store(false)
		hold(t, c, testTTL)
		assert.True(t, c.Connected())
	})
}

// A request that is delayed on an abandoned connection must not undo a later one.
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

		// The deletion succeeds on a second connection, while the proxy still holds its first copy.
		_, err := c.Txn(t.Context(), nil, Delete("held"))
		require.NoError(t, err)
		put(t, c, "held")

		time.Sleep(2 * testTTL)
		assert.True(t, held(t, c))
	})
}

// A client that reconnects to another server has lost its store, whether or not that server would
// admit a new client.
func TestNewIncarnation(t *testing.T) {
	for _, config := range []ServerConfig{
		{},
		{AnyJob: true},
		{Job: "other"},
	} {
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

// A server that fails authentication proves nothing about the store, which may return.
func TestStrangerAtTheAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c := n.dial()
		lease := hold(t, c, time.Hour)

		home := n.listener.Load()
		n.serve(ServerConfig{Token: []byte("other-token-for-tests")})
		n.drop(func(conn int32, _ bool) bool { return conn == 1 })

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := c.Get(ctx, "held")
		assert.ErrorIs(t, err, ErrUnreachable)
		assert.ErrorContains(t, err, "different job token")

		n.listener.Store(home)
		assert.True(t, held(t, c))
		assert.False(t, isDone(lease.Expired))
	})
}

// A transfer that takes longer than the TTL must end neither the connection nor the lease.
func TestSlowConn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c := n.dial()
		lease := hold(t, c, testTTL)

		const bytesPerSecond = 64 << 10 // the largest value takes two TTLs
		n.setFilter(func(_ int32, _ bool, b []byte) ([]byte, bool) {
			time.Sleep(time.Duration(len(b)) * time.Second / bytesPerSecond)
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

// Only a single pause that exceeds the TTL ends a lease. Shorter ones do not add up.
func TestMemoryPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewMemory()
		c := m.Client()
		lease := hold(t, c, testTTL)

		for _, test := range []struct {
			pause    time.Duration
			survives bool
		}{
			{testTTL - time.Second, true},
			{testTTL - time.Second, true},
			{testTTL + time.Second, false},
		} {
			c.Pause()
			time.AfterFunc(test.pause, c.Resume)
			survived := held(t, c) // blocks until Resume
			assert.Equal(t, test.survives, survived)
			time.Sleep(time.Hour)
		}
		<-lease.Expired

		m.Close()
		assert.ErrorIs(t, awaitKeys(t.Context(), c, "", 1), ErrLost)
	})
}

// A server that was suspended may have unread renewals, so a timer that fires late must not end a lease.
func TestLateTimersDoNotEndALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		c := n.dial()
		hold(t, c, testTTL)
		c.Crash()
		synctest.Wait()

		table := n.server.table
		leasesAfterTTL := func(timerDelay time.Duration) int {
			for range periodsPerTTL {
				table.eachLease(func(id LeaseID, l *lease) { table.endPeriod(id, l, l.due.Add(timerDelay)) })
			}
			return n.server.Stats().Leases
		}
		assert.Equal(t, 1, leasesAfterTTL(testTTL))
		assert.Zero(t, leasesAfterTTL(0))
	})
}

// A stallingConn pauses after its nth Read, like a process that is starved of CPU time.
type stallingConn struct {
	net.Conn
	n int
}

func (c *stallingConn) Read(b []byte) (int, error) {
	size, err := c.Conn.Read(b)
	c.n--
	if c.n == 0 {
		<-time.After(5 * time.Second)
	}
	return size, err
}

// A reconnection may time out at any point of its handshake, even after the server has accepted it. The
// client must try again instead of concluding that the store is gone.
func TestStallDuringReconnection(t *testing.T) {
	for read := 1; read <= 6; read++ {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			var first net.Conn
			connect := func(ctx context.Context) (net.Conn, error) {
				conn, err := n.connect(ctx)
				switch n.dials.Load() {
				case 1:
					first = conn
				case 2:
					conn = &stallingConn{Conn: conn, n: read}
				}
				return conn, err
			}
			store, err := Dial(t.Context(), virtualAddr, ClientConfig{Insecure: true, dial: connect})
			require.NoError(t, err)
			defer store.Close()

			first.Close()
			synctest.Wait()
			_, err = store.Get(t.Context(), "key")
			assert.NoError(t, err, "stall after read %d", read)
		})
	}
}
