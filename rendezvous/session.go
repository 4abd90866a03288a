package rendezvous

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// session is the server side of a client connection. Its goroutine reads requests and applies them
// to the table. Responses go through the send queue.
type session struct {
	server *Server
	client hello
	conn   net.Conn
	out    *sendQueue
	owner  owner // guarded by the table's lock

	lastSeen atomic.Int64 // time of the last markAlive, relative to the server's start
	timedOut atomic.Bool
	lastPing time.Duration // accessed only by Server.heartbeatLoop

	mu      sync.Mutex
	waiting map[uint32]*waiter // blocked requests by ID
}

func newSession(s *Server, conn net.Conn, client hello) *session {
	sess := &session{server: s, client: client, conn: conn, waiting: make(map[uint32]*waiter)}
	sess.out = newSendQueue(conn, sess.markAlive)
	sess.markAlive()
	return sess
}

// Errors that end a session at the client's request.
var (
	errClientClosed  = errors.New("client closed the session")
	errClientTimeout = errors.New("client timed out waiting for heartbeats")
)

// run serves requests until the connection ends. It then deletes the client's ephemeral keys and,
// unless the close was graceful, appends its disconnect event.
func (s *session) run() {
	err := s.readLoop()
	reason := s.disconnectReason(err)
	if lag := s.server.lag.local(); err == errClientTimeout && lag > s.server.config.heartbeatTimeout/2 {
		s.server.abortAfterStall(lag)
	}
	if reason == reasonProtocol {
		s.closeAndDrain(frame{op: opDrop, value: []byte(err.Error())})
	}
	s.server.table.disconnect(&s.owner, reason)
	s.conn.Close()
	s.mu.Lock()
	waiting := slices.Collect(maps.Values(s.waiting))
	s.mu.Unlock()
	for _, w := range waiting {
		s.server.table.cancel(w)
	}
	s.out.wait()
	// Do not log connections that a client abandons, such as the losers of a parallel dial.
	transient := reason == reasonExited && s.owner.log == ""
	if reason != "" && !transient && !s.server.isClosing() {
		s.server.config.Log.Warn("rendezvous store lost a client", "client", s.client.label(),
			"remote", s.conn.RemoteAddr(), "reason", reason, "err", err, "disconnect_event", s.owner.log != "")
	}
}

// disconnectReason classifies the error that ended the session. It returns "" for a graceful close.
func (s *session) disconnectReason(err error) disconnectReason {
	switch {
	case err == errClientClosed:
		return ""
	case errors.Is(err, errFrame):
		return reasonProtocol
	case isPeerClosed(err) && !s.timedOut.Load():
		return reasonExited
	}
	return reasonTimeout
}

// closeAndDrain sends a final frame and discards input until the client closes, so that a TCP reset
// cannot destroy the frame.
func (s *session) closeAndDrain(f frame) {
	s.beginClose(f)
	io.Copy(io.Discard, s.conn)
	s.conn.Close()
	s.out.wait()
}

// readLoop handles requests until the connection ends.
func (s *session) readLoop() error {
	r := bufio.NewReader(s.conn)
	for {
		h, err := readHeader(r)
		if err != nil {
			return err
		}
		f, err := h.readBody(r, s.markAlive)
		if err != nil {
			return err
		}
		if err := s.handle(f); err != nil {
			return err
		}
		s.out.waitForCapacity()
	}
}

// handle executes one request. An error ends the session.
func (s *session) handle(f frame) error {
	table := s.server.table
	switch f.op {
	case opHeartbeat:
		s.markAlive()
		s.server.lag.recordReply(f.id)
		return nil
	case opPing:
		return s.reply(f.id, nil, nil)
	case opPut:
		stored, err := table.put(f.key, f.value, nil)
		return s.reply(f.id, stored, err)
	case opPutEphemeral:
		stored, err := table.put(f.key, f.value, &s.owner)
		return s.reply(f.id, stored, err)
	case opRelease:
		table.release(f.key, &s.owner)
		return s.reply(f.id, nil, nil)
	case opAppend:
		number, err := table.append(f.key, f.value)
		return s.reply(f.id, binary.BigEndian.AppendUint32(nil, uint32(number)), err)
	case opOnDisconnect:
		return s.reply(f.id, nil, table.onDisconnect(&s.owner, f.key, f.value))
	case opList:
		keys, err := table.list(f.key)
		if err != nil {
			return s.reply(f.id, nil, err)
		}
		packed, err := packKeys(keys)
		return s.reply(f.id, packed, err)
	case opGet, opCollect:
		return s.await(f)
	case opCancel:
		w, _ := s.removeWaiter(f.id)
		table.cancel(w)
		return nil
	case opClose:
		return errClientClosed
	case opTimeout:
		return errClientTimeout
	}
	return fmt.Errorf("%w: op %d from a client", errFrame, f.op)
}

// await registers a watch for an opGet or opCollect request.
func (s *session) await(f frame) error {
	n, err := 0, checkKey(f.key)
	if f.op == opCollect {
		if len(f.value) != 4 {
			return fmt.Errorf("%w: count has %d bytes, want 4", errFrame, len(f.value))
		}
		n = int(binary.BigEndian.Uint32(f.value))
		err = checkCollect(f.key, n)
	}
	if err != nil {
		return s.reply(f.id, nil, err)
	}
	s.mu.Lock()
	_, duplicate := s.waiting[f.id]
	waiting := len(s.waiting)
	s.waiting[f.id] = nil
	s.mu.Unlock()
	if duplicate || waiting >= maxWaits {
		return fmt.Errorf("%w: request %d with %d outstanding, want a unique ID and at most %d", errFrame, f.id, waiting, maxWaits)
	}
	w := s.server.table.wait(f.key, n, func(found *watchResult, err error) { s.completeWait(f, found, err) })
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, waits := s.waiting[f.id]; waits {
		s.waiting[f.id] = w
	}
	return nil
}

// completeWait sends the response to a blocked request. It runs with the table locked.
func (s *session) completeWait(f frame, found *watchResult, err error) {
	if _, waits := s.removeWaiter(f.id); !waits || err != nil {
		return // canceled, or the final frame will report the shutdown
	}
	if f.op == opGet {
		s.out.send(frame{id: f.id, op: opOK, value: found.values[0]})
		return
	}
	packed := found.pack()
	var parts []frame
	for len(packed) > MaxValue {
		parts = append(parts, frame{id: f.id, op: opMore, value: packed[:MaxValue]})
		packed = packed[MaxValue:]
	}
	s.out.send(append(parts, frame{id: f.id, op: opOK, value: packed})...)
}

// removeWaiter unregisters a blocked request and reports whether it existed.
func (s *session) removeWaiter(id uint32) (w *waiter, waits bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w, waits = s.waiting[id]
	delete(s.waiting, id)
	return w, waits
}

// reply sends the response to request id. Exceeding a size limit fails only the request; other
// invalid requests return an error that ends the session.
func (s *session) reply(id uint32, value []byte, err error) error {
	switch {
	case err == nil:
		s.out.send(frame{id: id, op: opOK, value: value})
	case errors.Is(err, ErrTooLarge):
		s.out.send(frame{id: id, op: opFail, value: []byte(err.Error())})
	case !errors.Is(err, ErrClosed): // the final frame reports ErrClosed
		return fmt.Errorf("%w: %w", errFrame, err)
	}
	return nil
}

// beginClose sends a final frame and closes the connection after closeTimeout.
func (s *session) beginClose(f frame) {
	s.out.sendLast(f)
	time.AfterFunc(closeTimeout, func() { s.conn.Close() })
}
