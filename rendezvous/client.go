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

// maxWaits is how many calls of one client may wait for keys at the server.
const maxWaits = 1024

// client is a rank's end of a TCP store. Its one goroutine reads; calls post
// their frames and wait for it. The methods of Store are in calls.go.
type client struct {
	conn     net.Conn
	addr     string // as it was dialled, for errors
	detector *failureDetector
	out      *sendQueue
	waits    chan struct{} // one for each call that waits for keys at the server
	done     chan struct{} // closed when the client ends, after err is set
	err      error

	reader sync.WaitGroup

	mu      sync.Mutex
	closed  bool
	nextID  uint32
	pending map[uint32]*call // without an answer, by id
}

// call is a call that waits for its answer.
type call struct {
	parts    []byte // what came of a long one
	response chan frame
}

// newClient takes over conn, by which server has greeted. limit is how long the server may be silent.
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

// roundTrip sends f under a new id and waits for the answer.
func (c *client) roundTrip(ctx context.Context, f frame) (answer []byte, id uint32, err error) {
	a := &call{response: make(chan frame, 1)}
	if f.id, err = c.addPending(ctx, a); err != nil {
		return nil, 0, err
	}
	defer c.removePending(f.id)
	c.out.send(f)
	var resp frame
	select {
	case resp = <-a.response:
	case <-ctx.Done():
		return nil, f.id, ctx.Err()
	case <-c.done:
		select {
		case resp = <-a.response: // it came before the end
		default:
			return nil, f.id, c.err
		}
	}
	if resp.op == opFail {
		return nil, f.id, fmt.Errorf("%w: %s", ErrTooLarge, sanitize(string(resp.value)))
	}
	return resp.value, f.id, nil
}

// addPending gives a an id, unless there will be no answer.
func (c *client) addPending(ctx context.Context, a *call) (uint32, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, c.err
	}
	c.nextID++
	c.pending[c.nextID] = a
	return c.nextID, nil
}

// removePending forgets id; an answer that still comes is dropped.
func (c *client) removePending(id uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, id)
}

// readLoop hands answers to those who wait, until the connection ends.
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
			c.stop(&LostError{Dropped: true, Reason: "its server dropped this client: " + sanitize(string(f.value))})
			return
		case f.op == opAbort:
			c.stop(&LostError{Reason: "its server gave up: " + sanitize(string(f.value))})
			return
		default:
			c.deliver(f)
		}
	}
}

// deliver gives an answer, or a part of one, to the call that waits for it.
func (c *client) deliver(f frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	a := c.pending[f.id]
	switch {
	case a == nil: // nobody waits any more
	case f.op == opMore:
		a.parts = append(a.parts, f.value...)
	default:
		delete(c.pending, f.id)
		if a.parts != nil {
			f.value = append(a.parts, f.value...)
		}
		a.response <- f
	}
}

// connectionLost ends the client because its connection failed.
func (c *client) connectionLost(err error) {
	lost := &LostError{Exited: isPeerClosed(err), Reason: err.Error()}
	switch {
	case c.detector.recentlyStalled():
		lost.Exited, lost.Dropped = false, true
		lost.Reason = fmt.Sprintf("this process itself did not run for about %v, and the others have given it up", (c.detector.timeout + c.detector.stall).Round(time.Second))
	case lost.Exited:
		lost.Reason = "the process that served it ended"
	}
	if c.stop(lost) && errors.Is(err, errHeartbeatTimeout) {
		timer := time.AfterFunc(closeTimeout, func() { c.conn.Close() })
		defer timer.Stop()
		c.out.sendLast(frame{op: opTimeout})
		c.out.wait()
	}
}

// stop ends the client with err unless it has ended, and says whether it did.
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

// closeError is why the client has ended, or nil.
func (c *client) closeError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Close is Store.Close. It takes a second at most.
func (c *client) Close() error {
	if c.stop(ErrClosed) {
		timer := time.AfterFunc(closeTimeout, func() { c.conn.Close() }) // whatever a stuck server keeps us from
		defer timer.Stop()
		c.out.sendLast(frame{op: opClose}) // a server that is gone needs none
	}
	c.reader.Wait()
	c.out.wait()
	return nil
}
