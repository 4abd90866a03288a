package rdzv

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
	// maxUnsaved is the number of responses that wait for a save at which the server stops reading requests.
	maxUnsaved = 1024
	// closeTimeout limits how long a graceful close waits for the peer.
	closeTimeout = time.Second
	// idleTimeout is the time after which the server closes a silent connection, but not its leases.
	idleTimeout = 40 * maxTick
	// namespaceSize is the length of a job's key prefix. It is fixed, so that no namespace is a
	// prefix of another.
	namespaceSize = 16
)

// If a prefix has many watchers, the server pauses after each batch that it sends to one of them, so that
// changes accumulate. When n ranks each write a key at about the same time, each watcher then gets a few
// messages instead of n.
const (
	maxUnpacedWatchers = 16
	pausePerWatcher    = 100 * time.Microsecond
	maxWatchPause      = closeTimeout / 4 // a shutdown waits for the pause
)

// session is the server side of a connection. One goroutine executes requests (run), one writes
// responses (writeLoop), and one serves each watch (serveWatch).
//
//	admitted
//	   | the client's earlier sessions are done
//	   v
//	serving --opClose: revoke the client's leases-----------------------------------> done
//	   +------the connection fails, is idle, or is replaced (Server.admit)----------> done
//	   +------protocol violation--> dropping: send opDrop, discard input -----+
//	   +------Server.Close--------> closing: finish watches, send opClosed ---+
//	                                                                          |
//	                                the client disconnects, or closeTimeout   +-----> done
//
// Watches and a partly received transaction end with the session. Leases do not: they pass to the
// session on which the client next renews them.
type session struct {
	server    *Server
	client    hello
	conn      net.Conn
	socket    *pulseConn      // underneath conn
	namespace string          // prepended to all keys
	replaces  []chan struct{} // done channels of the client's earlier sessions
	out       chan response   // to writeLoop
	unsaved   chan struct{}   // has an element for each response that waits for a save
	done      chan struct{}   // closed when no more requests will be executed
	candidacy candidacy

	// Used only by the goroutine that executes requests.
	txn      pendingTxn
	dropping bool
	watches  map[uint32]context.CancelFunc // by request ID

	// mu is held to execute a request. Once shutdown has acquired it, the last response has been
	// queued and no more watchers start.
	mu       sync.Mutex
	watchers sync.WaitGroup
}

func newSession(server *Server, conn net.Conn, socket *pulseConn, client hello) *session {
	s := &session{
		server:  server,
		client:  client,
		conn:    conn,
		socket:  socket,
		out:     make(chan response, maxUnsent),
		unsaved: make(chan struct{}, maxUnsaved),
		done:    make(chan struct{}),
		watches: make(map[uint32]context.CancelFunc),

		candidacy: candidacy{adopted: make(chan []byte, 1)},
	}
	if server.config.AnyJob {
		sum := sha256.Sum256([]byte(client.Job))
		s.namespace = string(sum[:namespaceSize])
	}

	greeting := server.hello
	if !server.emptySince.IsZero() {
		greeting.EmptyFor = time.Since(server.emptySince).Milliseconds() + 1
	}

	// Queued now so that it is the first frame, but written only if the session runs.
	s.send(frame{op: opHello, value: greeting.encode(conn)})
	return s
}

// run serves the connection until it ends.
func (s *session) run() {
	for _, done := range s.replaces {
		<-done // a request delayed on an old connection must not overtake newer ones
	}

	s.server.wg.Go(s.writeLoop)
	ctx, cancelWatches := context.WithCancel(context.Background())
	err := s.readLoop(ctx)
	cancelWatches()

	if errors.Is(err, errFrame) {
		s.drop(err)
	}
	close(s.done)

	closedByClient := err == ErrClosed
	if s.client.local && !closedByClient {
		s.server.wg.Go(s.awaitExit)
	}
}

// drop tells a client that it has violated the protocol, and waits for it to disconnect.
func (s *session) drop(reason error) {
	s.server.rejections.Record(s.server.config.Log, "rendezvous store dropped a client", s.conn.RemoteAddr(), reason)
	s.dropping = true
	s.conn.SetDeadline(time.Now().Add(closeTimeout))
	s.send(frame{op: opDrop, value: []byte(reason.Error())})
	io.Copy(io.Discard, s.conn) // closing with unread input could destroy the frame
}

