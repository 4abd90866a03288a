package rendezvous

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

// Memory is an in-process [Store]. Ranks can share it directly, or each can use a [Memory.Client]
// that can fail independently.
type Memory struct {
	*MemoryClient
}

// NewMemory returns an empty store.
func NewMemory() *Memory { return &Memory{newMemoryClient(newTable())} }

// Client returns a new client of the store.
func (m *Memory) Client() *MemoryClient { return newMemoryClient(m.table) }

// Stats returns the current size of the store.
func (m *Memory) Stats() Stats { return m.table.stats() }

// Close shuts down the store. Its other clients get [ErrLost].
func (m *Memory) Close() error {
	m.cancel()
	m.table.close()
	return nil
}

// MemoryClient is a client of a [Memory] store. It implements [Store].
type MemoryClient struct {
	table  *table
	ctx    context.Context // done after Close
	cancel func()

	mu      sync.Mutex    // acquired after the table's
	resumed chan struct{} // nil unless paused
	leases  map[LeaseID]chan struct{}
}

func newMemoryClient(t *table) *MemoryClient {
	ctx, cancel := context.WithCancel(context.Background())
	return &MemoryClient{table: t, ctx: ctx, cancel: cancel, leases: make(map[LeaseID]chan struct{})}
}

func newLeaseID() LeaseID { return LeaseID(1 + rand.Int64N(math.MaxInt64)) }

// ready returns invalid if it is not nil. Otherwise it waits while the client is paused and checks
// that a call can proceed.
func (c *MemoryClient) ready(ctx context.Context, invalid error) error {
	if invalid != nil {
		return invalid
	}
	if resumed := c.paused(); resumed != nil {
		select {
		case <-resumed:
		case <-c.ctx.Done():
		case <-c.table.closed:
		case <-ctx.Done():
			return fmt.Errorf("%w (client is paused): %w", ErrUnreachable, ctxerr.Of(ctx))
		}
	}
	switch {
	case c.ctx.Err() != nil:
		return ErrClosed
	case ctx.Err() != nil:
		return fmt.Errorf("rendezvous: %w", ctxerr.Of(ctx))
	case isDone(c.table.closed):
		return errShutdown
	}
	return nil
}

// copyValues replaces the entries of b with copies that the caller may modify.
func copyValues(b batch) batch {
	for i, e := range b.entries {
		b.entries[i] = new(*e)
		b.entries[i].Value = bytes.Clone(e.Value)
	}
	return b
}

// Get implements [Store].
func (c *MemoryClient) Get(ctx context.Context, key string) (KeyValue, error) {
	if err := c.ready(ctx, CheckKey(key)); err != nil {
		return KeyValue{}, err
	}
	return copyValues(c.table.read(key, false)).value(key), nil
}

// List implements [Store].
func (c *MemoryClient) List(ctx context.Context, prefix string) ([]KeyValue, int64, error) {
	if err := c.ready(ctx, CheckPrefix(prefix)); err != nil {
		return nil, 0, err
	}
	b := copyValues(c.table.read(prefix, true))
	return b.update().Put, b.revision, nil
}

// Txn implements [Store].
func (c *MemoryClient) Txn(ctx context.Context, conds []Cond, ops ...Op) (bool, error) {
	if err := c.ready(ctx, CheckTxn(conds, ops)); err != nil {
		return false, err
	}
	ops = slices.Clone(ops)
	for i := range ops {
		ops[i].Value = bytes.Clone(ops[i].Value)
	}
	return c.table.txn("", conds, ops)
}

// Watch implements [Store].
func (c *MemoryClient) Watch(ctx context.Context, prefix string) iter.Seq2[Update, error] {
	return func(yield func(Update, error) bool) {
		if err := c.ready(ctx, CheckPrefix(prefix)); err != nil {
			yield(Update{}, err)
			return
		}
		watchCtx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(c.ctx, cancel)()
		more := true
		c.table.watch(watchCtx, prefix, 0, func(b batch, _ int) bool {
			if err := c.ready(ctx, nil); err != nil && err != errShutdown {
				return false
			}
			more = copyValues(b).deliver(yield)
			return more
		})
		if more {
			yield(Update{}, c.ready(ctx, nil))
		}
	}
}

// Grant implements [Store].
func (c *MemoryClient) Grant(ctx context.Context, ttl time.Duration) (Lease, error) {
	if err := c.ready(ctx, checkTTL(ttl)); err != nil {
		return Lease{}, err
	}
	id, expired := newLeaseID(), make(chan struct{})
	c.mu.Lock()
	c.leases[id] = expired
	c.mu.Unlock()
	if err := c.table.grant("", id, ttl, c); err != nil {
		c.leaseEnded(id)
		return Lease{}, err
	}
	c.table.withLease("", id, c.syncLease)
	return Lease{id, expired}, nil
}

// Revoke implements [Store].
func (c *MemoryClient) Revoke(ctx context.Context, id LeaseID) error {
	err := c.ready(ctx, nil)
	if err == nil {
		c.table.withLease("", id, c.table.revoke)
	}
	return err
}

// Close implements [Store].
func (c *MemoryClient) Close() error {
	c.Crash()
	return nil
}

// Crash simulates a process exit, for tests. Calls return [ErrClosed]. The client's leases end at
// once or, if it is paused, after their TTL.
func (c *MemoryClient) Crash() {
	c.cancel()
	c.table.eachLease(c.syncLease)
}

// Pause simulates a network partition, for tests. Until Resume, calls and watches block and the
// client's leases are not renewed.
func (c *MemoryClient) Pause() { c.setPaused(true) }

// Resume undoes [MemoryClient.Pause].
func (c *MemoryClient) Resume() { c.setPaused(false) }

func (c *MemoryClient) setPaused(paused bool) {
	c.mu.Lock()
	if paused && c.resumed == nil {
		c.resumed = make(chan struct{})
	} else if !paused && c.resumed != nil {
		close(c.resumed)
		c.resumed = nil
	}
	c.mu.Unlock()
	c.table.eachLease(c.syncLease)
}

func (c *MemoryClient) paused() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.resumed
}

// syncLease applies the client's state to l. The leases of a healthy client need no timer.
func (c *MemoryClient) syncLease(id LeaseID, l *lease) {
	switch {
	case l.holder != c:
	case c.paused() != nil:
		l.schedule(l.steps)
	case c.ctx.Err() != nil:
		c.table.revoke(id, l)
	default:
		l.steps = 0
		l.timer.Stop()
	}
}

func (c *MemoryClient) overdue(time.Duration) bool { return c.paused() != nil }

func (c *MemoryClient) leaseEnded(id LeaseID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.leases[id])
	delete(c.leases, id)
}
