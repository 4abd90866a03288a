package rendezvous

import (
	"context"
	"fmt"
	"sync"
)

// Memory is an in-process [Store]. Ranks can share it directly, or each can use a [Memory.Client]
// to have its own ephemeral keys and disconnect event.
type Memory struct {
	*MemoryClient
}

// NewMemory returns an empty store.
func NewMemory() *Memory {
	return &Memory{newMemoryClient(newTable())}
}

// Close closes the store and all its clients.
func (m *Memory) Close() error {
	m.table.close()
	return m.MemoryClient.Close()
}

// Client returns a new client of the store.
func (m *Memory) Client() *MemoryClient {
	return newMemoryClient(m.table)
}

// MemoryClient is a client of a [Memory] store. It implements [Store].
type MemoryClient struct {
	table  *table
	owner  owner
	once   sync.Once
	closed chan struct{}
}

func newMemoryClient(t *table) *MemoryClient {
	return &MemoryClient{table: t, closed: make(chan struct{})}
}

// check returns an error if the client is closed or ctx is done.
func (c *MemoryClient) check(ctx context.Context, action, key string) error {
	select {
	case <-c.closed:
		return ErrClosed
	default:
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("rendezvous: %s %q: %w", action, key, err)
	}
	return nil
}

// Put implements [Store].
func (c *MemoryClient) Put(ctx context.Context, key string, value []byte) ([]byte, error) {
	return c.put(ctx, key, value, nil)
}

// PutEphemeral implements [Store].
func (c *MemoryClient) PutEphemeral(ctx context.Context, key string, value []byte) ([]byte, error) {
	return c.put(ctx, key, value, &c.owner)
}

func (c *MemoryClient) put(ctx context.Context, key string, value []byte, h *owner) ([]byte, error) {
	if err := c.check(ctx, "put", key); err != nil {
		return nil, err
	}
	stored, err := c.table.put(key, clone(value), h)
	if err != nil {
		return nil, err
	}
	return clone(stored), nil
}

// Release implements [Store].
func (c *MemoryClient) Release(ctx context.Context, key string) error {
	if err := c.check(ctx, "release", key); err != nil {
		return err
	}
	c.table.release(key, &c.owner)
	return nil
}

// Get implements [Store].
func (c *MemoryClient) Get(ctx context.Context, key string) ([]byte, error) {
	if err := checkKey(key); err != nil {
		return nil, err
	}
	if err := c.check(ctx, "waiting for", key); err != nil {
		return nil, err
	}
	values, err := c.table.await(ctx, c.closed, key, 0)
	if err != nil {
		return nil, err
	}
	return values[0], nil
}

// Collect implements [Store].
func (c *MemoryClient) Collect(ctx context.Context, prefix string, n int) ([][]byte, error) {
	if err := checkCollect(prefix, n); err != nil {
		return nil, err
	}
	if err := c.check(ctx, "collect", prefix); err != nil {
		return nil, err
	}
	return c.table.await(ctx, c.closed, prefix, n)
}

// Append implements [Store].
func (c *MemoryClient) Append(ctx context.Context, log string, value []byte) (int, error) {
	if err := c.check(ctx, "append to", log); err != nil {
		return 0, err
	}
	return c.table.append(log, clone(value))
}

// OnDisconnect implements [Store]. Only [MemoryClient.Drop] triggers the event.
func (c *MemoryClient) OnDisconnect(ctx context.Context, log string, value []byte) error {
	if err := c.check(ctx, "register disconnect event for", log); err != nil {
		return err
	}
	return c.table.onDisconnect(&c.owner, log, clone(value))
}

// List implements [Store].
func (c *MemoryClient) List(ctx context.Context, prefix string) ([]string, error) {
	if err := c.check(ctx, "list", prefix); err != nil {
		return nil, err
	}
	return c.table.list(prefix)
}

// Close implements [Store].
func (c *MemoryClient) Close() error {
	c.disconnect("")
	return nil
}

// Drop simulates a crash: it closes the client, appends its disconnect event and deletes its
// ephemeral keys.
func (c *MemoryClient) Drop() { c.disconnect(reasonExited) }

func (c *MemoryClient) disconnect(reason disconnectReason) {
	c.once.Do(func() { close(c.closed) })
	c.table.disconnect(&c.owner, reason)
}
