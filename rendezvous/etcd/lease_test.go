package etcd

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ringo-ccl/ringo/rendezvous"
)

const (
	testTTL     = 10 * time.Second
	testMembers = 7
)

// A fakeCluster passes requests to its members in turn, as gRPC does. All requests arrive, but the answers of the
// first members do not.
type fakeCluster struct {
	clientv3.KV
	clientv3.Lease

	members  int64         // those that gRPC has a connection to
	silent   atomic.Int64  // number of members whose answers are lost
	restored chan struct{} // closed when all answers get through, including the outstanding ones
	requests atomic.Int64
	renewals atomic.Int64
}

func (c *fakeCluster) answer(ctx context.Context) error {
	member := c.requests.Add(1) % c.members
	if member < c.silent.Load() {
		select {
		case <-ctx.Done():
		case <-c.restored:
		}
	}
	return ctx.Err()
}

func (c *fakeCluster) Get(ctx context.Context, _ string, _ ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return nil, c.answer(ctx)
}

func (c *fakeCluster) KeepAliveOnce(ctx context.Context, _ clientv3.LeaseID) (*clientv3.LeaseKeepAliveResponse, error) {
	c.renewals.Add(1)
	return nil, c.answer(ctx)
}

// holdLease returns a lease that is renewed in c until the test ends.
func (c *fakeCluster) holdLease(t *testing.T) rendezvous.Lease {
	s := &store{
		members: testMembers,
		client:  &clientv3.Client{KV: c, Lease: c},
		ctx:     t.Context(),
		leases:  map[rendezvous.LeaseID]context.CancelFunc{},
	}
	t.Cleanup(s.renewers.Wait)

	lease, err := s.startLease(1, testTTL)
	require.NoError(t, err)
	return lease
}

func assertHeld(t *testing.T, lease rendezvous.Lease) {
	t.Helper()
	select {
	case <-lease.Expired:
		t.Error("the lease has expired")
	case <-time.After(10 * testTTL):
	}
}

// Each renewal that arrives delays the time at which the other ranks notice that this one is cut off.
func TestHostThatCannotReceiveRenewsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakeCluster{members: testMembers}
		c.silent.Store(testMembers)

		<-c.holdLease(t).Expired
		assert.EqualValues(t, 1, c.renewals.Load())
	})
}

func TestLeaseSurvivesSilentMembers(t *testing.T) {
	for members := int64(2); members <= testMembers; members++ {
		synctest.Test(t, func(t *testing.T) {
			c := fakeCluster{members: members}
			c.silent.Store(members - 1)
			assertHeld(t, c.holdLease(t))
		})
	}
}

func TestLeaseSurvivesOutage(t *testing.T) {
	const outage = testTTL * 4 / 5
	for start := time.Duration(0); start < testTTL/4; start += 50 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			c := fakeCluster{members: testMembers, restored: make(chan struct{})}
			time.AfterFunc(start, func() { c.silent.Store(testMembers) })
			time.AfterFunc(start+outage, func() { close(c.restored) })
			assertHeld(t, c.holdLease(t))
		})
	}
}