// shutdown announces that the server is closing, once the watches have sent their last changes. The
// table must be closed already, which makes the watches return.
func (s *session) shutdown() {
	// If the client does not read or disconnect, closing the connection ends each wait below.
	timeout := time.AfterFunc(closeTimeout, func() { s.conn.Close() })
	defer timeout.Stop()

	s.mu.Lock()
	s.watchers.Wait()
	s.mu.Unlock()

	last := frame{op: opClosed}
	if successor := s.candidacy.moved; successor != nil {
		last = frame{op: opMoved, value: successor}
	}
	s.send(last)
	<-s.done
}

// readLoop executes requests until one ends the session or the connection fails. It returns ErrClosed
// after opClose. ctx bounds the watches that it starts.
func (s *session) readLoop(ctx context.Context) error {
	r := bufio.NewReader(s.conn)
	for {
		s.conn.SetDeadline(time.Now().Add(idleTimeout))
		h, err := readHeader(r)
		if err != nil {
			return err
		}
		f, err := h.readBody(r, s.renewAll)
		if err != nil {
			return err
		}
		if err := s.handle(ctx, f); err != nil {
			return err
		}
	}
}

// handle executes one request. An error ends the session.
func (s *session) handle(ctx context.Context, f frame) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	neededInHandover := f.op == opAdopted || f.op == opRenew || f.op == opClose
	if s.server.isClosing() && !neededInHandover {
		return nil // opClosed or opMoved answers all outstanding requests
	}

	table := s.server.table
	switch f.op {
	case opPing:
		s.handlePing(f)
	case opGet, opList:
		snapshot := table.read(s.namespace+f.key, f.op == opList)
		s.sendWhenSaved(snapshot.response(f.id))
	case opCond, opPut, opDelete, opDeletePrefix:
		return s.txn.add(f)
	case opCommit:
		return s.handleCommit(f)
	case opWatch:
		return s.handleWatch(ctx, f)
	case opCancel:
		s.handleCancel(f)
	case opGrant:
		return s.handleGrant(f)
	case opRenew:
		s.handleRenew(f)
	case opRevoke:
		s.handleRevoke(f)
	case opVolunteer:
		return s.handleVolunteer(f)
	case opAdopted:
		return s.handleAdopted(f)
	case opClose:
		s.eachLease(table.revoke)
		return ErrClosed
	default:
		return fmt.Errorf("%w: op %d from a client", errFrame, f.op)
	}
	return nil
}

// holderHungUp is the number in the answer to a ping that names a lease whose holder has hung up.
const holderHungUp = 1

func (s *session) handlePing(f frame) {
	answer := frame{id: f.id, op: opOK}
	s.server.table.withLease(s.namespace, f.lease, func(_ LeaseID, l *lease) {
		if holder, ok := l.holder.(*session); ok && holder.socket.hungUp.Load() {
			answer.number = holderHungUp
		}
	})
	s.send(answer)
}

func (s *session) handleCommit(f frame) error {
	// The client makes the same check, so a failure is a protocol violation.
	if err := CheckTxn(s.txn.conds, s.txn.ops); err != nil {
		return fmt.Errorf("%w: %w", errFrame, err)
	}

	applied, err := s.server.table.txn(s.namespace, s.txn.conds, s.txn.ops)
	s.txn = pendingTxn{}

	success := frame{id: f.id, op: opOK}
	if applied {
		success.number = txnApplied
	}
	s.reply(success, err)
	return nil
}

func (s *session) handleWatch(ctx context.Context, f frame) error {
	if s.watches[f.id] != nil {
		return fmt.Errorf("%w: watch %d is already active", errFrame, f.id)
	}
	if len(s.watches) >= maxWatches {
		s.reply(frame{id: f.id}, fmt.Errorf("%w: more than %d concurrent watches", ErrTooLarge, maxWatches))
		return nil
	}

	ctx, cancel := context.WithCancel(ctx)
	s.watches[f.id] = cancel

	// The goroutine must not retain f, whose value may be large.
	id := f.id
	prefix := s.namespace + f.key
	after := f.number
	s.watchers.Go(func() { s.serveWatch(ctx, id, prefix, after) })
	return nil
}

// serveWatch answers request id with the changes after a revision, until ctx is done or the table is
// closed.
func (s *session) serveWatch(ctx context.Context, id uint32, prefix string, after int64) {
	s.server.table.watch(ctx, prefix, after, func(b batch, watchers int) bool {
		if saved := s.server.table.awaitSaved(ctx); !saved {
			return false
		}
		select {
		case s.out <- b.response(id):
		case <-ctx.Done():
		}

		if watchers > maxUnpacedWatchers && !b.snapshot {
			pause := min(time.Duration(watchers)*pausePerWatcher, maxWatchPause)
			sleep.For(ctx, pause)
		}
		return true
	})
}

