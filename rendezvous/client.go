package rendezvous

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"
)

// maxWaits limits the Get and Collect requests that one client has blocked on the server.
const maxWaits = 1024

// client implements Store over TCP. Calls queue a request and wait for the reader goroutine to
// deliver the response.
type client struct {
	conn     net.Conn
	addr     string // for error messages
	detector *failureDetector
	out      *sendQueue
	waits    chan struct{} // semaphore that enforces maxWaits
	done     chan struct{} // closed after err is set
	err      error

	reader sync.WaitGroup

	mu      sync.Mutex
	closed  bool
	nextID  uint32
	pending map[uint32]*call // by request ID
}

// call is a request awaiting its response.
type call struct {
	parts    []byte // accumulated opMore fragments
	response chan frame
}

// newClient takes ownership of conn, which has completed the handshake, and applies the given
// heartbeat timeout.
func newClient(conn net.Conn, addr string, server hello, timeout time.Duration) *client {
	c := &client{
		conn:     conn,
		addr:     addr,
		detector: &failureDetector{conn: conn, server: server, timeout: timeout},
		out:      newSendQueue(conn, func() {}),
		waits:    make(chan struct{}, maxWaits),
		done:     make(chan struct{}),
		pending:  make(map[uint32]*call),
	}
	c.reader.Go(c.readLoop)
	return c
}

// roundTrip sends f with a new request ID and waits for the response.
func (c *client) roundTrip(ctx context.Context, f frame) (value []byte, id uint32, err error) {
	req := &call{response: make(chan frame, 1)}
	if f.id, err = c.addPending(ctx, req); err != nil {
		return nil, 0, err
	}
	defer c.removePending(f.id)
	c.out.send(f)
	var resp frame
	select {
	case resp = <-req.response:
	case <-ctx.Done():
		return nil, f.id, ctx.Err()
	case <-c.done:
		select {
		case resp = <-req.response: // arrived before the connection closed
		default:
			return nil, f.id, c.err
		}
	}
	if resp.op == opFail {
		return nil, f.id, fmt.Errorf("%w: %s", ErrTooLarge, sanitize(string(resp.value)))
	}
	return resp.value, f.id, nil
}

// addPending registers a call and returns its request ID.
func (c *client) addPending(ctx context.Context, req *call) (uint32, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, c.err
	}
	c.nextID++
	c.pending[c.nextID] = req
	return c.nextID, nil
}

// removePending unregisters a call. A late response is discarded.
func (c *client) removePending(id uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, id)
}

// readLoop delivers responses and echoes heartbeats until the connection closes.
func (c *client) readLoop() {
	defer c.conn.Close()
	r := bufio.NewReader(c.detector)
	for {
		f, err := readFrame(r)
		switch {
		case err != nil:
			c.connectionLost(err)
			return
		case f.op == opHeartbeat && len(f.value) == 4:
			c.detector.lag = time.Duration(binary.BigEndian.Uint32(f.value)) * time.Millisecond
			c.out.send(f)
		case f.op == opClosed:
			c.stop(fmt.Errorf("%w by its server", ErrClosed))
			return
		case f.op == opDrop:
			c.stop(&LostError{Dropped: true, Reason: "server dropped this client: " + sanitize(string(f.value))})
			return
		case f.op == opAbort:
			c.stop(&LostError{Reason: "server aborted: " + sanitize(string(f.value))})
			return
		default:
			c.deliver(f)
		}
	}
}

// deliver passes a response or a fragment to its pending call.
func (c *client) deliver(f frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	req := c.pending[f.id]
	switch {
	case req == nil: // canceled
	case f.op == opMore:
		req.parts = append(req.parts, f.value...)
	default:
		delete(c.pending, f.id)
		if req.parts != nil {
			f.value = append(req.parts, f.value...)
		}
		req.response <- f
	}
}

// connectionLost stops the client after a read error.
func (c *client) connectionLost(err error) {
	lost := &LostError{Exited: isPeerClosed(err), Reason: err.Error()}
	switch {
	case c.detector.recentlyStalled():
		lost.Exited, lost.Dropped = false, true
		lost.Reason = fmt.Sprintf("this process was declared failed after stalling for about %v",
			(c.detector.timeout + c.detector.stall).Round(time.Second))
	case lost.Exited:
		lost.Reason = "the store server process exited"
	}
	if c.stop(lost) && errors.Is(err, errHeartbeatTimeout) {
		timer := time.AfterFunc(closeTimeout, func() { c.conn.Close() })
		defer timer.Stop()
		c.out.sendLast(frame{op: opTimeout})
		c.out.wait()
	}
}

// stop fails all current and future calls with err. It reports whether the client was still open.
func (c *client) stop(err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.closed, c.err = true, err
	close(c.done)
	return true
}

// closeError returns the error that stopped the client, or nil.
func (c *client) closeError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Close implements [Store]. It blocks for at most closeTimeout.
func (c *client) Close() error {
	if c.stop(ErrClosed) {
		timer := time.AfterFunc(closeTimeout, func() { c.conn.Close() }) // in case the server hangs
		defer timer.Stop()
		c.out.sendLast(frame{op: opClose}) // best effort
	}
	c.reader.Wait()
	c.out.wait()
	return nil
}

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
