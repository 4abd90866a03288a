package rendezvous

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

const (
	// maxUnsent is the number of queued responses at which the server stops reading requests.
	maxUnsent = 64
	// maxWatches limits the concurrent watches of a client.
	maxWatches = 1024
	// closeTimeout limits how long a graceful close waits for the peer.
	closeTimeout = time.Second
	// watchPace times the number of watchers of a prefix is the pause between two batches to each of
	// them. It turns a burst of P writes into a few messages per watcher instead of P.
	watchPace = 100 * time.Microsecond
	// idleTimeout is the time after which the server closes a silent connection, but not its leases.
	idleTimeout = 20 * maxRenewInterval
)

// session is the server side of a connection. One goroutine executes requests, one writes responses,
// and one serves each watch.
type session struct {
	server    *Server
	client    hello
	conn      net.Conn
	namespace string          // prepended to all keys
	replaces  []chan struct{} // done channels of the client's earlier sessions
	out       chan response
	done      chan struct{} // closed when no more requests will be executed

	conds   []Cond // of the transaction being received
	ops     []Op
	txnSize int
	watches map[uint32]context.CancelFunc

	mu       sync.Mutex // held to execute a request, so that shutdown follows its response
	watchers sync.WaitGroup
}

// response is a frame, preceded by one frame for each entry.
type response struct {
	entries []*entry
	frame
}

func (b batch) response(id uint32) response {
	r := response{b.entries, frame{id: id, op: opOK, number: b.revision}}
	if b.snapshot {
		r.op = opSnapshot
	}
	return r
}

func (r response) batch() batch { return batch{r.entries, r.number, r.op == opSnapshot} }

func newSession(s *Server, conn net.Conn, client hello) *session {
	sess := &session{
		server: s, client: client, conn: conn,
		out: make(chan response, maxUnsent), done: make(chan struct{}), watches: make(map[uint32]context.CancelFunc),
	}
	if s.config.AnyJob {
		sum := sha256.Sum256([]byte(client.Job))
		sess.namespace = string(sum[:16])
	}
	sess.send(frame{op: opHello, value: s.hello.encode(conn)})
	return sess
}

// run serves the connection until it ends.
func (s *session) run() {
	for _, done := range s.replaces {
		<-done // a request delayed on an old connection must not overtake newer ones
	}
	s.server.wg.Go(s.writeLoop)
	ctx, cancel := context.WithCancel(context.Background())
	err := s.readLoop(ctx)
	cancel()
	if errors.Is(err, errFrame) {
		s.server.rejections.Record(s.server.config.Log, "rendezvous store dropped a client", s.conn.RemoteAddr(), err)
		s.conn.SetDeadline(time.Now().Add(closeTimeout))
		s.send(frame{op: opDrop, value: []byte(err.Error())})
		io.Copy(io.Discard, s.conn) // closing with unread input could destroy the frame
	}
	close(s.done)
	if s.client.local && err != ErrClosed {
		s.server.wg.Go(s.awaitExit)
	}
}

// awaitExit ends the leases of a disconnected local client as soon as its process is gone.
func (s *session) awaitExit() {
	for backoff := time.Millisecond; s.eachLease(func(LeaseID, *lease) {}); backoff = min(2*backoff, maxBackoff) {
		if s.client.exited() {
			s.eachLease(s.server.table.revoke)
			return
		}
		sleep.UnlessClosed(s.server.table.closed, backoff)
	}
}

// eachLease calls do for the leases last renewed on this session and reports whether there are any.
func (s *session) eachLease(do func(LeaseID, *lease)) (found bool) {
	s.server.table.eachLease(func(id LeaseID, l *lease) {
		if l.holder == s {
			found = true
			do(id, l)
		}
	})
	return found
}

func (s *session) renew(_ LeaseID, l *lease) {
	l.holder = s
	l.schedule(0)
}

func (s *session) overdue(ttl time.Duration) bool {
	if !isDone(s.done) && s.client.starved() {
		return false
	}
	s.server.wg.Go(func() { // a blocked log must not block the table
		s.server.config.Log.Warn("rendezvous lease expired", "client", s.client.label(), "remote", s.conn.RemoteAddr(), "ttl", ttl)
	})
	return true
}

func (s *session) leaseEnded(id LeaseID) {
	if !s.server.isClosing() {
		s.trySend(frame{op: opExpired, lease: id}) // otherwise the next renewal reports it
	}
}

// shutdown announces that the server is closing, once the watches have sent their last changes.
func (s *session) shutdown() {
	defer time.AfterFunc(closeTimeout, func() { s.conn.Close() }).Stop()
	s.mu.Lock()
	s.watchers.Wait()
	s.mu.Unlock()
	s.send(frame{op: opClosed})
	<-s.done
}

func (s *session) send(f frame, entries ...*entry) {
	select {
	case s.out <- response{entries, f}:
	case <-s.done:
	}
}

// trySend drops f if the queue is full.
func (s *session) trySend(f frame) {
	select {
	case s.out <- response{frame: f}:
	default:
	}
}

