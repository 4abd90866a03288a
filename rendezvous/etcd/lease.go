package etcd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// maxRenewInterval bounds the time until a client notices that its lease was revoked.
const maxRenewInterval = 2 * time.Second

// Grant implements [rendezvous.Store].
func (s *store) Grant(ctx context.Context, ttl time.Duration) (rendezvous.Lease, error) {
	if ttl <= 0 {
		return rendezvous.Lease{}, fmt.Errorf("etcd: lease TTL is %v, want a positive duration", ttl)
	}
	seconds := int64((ttl-1)/time.Second) + 1 // rounded up, without overflow
	seconds = min(seconds, clientv3.MaxLeaseTTL)

	var resp *clientv3.LeaseGrantResponse
	err := s.retry(ctx, func(ctx context.Context) error {
		var err error
		resp, err = s.client.Grant(ctx, seconds)
		return err
	})
	if err != nil {
		return rendezvous.Lease{}, err
	}

	granted := time.Duration(resp.TTL) * time.Second // etcd may have raised it to its minimum
	return s.startLease(rendezvous.LeaseID(resp.ID), granted)
}

// startLease starts a goroutine that renews a lease for as long as it is held:
//
//	--> held --a renewal succeeds--> held
//	     |
//	     +--etcd does not know the lease, or no renewal succeeds for the TTL--> forgotten
//	     +--Revoke by this client, or the store is closed or lost-------------> forgotten
//
// Forgetting a lease closes its Expired channel.
func (s *store) startLease(id rendezvous.LeaseID, ttl time.Duration) (rendezvous.Lease, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.ctx.Err() != nil {
		return rendezvous.Lease{}, context.Cause(s.ctx)
	}

	held, stop := context.WithCancel(clientv3.WithRequireLeader(s.ctx))
	s.leases[id] = stop
	s.renewers.Go(func() {
		for held.Err() == nil {
			if renewed := s.renew(held, id, ttl); !renewed {
				s.forget(id)
			}
		}
	})
	return rendezvous.Lease{ID: id, Expired: held.Done()}, nil
}

// forget stops renewing a lease, if it is this client's.
func (s *store) forget(id rendezvous.LeaseID) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if stop := s.leases[id]; stop != nil {
		stop()
		delete(s.leases, id)
	}
}

// renew waits until a renewal is due and tries to perform it. It returns false if ctx is done, the
// lease has ended, or ttl of running time has passed. The client's KeepAlive is unsuitable: it counts
// time in which the process was suspended, and stays with a silent member for longer than 10 s.
func (s *store) renew(ctx context.Context, id rendezvous.LeaseID, ttl time.Duration) bool {
	ctx, cancel := rendezvous.WithRunningTimeout(ctx, ttl)
	defer cancel()

	interval := min(ttl/8, maxRenewInterval) // as rendezvous.Store requires
	attemptTimeout := ttl / 6                // leaves time for further attempts
	sleep(ctx, interval)

	var ended atomic.Bool
	keepAlive := func(ctx context.Context) (answered bool) {
		err := s.authenticated(ctx, func(ctx context.Context) error {
			_, err := s.client.KeepAliveOnce(ctx, clientv3.LeaseID(id))
			return err
		})
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			ended.Store(true)
			return true
		}
		return err == nil
	}

	answered := ask(ctx, 1, attemptTimeout, keepAlive)
	for !answered {
		if ctx.Err() != nil { // the attempt was cut short, and says nothing about the cluster
			return false
		}
		s.failing.Store(true)
		sleep(ctx, retryDelay)

		// The requests of a host that cannot receive still arrive. Each further renewal would extend its lease, and
		// the other ranks would notice the failure that much later. So first see that answers get through.
		if ask(ctx, s.members, attemptTimeout, s.probe) {
			answered = ask(ctx, s.members, attemptTimeout, keepAlive)
		}
	}

	s.failing.Store(false)
	return !ended.Load()
}

// probe sends a request that changes nothing, and reports whether a member has answered it, even with an error.
func (s *store) probe(ctx context.Context) (answered bool) {
	_, err := s.client.Get(ctx, s.prefix, clientv3.WithSerializable(), clientv3.WithCountOnly())
	_, refused := errors.AsType[rpctypes.EtcdError](err)
	return err == nil || refused
}

// ask makes n concurrent calls of request, and reports whether one is answered within timeout. The others are then
// canceled. gRPC picks the members in turn, so with one call for each, a silent member causes no delay.
func ask(ctx context.Context, n int, timeout time.Duration, request func(context.Context) (answered bool)) bool {
	// Canceling a call that is only waiting for gRPC's goroutines would discard a renewal.
	ctx, cancel := rendezvous.WithRunningTimeout(ctx, timeout)
	defer cancel()

	var answered atomic.Bool
	call := func() {
		if request(ctx) {
			answered.Store(true)
			cancel()
		}
	}

	// A single call starts no goroutine, which would have to wait its turn in a busy process.
	var others sync.WaitGroup
	for range n - 1 {
		others.Go(call)
	}
	call()
	others.Wait()
	return answered.Load()
}

// Revoke implements [rendezvous.Store].
func (s *store) Revoke(ctx context.Context, id rendezvous.LeaseID) error {
	err := s.retry(ctx, func(ctx context.Context) error {
		s.forget(id) // even if the request fails, the lease then expires
		_, err := s.client.Revoke(ctx, clientv3.LeaseID(id))
		return err
	})
	if errors.Is(err, rendezvous.ErrLeaseExpired) {
		return nil
	}
	return err
}

// Close implements [rendezvous.Store].
func (s *store) Close() error {
	s.closeOnce.Do(s.close)
	return nil
}

func (s *store) close() {
	// List the leases and cancel in one critical section. After it, startLease adds no lease, and
	// the renewers forget theirs.
	s.mu.Lock()
	leases := slices.Collect(maps.Keys(s.leases))
	s.cancel(rendezvous.ErrClosed)
	s.mu.Unlock()

	ctx := clientv3.WithRequireLeader(context.Background())
	ctx, cancel := context.WithTimeout(ctx, minAttemptTimeout)
	defer cancel()
	for _, id := range leases {
		_, _ = s.client.Revoke(ctx, clientv3.LeaseID(id)) // after an error, the lease expires
	}

	s.client.Close()
	s.renewers.Wait()
}