func (s *session) handleCancel(f frame) {
	if cancel := s.watches[f.id]; cancel != nil {
		cancel()
		delete(s.watches, f.id)
	}
}

func (s *session) handleGrant(f frame) error {
	if f.lease == 0 {
		return fmt.Errorf("%w: lease ID is 0", errFrame)
	}

	table := s.server.table
	err := table.grant(s.namespace, f.lease, time.Duration(f.number), s)
	table.withLease(s.namespace, f.lease, s.renew) // after a retry, an earlier session may hold it
	s.reply(frame{id: f.id, op: opOK}, err)
	return nil
}

func (s *session) handleRevoke(f frame) {
	table := s.server.table
	found := table.withLease(s.namespace, f.lease, table.revoke)
	if !found && s.server.isClosing() {
		return // the lease may have passed to the next server, where the client repeats the request
	}
	s.reply(frame{id: f.id, op: opOK}, nil)
}

// handleRenew renews a lease. Lease 0 only tests the connection.
func (s *session) handleRenew(f frame) {
	if f.lease != 0 {
		found := s.server.table.withLease(s.namespace, f.lease, s.renew)
		if !found && !s.server.isClosing() {
			s.leaseEnded(f.lease)
			return
		}
	}
	s.send(frame{op: opRenew})
}

// renew makes s the holder of l and restarts its TTL. The caller holds the table's lock.
func (s *session) renew(_ LeaseID, l *lease) {
	l.holder = s
	l.startPeriod(0)
	s.server.busy.shortenDeadline(answerTimeout(l.ttl))
	s.socket.coverFor(answerTimeout(l.ttl))
}

// handlePulse is called by the reader for a client that is too busy to send renewals.
func (s *session) handlePulse() {
	if s.dropping {
		return
	}
	s.renewAll()
	s.conn.SetDeadline(time.Now().Add(idleTimeout))
}

// renewAll acts as if the client had renewed all its leases. It is called while a large value
// arrives, because the real renewals may be queued behind it.
func (s *session) renewAll() {
	s.eachLease(s.renew)
	s.trySend(frame{op: opRenew})
}

// eachLease calls do, with the table locked, for the leases last renewed on this session.
func (s *session) eachLease(do func(LeaseID, *lease)) {
	s.server.table.eachLease(func(id LeaseID, l *lease) {
		if l.holder == s {
			do(id, l)
		}
	})
}

func (s *session) holdsLeases() bool {
	found := false
	s.eachLease(func(LeaseID, *lease) { found = true })
	return found
}

// awaitExit ends the leases of a disconnected local client as soon as its process is gone. It gives
// up when they have ended or passed to a new session.
func (s *session) awaitExit() {
	for backoff := time.Millisecond; s.holdsLeases(); backoff = nextBackoff(backoff) {
		if s.client.exited() {
			s.eachLease(s.server.table.revoke)
			return
		}
		sleep.UnlessClosed(s.server.table.closed, backoff)
	}
}

// overdue implements holder. It spares a connected client that only lacks CPU time.
func (s *session) overdue(ttl time.Duration) bool {
	connected := !isDone(s.done)
	if connected && s.client.starved() {
		return false
	}

	s.server.wg.Go(func() { // a blocked log must not block the table
		s.server.config.Log.Warn("rendezvous lease expired",
			"client", s.client.label(), "remote", s.conn.RemoteAddr(), "ttl", ttl)
	})
	return true
}

// leaseEnded implements holder, and tells the client that its lease has ended. If the queue is full, the
// notice is dropped, and the client learns of the end from the answer to its next renewal.
func (s *session) leaseEnded(id LeaseID) {
	if !s.server.isClosing() {
		s.trySend(frame{op: opExpired, lease: id})
	}
}

// reply sends success if err is nil, and otherwise err, an error from the table, under the same ID. It
// sends nothing for errShutdown, which opClosed reports.
//
// An executed request is answered even while the server is closing. The exception is a durable server,
// which disconnects immediately; its clients retry after the restart.
func (s *session) reply(success frame, err error) {
	switch {
	case err == nil:
		s.sendWhenSaved(response{frame: success})
	case errors.Is(err, ErrLeaseExpired):
		s.sendWhenSaved(response{frame: frame{id: success.id, op: opExpired}})
	case errors.Is(err, errNotSaved):
		s.send(errorFrame(success.id, opNotSaved, errNotSaved, err))
	case errors.Is(err, ErrTooLarge):
		s.send(errorFrame(success.id, opTooLarge, ErrTooLarge, err))
	}
}