// writeLoop writes responses. After an error it discards them, so that senders do not block.
func (s *session) writeLoop() {
	w := bufio.NewWriterSize(s.conn, 16<<10)
	for {
		select {
		case <-s.done:
			return
		case r := <-s.out:
			for _, e := range r.entries {
				f := frame{r.id, opPut, e.Revision, e.Lease, e.Key[len(s.namespace):], e.Value}
				if e.deleted {
					f.op = opDelete
				}
				writeFrame(w, f)
			}
			writeFrame(w, r.frame)
			if len(s.out) == 0 && w.Flush() != nil {
				s.conn.Close()
			}
		}
	}
}

func (s *session) readLoop(ctx context.Context) error {
	r := bufio.NewReader(s.conn)
	progress := func() { // renewals may be queued behind a large value
		s.eachLease(s.renew)
		s.trySend(frame{op: opRenew})
	}
	for {
		s.conn.SetDeadline(time.Now().Add(idleTimeout))
		h, err := readHeader(r)
		if err != nil {
			return err
		}
		f, err := h.readBody(r, progress)
		if err == nil {
			err = s.handle(ctx, f)
		}
		if err != nil {
			return err
		}
	}
}

// handle executes one request. An error ends the session.
func (s *session) handle(ctx context.Context, f frame) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.server.isClosing() {
		return nil
	}
	table, ok := s.server.table, frame{id: f.id, op: opOK}
	switch f.op {
	case opPing:
		s.send(ok)
	case opGet, opList:
		r := table.read(s.namespace+f.key, f.op == opList).response(f.id)
		s.send(r.frame, r.entries...)
	case opCond, opPut, opDelete, opDeletePrefix:
		if f.op == opCond {
			s.conds = append(s.conds, Cond{f.key, f.number})
		} else {
			s.ops = append(s.ops, Op{OpKind(f.op - opPut), f.key, f.value, f.lease})
		}
		if s.txnSize += len(f.value); s.txnSize > MaxTxnBytes || max(len(s.conds), len(s.ops)) > MaxTxnOps {
			return fmt.Errorf("%w: oversized transaction", errFrame)
		}
	case opCommit:
		if err := CheckTxn(s.conds, s.ops); err != nil {
			return fmt.Errorf("%w: %w", errFrame, err)
		}
		applied, err := table.txn(s.namespace, s.conds, s.ops)
		s.conds, s.ops, s.txnSize = nil, nil, 0
		if applied {
			ok.number = 1
		}
		s.reply(ok, err)
	case opWatch:
		return s.watch(ctx, f)
	case opCancel:
		if cancel := s.watches[f.id]; cancel != nil {
			cancel()
			delete(s.watches, f.id)
		}
	case opGrant:
		if f.lease == 0 {
			return fmt.Errorf("%w: lease ID is 0", errFrame)
		}
		err := table.grant(s.namespace, f.lease, time.Duration(f.number), s)
		table.withLease(s.namespace, f.lease, s.renew) // in case of a retry
		s.reply(ok, err)
	case opRenew:
		if f.lease != 0 && !table.withLease(s.namespace, f.lease, s.renew) {
			s.leaseEnded(f.lease)
		} else {
			s.send(frame{op: opRenew})
		}
	case opRevoke:
		table.withLease(s.namespace, f.lease, table.revoke)
		s.send(ok)
	case opClose:
		s.eachLease(table.revoke)
		return ErrClosed
	default:
		return fmt.Errorf("%w: op %d from a client", errFrame, f.op)
	}
	return nil
}

// reply sends ok or an error from the table. The final frame reports a shutdown.
func (s *session) reply(ok frame, err error) {
	switch {
	case err == nil:
		s.send(ok)
	case errors.Is(err, ErrLeaseExpired):
		s.send(frame{id: ok.id, op: opExpired})
	case errors.Is(err, ErrTooLarge):
		s.send(frame{id: ok.id, op: opTooLarge, value: []byte(strings.TrimPrefix(err.Error(), ErrTooLarge.Error()+": "))})
	}
}

// watch starts a goroutine that serves the request f.
func (s *session) watch(ctx context.Context, f frame) error {
	if s.watches[f.id] != nil || len(s.watches) >= maxWatches {
		return fmt.Errorf("%w: watch %d with %d active, want a unique ID and at most %d", errFrame, f.id, len(s.watches), maxWatches)
	}
	ctx, s.watches[f.id] = context.WithCancel(ctx)
	id, prefix, after := f.id, s.namespace+f.key, f.number
	s.watchers.Go(func() {
		s.server.table.watch(ctx, prefix, after, func(b batch, watchers int) bool {
			select {
			case s.out <- b.response(id):
			case <-ctx.Done():
			}
			if watchers > 16 && !b.snapshot {
				sleep.For(ctx, min(time.Duration(watchers)*watchPace, closeTimeout/4))
			}
			return true
		})
	})
	return nil
}
