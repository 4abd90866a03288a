package rendezvous

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
)

// Put is Store.Put.
func (c *client) Put(ctx context.Context, key string, value []byte) ([]byte, error) {
	return c.write(ctx, opPut, "put", key, value, checkPut)
}

// PutEphemeral is Store.Hold.
func (c *client) PutEphemeral(ctx context.Context, key string, value []byte) ([]byte, error) {
	return c.write(ctx, opPutEphemeral, "hold", key, value, checkPut)
}

// write asks the server to keep value, once check has found nothing.
func (c *client) write(ctx context.Context, op op, action, key string, value []byte, check func(string, []byte) error) ([]byte, error) {
	if err := check(key, value); err != nil {
		return nil, err
	}
	answer, _, err := c.roundTrip(ctx, frame{op: op, key: key, value: clone(value)}) // which may be sent after the call has ended
	return answer, c.wrapError(action, key, err)
}

// Release is Store.Release.
func (c *client) Release(ctx context.Context, key string) error {
	if checkKey(key) != nil {
		return nil // nobody holds it
	}
	_, _, err := c.roundTrip(ctx, frame{op: opRelease, key: key})
	return c.wrapError("release", key, err)
}

// Get is Store.Get.
func (c *client) Get(ctx context.Context, key string) ([]byte, error) {
	if err := checkKey(key); err != nil {
		return nil, err
	}
	return c.await(ctx, frame{op: opGet, key: key})
}

// Collect is Store.Collect.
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

// await asks for keys that may come late. More than maxWaits such calls wait here
// for one another.
func (c *client) await(ctx context.Context, f frame) ([]byte, error) {
	select {
	case c.waits <- struct{}{}:
	case <-ctx.Done():
		return nil, c.wrapError("waiting for", f.key, ctx.Err())
	case <-c.done:
		return nil, c.wrapError("waiting for", f.key, c.err)
	}
	defer func() { <-c.waits }()
	answer, id, err := c.roundTrip(ctx, f)
	if err != nil && id != 0 && ctx.Err() != nil {
		c.out.send(frame{id: id, op: opCancel}) // before the place is free
	}
	return answer, c.wrapError("waiting for", f.key, err)
}

// Append is Store.Append.
func (c *client) Append(ctx context.Context, log string, value []byte) (int, error) {
	if err := checkAppend(log, value); err != nil {
		return 0, err
	}
	if _, _, err := c.roundTrip(ctx, frame{op: opPing}); err != nil { // who hears nothing shall not speak
		return 0, c.wrapError("append to", log, err)
	}
	answer, err := c.write(ctx, opAppend, "append to", log, value, checkAppend)
	switch {
	case err != nil:
		return 0, err
	case len(answer) != 4:
		return 0, c.wrapError("append to", log, fmt.Errorf("%w: %d bytes for a number", errFrame, len(answer)))
	}
	return int(binary.BigEndian.Uint32(answer)), nil
}

// OnDisconnect is Store.Will.
func (c *client) OnDisconnect(ctx context.Context, log string, value []byte) error {
	_, err := c.write(ctx, opOnDisconnect, "leave a will in", log, value, checkDisconnect)
	return err
}

// List is Store.List.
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

// wrapError says what the client was doing when err happened, and with whom.
func (c *client) wrapError(action, key string, err error) error {
	if err == nil || errors.Is(err, ErrTooLarge) {
		return err
	}
	return fmt.Errorf("rendezvous store at %s: %s %q: %w", c.addr, action, key, err)
}