// errorFrame encodes err without the text of its kind, which the client adds again.
func errorFrame(id uint32, op op, kind, err error) frame {
	detail := strings.TrimPrefix(err.Error(), kind.Error()+": ")
	return frame{id: id, op: op, value: []byte(detail)}
}

// sendWhenSaved queues r once all changes so far are saved, so that a client never learns of a change that a
// crash could undo. If saving fails, it queues an error instead. It waits in the background, so that a slow
// disk does not delay the renewals that follow on this connection.
func (s *session) sendWhenSaved(r response) {
	pending := s.server.table.pendingSave()
	if pending == nil {
		s.sendResponse(r)
		return
	}

	select {
	case s.unsaved <- struct{}{}:
	case <-s.server.table.closed:
		return
	}
	s.server.wg.Go(func() {
		defer func() { <-s.unsaved }()

		select {
		case <-pending.done:
		case <-s.done:
			return
		}
		if pending.err != nil {
			s.reply(r.frame, pending.err)
			return
		}
		s.sendResponse(r)
	})
}

// send queues a response without entries.
func (s *session) send(f frame) { s.sendResponse(response{frame: f}) }

// sendResponse queues r. It blocks while the queue is full, so the table must not be locked.
func (s *session) sendResponse(r response) {
	select {
	case s.out <- r:
	case <-s.done:
	}
}

// trySend is like send, but drops f if the queue is full.
func (s *session) trySend(f frame) {
	select {
	case s.out <- response{frame: f}:
	default:
	}
}

// writeLoop writes responses. After an error it discards them, so that senders do not block.
func (s *session) writeLoop() {
	w := bufio.NewWriterSize(s.conn, bufferSize)
	for {
		select {
		case <-s.done:
			return
		case r := <-s.out:
			s.writeResponse(w, r)
		}

		if len(s.out) > 0 {
			continue // flush once for all queued responses
		}
		if err := w.Flush(); err != nil {
			s.conn.Close() // ends readLoop
		}
	}
}

func (s *session) writeResponse(w *bufio.Writer, r response) {
	for _, e := range r.entries {
		f := frame{
			id:     r.id,
			op:     opPut,
			number: e.Revision,
			lease:  e.Lease,
			key:    e.Key[len(s.namespace):],
			value:  e.Value,
		}
		if e.deleted {
			f.op = opDelete
		}
		writeFrame(w, f)
	}
	writeFrame(w, r.frame)
}

// pendingTxn collects the frames that precede opCommit.
type pendingTxn struct {
	conds []Cond
	ops   []Op
	size  int // bytes of all values
}

// add appends a condition or an operation. It checks the limits at once, so that a client that never
// commits cannot exhaust the server's memory.
func (p *pendingTxn) add(f frame) error {
	if f.op == opCond {
		p.conds = append(p.conds, Cond{Key: f.key, Revision: f.number})
	} else {
		kind := OpKind(f.op - opPut) // the ops from opPut on are in the order of OpKind
		p.ops = append(p.ops, Op{Kind: kind, Key: f.key, Value: f.value, Lease: f.lease})
	}
	p.size += len(f.value)

	if p.size > MaxTxnBytes || len(p.conds) > MaxTxnOps || len(p.ops) > MaxTxnOps {
		return fmt.Errorf("%w: oversized transaction", errFrame)
	}
	return nil
}

// response is a frame from the server, preceded on the wire by one frame for each entry.
type response struct {
	entries []*entry
	frame
}

// response returns b as the answer to request id.
func (b batch) response(id uint32) response {
	last := frame{id: id, op: opOK, number: b.revision}
	if b.snapshot {
		last.op = opSnapshot
	}
	return response{entries: b.entries, frame: last}
}

// batch is the inverse of batch.response.
func (r response) batch() batch {
	return batch{entries: r.entries, revision: r.number, snapshot: r.op == opSnapshot}
}

// err returns the error that session.reply encoded in r, or nil.
func (r response) err() error {
	switch r.op {
	case opExpired:
		return ErrLeaseExpired
	case opNotSaved:
		return fmt.Errorf("%w: %s", errNotSaved, sanitize(string(r.value)))
	case opTooLarge:
		return fmt.Errorf("%w: %s", ErrTooLarge, sanitize(string(r.value)))
	}
	return nil
}
