package rendezvous

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
)

// Put implements [Store].
func (c *client) Put(ctx context.Context, key string, value []byte) ([]byte, error) {
	return c.write(ctx, opPut, "put", key, value, checkPut)
}

// PutEphemeral implements [Store].
func (c *client) PutEphemeral(ctx context.Context, key string, value []byte) ([]byte, error) {
	return c.write(ctx, opPutEphemeral, "put ephemeral", key, value, checkPut)
}

// write validates key and value with check and sends them to the server.
func (c *client) write(ctx context.Context, op op, action, key string, value []byte,
	check func(string, []byte) error) ([]byte, error) {
	if err := check(key, value); err != nil {
		return nil, err
	}
	// Copy the value: if ctx is canceled, the frame may be sent after the call returns.
	resp, _, err := c.roundTrip(ctx, frame{op: op, key: key, value: clone(value)})
	return resp, c.wrapError(action, key, err)
}

// Release implements [Store].
func (c *client) Release(ctx context.Context, key string) error {
	if checkKey(key) != nil {
		return nil // an invalid key cannot exist
	}
	_, _, err := c.roundTrip(ctx, frame{op: opRelease, key: key})
	return c.wrapError("release", key, err)
}

// Get implements [Store].
func (c *client) Get(ctx context.Context, key string) ([]byte, error) {
	if err := checkKey(key); err != nil {
		return nil, err
	}
	return c.await(ctx, frame{op: opGet, key: key})
}

// Collect implements [Store].
func (c *client) Collect(ctx context.Context, prefix string, n int) ([][]byte, error) {
	if err := checkCollect(prefix, n); err != nil {
		return nil, err
	}
	packed, err := c.await(ctx, frame{op: opCollect, key: prefix, value: binary.BigEndian.AppendUint32(nil, uint32(n))})
	if err != nil {
		return nil, err
	}
	return unpack(packed, n)
}

// await sends a request that blocks on the server until its keys exist. Calls beyond maxWaits queue
// locally.
func (c *client) await(ctx context.Context, f frame) ([]byte, error) {
	select {
	case c.waits <- struct{}{}:
	case <-ctx.Done():
		return nil, c.wrapError("waiting for", f.key, ctx.Err())
	case <-c.done:
		return nil, c.wrapError("waiting for", f.key, c.err)
	}
	defer func() { <-c.waits }()
	resp, id, err := c.roundTrip(ctx, f)
	if err != nil && id != 0 && ctx.Err() != nil {
		c.out.send(frame{id: id, op: opCancel}) // must precede releasing the semaphore
	}
	return resp, c.wrapError("waiting for", f.key, err)
}

// Append implements [Store].
func (c *client) Append(ctx context.Context, log string, value []byte) (int, error) {
	if err := checkAppend(log, value); err != nil {
		return 0, err
	}
	// Require a round trip first. Otherwise a client that can send but not receive could report its
	// healthy peers as failed.
	if _, _, err := c.roundTrip(ctx, frame{op: opPing}); err != nil {
		return 0, c.wrapError("append to", log, err)
	}
	resp, err := c.write(ctx, opAppend, "append to", log, value, checkAppend)
	switch {
	case err != nil:
		return 0, err
	case len(resp) != 4:
		return 0, c.wrapError("append to", log, fmt.Errorf("%w: index has %d bytes, want 4", errFrame, len(resp)))
	}
	return int(binary.BigEndian.Uint32(resp)), nil
}

// OnDisconnect implements [Store].
func (c *client) OnDisconnect(ctx context.Context, log string, value []byte) error {
	_, err := c.write(ctx, opOnDisconnect, "register disconnect event for", log, value, checkDisconnect)
	return err
}

// List implements [Store].
func (c *client) List(ctx context.Context, prefix string) ([]string, error) {
	if err := checkPrefix(prefix); err != nil {
		return nil, err
	}
	packed, _, err := c.roundTrip(ctx, frame{op: opList, key: prefix})
	if err != nil {
		return nil, c.wrapError("list", prefix, err)
	}
	return unpackKeys(packed)
}

// wrapError adds the store address, the operation and the key to err.
func (c *client) wrapError(action, key string, err error) error {
	if err == nil || errors.Is(err, ErrTooLarge) {
		return err
	}
	return fmt.Errorf("rendezvous store at %s: %s %q: %w", c.addr, action, key, err)
}
