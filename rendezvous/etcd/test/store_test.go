package etcd_test

import (
	"context"
	"crypto/rand"
	"iter"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/rendezvous/rendezvoustest"
)

// implementation lists the methods of an etcd store.
type implementation interface {
	rendezvous.Store
	ClientForTest() *clientv3.Client
	Connected() bool
	Authenticated() bool
	InProcess() bool
}

// A store adds Crash to an etcd store.
type store struct {
	implementation
	client *clientv3.Client
}

// Crash stops the client without revoking its leases.
func (s *store) Crash() { s.client.Close() }

// startCluster makes t parallel and starts a cluster. The context limits the duration of the test.
func startCluster(t *testing.T, cfg etcdtest.Config) (context.Context, *etcdtest.Cluster) {
	testenv.Need(t, "etcd", etcdtest.Available)
	t.Parallel()

	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	t.Cleanup(cancel)
	c, err := etcdtest.Start(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return ctx, c
}

// open connects to address as a rank of job. The test's cleanup closes the store.
func open(ctx context.Context, t *testing.T, address, job string) *store {
	t.Helper()
	h, err := rdzv.Open(ctx, launcher.Launch{Store: address, Job: job}, nil)
	require.NoError(t, err)
	t.Cleanup(func() { h.Close() })

	s := h.Store.(implementation)
	return &store{implementation: s, client: s.ClientForTest()}
}

// A session holds a lease and a watch, as a rank does.
type session struct {
	rendezvous.Lease
	t          *testing.T
	store      *store
	key        string // unique to the session, and watched by it
	nextUpdate func() (rendezvous.Update, error, bool)
}

func startSession(ctx context.Context, t *testing.T, s *store, ttl time.Duration) session {
	lease, err := s.Grant(ctx, ttl)
	require.NoError(t, err)

	key := rand.Text()
	next, stop := iter.Pull2(s.Watch(ctx, key))
	t.Cleanup(stop)
	_, err, _ = next() // the snapshot
	require.NoError(t, err)

	return session{Lease: lease, t: t, store: s, key: key, nextUpdate: next}
}

// check writes with the lease and waits for the watch to report it.
func (s session) check(ctx context.Context) {
	s.t.Helper()
	value := rand.Text()
	_, err := s.store.Txn(ctx, nil, rendezvous.Put(s.key, []byte(value), s.ID))
	require.NoError(s.t, err)

	// After an outage, a snapshot with an older value may come first.
	for {
		u, err, _ := s.nextUpdate()
		require.NoError(s.t, err)
		if len(u.Put) > 0 && string(u.Put[0].Value) == value {
			break
		}
	}

	select {
	case <-s.Expired:
		s.t.Fatal("the lease expired")
	default:
	}
}

func TestConformance(t *testing.T) {
	ctx, c := startCluster(t, etcdtest.Config{})
	rendezvoustest.Run(t, func(t *testing.T) func() rendezvous.Store {
		return func() rendezvous.Store { return open(ctx, t, c.URL(), t.Name()) }
	})

	t.Run("JobsAreSeparate", func(t *testing.T) {
		// Each job leaves a key, which a later one would see if the IDs were plain prefixes.
		for _, job := range []string{"a/b", "ab", "a"} {
			s := open(ctx, t, c.URL(), job)
			kvs, _, err := s.List(ctx, "")
			require.NoError(t, err)
			assert.Empty(t, kvs, job)
			startSession(ctx, t, s, time.Minute).check(ctx)
		}
	})
}

// TestLeaderFails checks that leases and watches survive. A frozen leader resembles a dead host: it
// does not reset its connections.
func TestLeaderFails(t *testing.T) {
	t.Parallel()
	t.Run("killed", func(t *testing.T) { testLeaderFails(t, syscall.SIGKILL) })
	t.Run("frozen", func(t *testing.T) { testLeaderFails(t, syscall.SIGSTOP) })
}

func testLeaderFails(t *testing.T, signal syscall.Signal) {
	const ttl = 10 * time.Second
	ctx, c := startCluster(t, etcdtest.Config{})
	var sessions []session
	for range 3 * etcdtest.Size { // so that some use the leader
		s := open(ctx, t, c.URL(), "job")
		sessions = append(sessions, startSession(ctx, t, s, ttl))
	}

	leader, err := c.Leader(ctx)
	require.NoError(t, err)
	require.NoError(t, c.Signal(leader, signal))
	start := time.Now()
	ttlPassed := time.After(ttl * 3 / 2)
	for _, s := range sessions {
		s.check(ctx)
	}
	t.Log("all clients recovered after", time.Since(start))

	// By now, only the leases that were renewed without the old leader are left.
	<-ttlPassed
	require.NoError(t, c.Restart(leader))
	for _, s := range sessions {
		s.check(ctx)
	}
}

// A full cluster fails writes, but the client, its lease and its watch outlast the alarm.
func TestNoSpaceIsTemporary(t *testing.T) {
	ctx, c := startCluster(t, etcdtest.Config{})
	s := open(ctx, t, c.URL(), "job")
	session := startSession(ctx, t, s, time.Minute)

	members, err := s.client.MemberList(ctx)
	require.NoError(t, err)
	setAlarm := func(action etcdserverpb.AlarmRequest_AlarmAction) {
		request := &etcdserverpb.AlarmRequest{Action: action, MemberID: members.Members[0].ID, Alarm: etcdserverpb.AlarmType_NOSPACE}
		_, err := etcdserverpb.NewMaintenanceClient(s.client.ActiveConnection()).Alarm(ctx, request)
		require.NoError(t, err)
	}

	setAlarm(etcdserverpb.AlarmRequest_ACTIVATE)
	_, err = s.Txn(ctx, nil, rendezvous.Put("key", nil, 0))
	assert.ErrorContains(t, err, "disarm the alarm")
	for _, permanent := range []error{rendezvous.ErrLost, rendezvous.ErrDenied, rendezvous.ErrTooLarge} {
		assert.NotErrorIs(t, err, permanent)
	}

	setAlarm(etcdserverpb.AlarmRequest_DEACTIVATE)
	session.check(ctx)
}

func TestOutage(t *testing.T) {
	ctx, c := startCluster(t, etcdtest.Config{})
	s := open(ctx, t, c.URL(), "job")
	long := startSession(ctx, t, s, time.Hour)
	assert.True(t, s.Connected())
	short := startSession(ctx, t, s, 3*time.Second)

	// Without a quorum, the short lease ends and calls fail.
	c.Kill(0)
	c.Kill(1)
	<-short.Expired
	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := s.Get(brief, "key")
	assert.ErrorIs(t, err, rendezvous.ErrUnreachable)
	assert.False(t, s.Connected())

	// The long lease and its watch survive a restart of the whole cluster.
	for i := range etcdtest.Size {
		require.NoError(t, c.Restart(i))
	}
	long.check(ctx)
	startSession(ctx, t, s, time.Hour).check(ctx)

	// A cluster that has lost its data is another store.
	for i := range etcdtest.Size {
		require.NoError(t, c.Wipe(i))
	}
	for i := range etcdtest.Size {
		require.NoError(t, c.Restart(i))
	}
	_, err = s.Get(ctx, "key")
	assert.ErrorIs(t, err, rendezvous.ErrLost)
	<-long.Expired
}
