package etcd

import (
	"context"
	"crypto/rand"
	"iter"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/rendezvous/rendezvoustest"
)

// Crash stops the client without revoking its leases.
func (s *store) Crash() { s.client.Close() }

// startCluster makes t parallel and starts a cluster. The context limits the duration of the test.
func startCluster(t *testing.T, cfg etcdtest.Config) (context.Context, *etcdtest.Cluster) {
	testenv.Need(t, "etcd", etcdtest.Available)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	c, err := etcdtest.Start(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return ctx, c
}

func open(ctx context.Context, t *testing.T, address, job string) *store {
	t.Helper()
	h, err := rendezvous.Open(ctx, rendezvous.Launch{Store: address, Job: job}, nil)
	require.NoError(t, err)
	t.Cleanup(func() { h.Close() })
	return h.Store.(*store)
}

// A session holds a lease and a watch, as a rank does.
type session struct {
	rendezvous.Lease
	check func() // writes with the lease and waits for the watch to report it
}

func startSession(ctx context.Context, t *testing.T, s *store, ttl time.Duration) session {
	lease, err := s.Grant(ctx, ttl)
	require.NoError(t, err)
	key := rand.Text()
	next, stop := iter.Pull2(s.Watch(ctx, key))
	t.Cleanup(stop)
	_, err, _ = next()
	require.NoError(t, err)
	return session{lease, func() {
		t.Helper()
		value := rand.Text()
		_, err := s.Txn(ctx, nil, rendezvous.Put(key, []byte(value), lease.ID))
		require.NoError(t, err)
		for u := (rendezvous.Update{}); len(u.Put) == 0 || string(u.Put[0].Value) != value; {
			u, err, _ = next()
			require.NoError(t, err)
		}
		select {
		case <-lease.Expired:
			t.Fatal("the lease expired")
		default:
		}
	}}
}

func TestConformance(t *testing.T) {
	ctx, c := startCluster(t, etcdtest.Config{})
	rendezvoustest.Run(t, func(t *testing.T) func() rendezvous.Store {
		return func() rendezvous.Store { return open(ctx, t, c.URL(), t.Name()) }
	})
	t.Run("JobsAreSeparate", func(t *testing.T) {
		for _, job := range []string{"a/b", "ab", "a", ""} {
			s := open(ctx, t, c.URL(), job)
			kvs, _, err := s.List(ctx, "")
			require.NoError(t, err)
			assert.Empty(t, kvs, job)
			startSession(ctx, t, s, time.Minute).check()
		}
	})
}

// TestLeaderFails checks that leases and watches survive. A frozen leader resembles a dead host: it
// does not reset its connections.
func TestLeaderFails(t *testing.T) {
	t.Parallel()
	const ttl = 10 * time.Second
	for name, signal := range map[string]syscall.Signal{"killed": syscall.SIGKILL, "frozen": syscall.SIGSTOP} {
		t.Run(name, func(t *testing.T) {
			ctx, c := startCluster(t, etcdtest.Config{})
			var sessions []session
			for range 3 * etcdtest.Size { // so that some use the leader
				sessions = append(sessions, startSession(ctx, t, open(ctx, t, c.URL(), "job"), ttl))
			}
			leader, err := c.Leader(ctx)
			require.NoError(t, err)
			require.NoError(t, c.Signal(leader, signal))
			start, outlived := time.Now(), time.After(ttl*3/2)
			for _, s := range sessions {
				s.check()
			}
			t.Log("all clients recovered after", time.Since(start))
			<-outlived
			require.NoError(t, c.Restart(leader))
			for _, s := range sessions {
				s.check()
			}
		})
	}
}

func TestOutage(t *testing.T) {
	ctx, c := startCluster(t, etcdtest.Config{})
	s := open(ctx, t, c.URL(), "job")
	long, short := startSession(ctx, t, s, time.Hour), startSession(ctx, t, s, 3*time.Second)
	assert.True(t, s.Connected())

	c.Kill(0)
	c.Kill(1)
	<-short.Expired
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := s.Get(brief, "key")
	assert.ErrorIs(t, err, rendezvous.ErrUnreachable)
	assert.False(t, s.Connected())

	for i := range etcdtest.Size {
		require.NoError(t, c.Restart(i))
	}
	long.check()
	startSession(ctx, t, s, time.Hour).check()

	for _, step := range []func(int) error{c.Wipe, c.Restart} {
		for i := range etcdtest.Size {
			require.NoError(t, step(i))
		}
	}
	_, err = s.Get(ctx, "key")
	assert.ErrorIs(t, err, rendezvous.ErrLost)
	<-long.Expired
}
