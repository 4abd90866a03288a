package rdzv

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

// noNamespace is the namespace of all clients of a Memory store, which serves a single job.
const noNamespace = ""

// Memory is an in-process [Store]. Ranks can share it directly, or each can use a [Memory.Client]
// that can fail independently.
type Memory struct {
	*MemoryClient
}

// NewMemory returns an empty store.
func NewMemory() *Memory {
	return &Memory{MemoryClient: newMemoryClient(newTable())}
}

// Client returns a new client of the store.
func (m *Memory) Client() *MemoryClient { return newMemoryClient(m.table) }

// Stats returns the current size of the store.
func (m *Memory) Stats() Stats { return m.table.stats() }

// Close shuts down the store. Its other clients get [ErrLost].
func (m *Memory) Close() error {
	m.cancel() // first, so that m's own calls get ErrClosed
	m.table.close()
	return nil
}

// A MemoryClient is running, paused or closed. Its state decides what becomes of its leases
// (syncLease):
//
//	          Pause                        running: they have no timer
//	running <-------> paused               paused:  they expire after their TTL
//	   |      Resume    |                  closed:  they are revoked, unless it is also paused
//	   +---> closed <---+ Close or Crash

// MemoryClient is a client of a [Memory] store. It implements [Store].
type MemoryClient struct {
	table  *table
	ctx    context.Context // done after Close
	cancel func()

	mu      sync.Mutex                // acquired after the table's, so never held while calling the table
	resumed chan struct{}             // nil unless paused
	leases  map[LeaseID]chan struct{} // their Expired channels
}

func newMemoryClient(t *table) *MemoryClient {
	ctx, cancel := context.WithCancel(context.Background())
	return &MemoryClient{
		table:  t,
		ctx:    ctx,
		cancel: cancel,
		leases: make(map[LeaseID]chan struct{}),
	}
}

// ready waits while the client is paused, and then checks that a call can proceed.
func (c *MemoryClient) ready(ctx context.Context) error {
	if resumed := c.resumedSignal(); resumed != nil {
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

// Get implements [Store].
func (c *MemoryClient) Get(ctx context.Context, key string) (KeyValue, error) {
	if err := CheckKey(key); err != nil {
		return KeyValue{}, err
	}
	if err := c.ready(ctx); err != nil {
		return KeyValue{}, err
	}

	b := c.table.read(key, false)
	copyEntries(b.entries)
	return b.value(key), nil
}

// List implements [Store].
func (c *MemoryClient) List(ctx context.Context, prefix string) ([]KeyValue, int64, error) {
	if err := CheckPrefix(prefix); err != nil {
		return nil, 0, err
	}
	if err := c.ready(ctx); err != nil {
		return nil, 0, err
	}

	b := c.table.read(prefix, true)
	copyEntries(b.entries)
	return b.update().Put, b.revision, nil
}

// Txn implements [Store].
func (c *MemoryClient) Txn(ctx context.Context, conds []Cond, ops ...Op) (bool, error) {
	if err := CheckTxn(conds, ops); err != nil {
		return false, err
	}
	if err := c.ready(ctx); err != nil {
		return false, err
	}

	// The table retains the values.
	ops = slices.Clone(ops)
	for i := range ops {
		ops[i].Value = bytes.Clone(ops[i].Value)
	}
	return c.table.txn(noNamespace, conds, ops)
}

// Watch implements [Store].
func (c *MemoryClient) Watch(ctx context.Context, prefix string) iter.Seq2[Update, error] {
	return func(yield func(Update, error) bool) { c.watch(ctx, prefix, yield) }
}

func (c *MemoryClient) watch(ctx context.Context, prefix string, yield func(Update, error) bool) {
	if err := CheckPrefix(prefix); err != nil {
		yield(Update{}, err)
		return
	}
	if err := c.ready(ctx); err != nil {
		yield(Update{}, err)
		return
	}

	// Closing the client also ends the watch.
	watchCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	unregister := context.AfterFunc(c.ctx, cancel)
	defer unregister()

	callerWantsMore := true
	c.table.watch(watchCtx, prefix, 0, func(b batch, _ int) bool {
		// After a shutdown, the watcher still gets the changes that preceded it.
		if err := c.ready(ctx); err != nil && err != errShutdown {
			return false
		}
		copyEntries(b.entries)
		callerWantsMore = b.deliver(yield)
		return callerWantsMore
	})

	if callerWantsMore {
		reason := c.ready(ctx) // every other way for the watch to end makes this fail
		yield(Update{}, reason)
	}
}

// InProcess returns true.
func (c *MemoryClient) InProcess() bool { return true }

// Grant implements [Store].
func (c *MemoryClient) Grant(ctx context.Context, ttl time.Duration) (Lease, error) {
	if err := checkTTL(ttl); err != nil {
		return Lease{}, err
	}
	if err := c.ready(ctx); err != nil {
		return Lease{}, err
	}

	// Record the channel first, because the table may call leaseEnded as soon as it has the lease.
	id := newLeaseID()
	expired := make(chan struct{})
	c.mu.Lock()
	c.leases[id] = expired
	c.mu.Unlock()

	if err := c.table.grant(noNamespace, id, ttl, c); err != nil {
		c.leaseEnded(id)
		return Lease{}, err
	}
	c.table.withLease(noNamespace, id, c.syncLease)
	return Lease{ID: id, Expired: expired}, nil
}

// Revoke implements [Store].
func (c *MemoryClient) Revoke(ctx context.Context, id LeaseID) error {
	if err := c.ready(ctx); err != nil {
		return err
	}
	c.table.withLease(noNamespace, id, c.table.revoke)
	return nil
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
func (c *MemoryClient) Pause() {
	c.mu.Lock()
	if c.resumed == nil {
		c.resumed = make(chan struct{})
	}
	c.mu.Unlock()

	c.table.eachLease(c.syncLease)
}

// Resume undoes [MemoryClient.Pause].
func (c *MemoryClient) Resume() {
	c.mu.Lock()
	if c.resumed != nil {
		close(c.resumed)
		c.resumed = nil
	}
	c.mu.Unlock()

	c.table.eachLease(c.syncLease)
}

// resumedSignal returns a channel that Resume closes, or nil if the client is not paused.
func (c *MemoryClient) resumedSignal() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.resumed
}

func (c *MemoryClient) isPaused() bool { return c.resumedSignal() != nil }

// syncLease applies the client's state to l, if it holds l. The caller holds the table's lock.
func (c *MemoryClient) syncLease(id LeaseID, l *lease) {
	if l.holder != c {
		return
	}

	switch {
	case c.isPaused():
		l.startPeriod(l.elapsed)
	case c.ctx.Err() != nil:
		c.table.revoke(id, l)
	default: // stopping the timer stands in for renewals
		l.elapsed = 0
		l.timer.Stop()
	}
}

// overdue implements holder.
func (c *MemoryClient) overdue(time.Duration) bool { return c.isPaused() }

// leaseEnded implements holder.
func (c *MemoryClient) leaseEnded(id LeaseID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.leases[id])
	delete(c.leases, id)
}

// copyEntries replaces entries, which belong to the table, with copies that the caller may modify.
func copyEntries(entries []*entry) {
	for i, e := range entries {
		clone := *e
		clone.Value = bytes.Clone(e.Value)
		entries[i] = &clone
	}
}
