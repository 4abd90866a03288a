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
	testMembers = 3
)

// A fakeCluster passes requests to its members in turn, as gRPC does. All requests arrive, but the answers of the
// first members do not.
type fakeCluster struct {
	clientv3.KV
	clientv3.Lease

	silent   atomic.Int64 // number of members whose answers are lost
	requests atomic.Int64
	renewals atomic.Int64
}

func (c *fakeCluster) answer(ctx context.Context) error {
	member := c.requests.Add(1) % testMembers
	if member < c.silent.Load() {
		<-ctx.Done()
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
		var c fakeCluster
		c.silent.Store(testMembers)

		<-c.holdLease(t).Expired
		assert.EqualValues(t, 1, c.renewals.Load())
	})
}

func TestLeaseSurvivesSilentMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c fakeCluster
		c.silent.Store(1)
		assertHeld(t, c.holdLease(t))
	})
}
