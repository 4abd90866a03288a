package etcd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// maxRenewInterval bounds the time until a client notices that its lease was revoked.
const maxRenewInterval = 2 * time.Second

func (s *store) Grant(ctx context.Context, ttl time.Duration) (rendezvous.Lease, error) {
	if ttl <= 0 {
		return rendezvous.Lease{}, fmt.Errorf("etcd: lease TTL is %v, want a positive duration", ttl)
	}
	var resp *clientv3.LeaseGrantResponse
	if err := s.retry(ctx, func(ctx context.Context) (err error) {
		resp, err = s.client.Grant(ctx, min(int64((ttl-1)/time.Second)+1, clientv3.MaxLeaseTTL))
		return err
	}); err != nil {
		return rendezvous.Lease{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return rendezvous.Lease{}, context.Cause(s.ctx)
	}
	id := rendezvous.LeaseID(resp.ID)
	held, stop := context.WithCancel(clientv3.WithRequireLeader(s.ctx))
	s.leases[id] = stop
	s.renewers.Go(func() {
		for held.Err() == nil {
			if !s.renew(held, id, time.Duration(resp.TTL)*time.Second) {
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
	ctx, cancel := runclock.WithTimeout(ctx, ttl, nil)
	defer cancel()
	for sleep.For(ctx, min(ttl/5, maxRenewInterval)); ctx.Err() == nil; sleep.For(ctx, retryDelay) {
		limited, cancel := context.WithTimeout(ctx, ttl/6) // leaves time to try the other members
		err := s.authenticated(limited, func(ctx context.Context) error {
			_, err := s.client.KeepAliveOnce(ctx, clientv3.LeaseID(id))
			return err
		})
		cancel()
		if err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) {
			s.failing.Store(false)
			return err == nil
		}
		if ctx.Err() == nil {
			s.failing.Store(true)
		}
	}
	return false
}

func (s *store) Revoke(ctx context.Context, id rendezvous.LeaseID) error {
	err := s.retry(ctx, func(ctx context.Context) error {
		s.forget(id)
		_, err := s.client.Revoke(ctx, clientv3.LeaseID(id))
		return err
	})
	if errors.Is(err, rendezvous.ErrLeaseExpired) {
		return nil
	}
	return err
}

func (s *store) Close() error {
	s.once.Do(func() {
		s.mu.Lock()
		leases := slices.Collect(maps.Keys(s.leases))
		s.cancel(rendezvous.ErrClosed)
		s.mu.Unlock()
		ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.Background()), minAttemptTimeout)
		defer cancel()
		for _, id := range leases {
			_, _ = s.client.Revoke(ctx, clientv3.LeaseID(id)) // otherwise it expires
		}
		s.client.Close()
		s.renewers.Wait()
	})
	return nil
}
