package rdzv

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// client implements Store over a succession of TCP connections to one server, or to those that it hands
// the store over to.
//
//	               the connection fails (detach)
//	--> connected ---------------------------> reconnecting
//	       |      <---------------------------      |
//	       |       a dial succeeds (attach)         |
//	       | opClosed or opDrop                     | a server without a State has exited or is
//	       |                                        | shutting down, or another has replaced it
//	       +----------------> lost <----------------+
//
//	connected or reconnecting --Close--> closed
//
// The goroutine in run makes all transitions except the last. Lost and closed are final, and end all leases of
// the client. A failed connection alone proves nothing about the store, because a proxy may have reset it.
// Calls therefore wait while the client reconnects and then repeat their requests (retry).
type client struct {
	addr       string    // for error messages
	localAddr  net.Addr  // of the first connection
	remoteAddr net.Addr  // of the first connection
	server     hello     // the server that the client first connected to
	emptySince time.Time // see EmptySince
	dialed     string    // the address that was passed to Dial
	config     ClientConfig
	secured    bool            // see Authenticated
	ctx        context.Context // its cause is ErrClosed or ErrLost
	stop       context.CancelCauseFunc
	wg         sync.WaitGroup

	current   atomic.Pointer[hello] // the server that has the store now
	homes     []endpoint            // where to dial that server: all its addresses, or the one that has worked; used only by run
	embedding embedding

	// signsOfLife counts the evidence that the server is still serving this client: answers to renewals, parts
	// of a long response that such an answer may be queued behind, and the pulses of a busy server. Other frames
	// do not count, because the updates of a watch keep arriving even if nothing that the client sends gets
	// through.
	signsOfLife atomic.Uint64
	pulsedAt    atomic.Pointer[time.Time] // when the latest pulse of the server has arrived; nil if none has

	busy   *busyDetector
	socket atomic.Pointer[pulseConn] // of the latest connection

	mu          sync.Mutex                     // acquired before a connection's
	conn        *clientConn                    // nil while disconnected
	connected   chan struct{}                  // closed when conn is set
	lastErr     error                          // why conn is nil
	leases      map[LeaseID]context.CancelFunc // stops the keepAlive and closes Lease.Expired
	shortestTTL time.Duration                  // of all leases so far; paces reconnection
}

// newClient takes ownership of the connection of a successful attempt.
func newClient(dialer storeDialer, a attempt) *client {
	c := &client{
		addr:        a.endpoint.addr,
		localAddr:   a.conn.LocalAddr(),
		remoteAddr:  a.conn.RemoteAddr(),
		server:      a.server,
		dialed:      dialer.name,
		config:      dialer.ClientConfig,
		secured:     launcher.Launch{Token: a.endpoint.token, TLS: dialer.TLS}.HasCredentials(),
		connected:   make(chan struct{}),
		leases:      make(map[LeaseID]context.CancelFunc),
		shortestTTL: idleTTL,
	}
	c.ctx, c.stop = context.WithCancelCause(context.Background())
	if age := a.server.EmptyFor; age > 0 {
		c.emptySince = time.Now().Add(-time.Duration(age) * time.Millisecond)
	}

	first := c.attach(a)

	sendPulse := func(time.Duration) { c.socket.Load().pulse(0) }
	c.busy = newBusyDetector(idleTTL, sendPulse)
	c.wg.Go(func() { c.run(first, &dialer) })

	const connectionOnly LeaseID = 0 // see keepAlive
	c.wg.Go(func() { newKeepAlive(c, connectionOnly, idleTTL).run(c.ctx) })
	return c
}

// run serves cc and its successors until the client is closed or the store is lost.
func (c *client) run(cc *clientConn, dialer *storeDialer) {
	defer c.busy.stop()
	for cc != nil {
		c.serve(cc)
		cc = c.reconnect(dialer)
	}
}

// attach makes the connection of a the current one and resumes the leases on it.
func (c *client) attach(a attempt) *clientConn {
	c.mu.Lock()
	defer c.mu.Unlock()

	home := a.endpoint
	home.server = a.server.Server // no other server has this client's keys and leases
	c.homes = []endpoint{home}
	c.current.Store(&a.server) // a restarted server is another process

	a.socket.onPulse = func() {
		c.signsOfLife.Add(1)
		c.pulsedAt.Store(new(time.Now()))
	}
	a.socket.coverFor(c.shortestTTL / 2)
	c.socket.Store(a.socket)
	c.conn = newClientConn(a, &c.signsOfLife)
	for id := range c.leases {
		c.conn.send(frame{op: opRenew, lease: id})
	}
	close(c.connected)
	return c.conn
}

// detach ends the current connection, cc, after its reader has returned err.
func (c *client) detach(cc *clientConn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	cc.fail(err)
	c.conn = nil
	c.connected = make(chan struct{})
	c.lastErr = context.Cause(cc.ctx) // not err if keepAlive failed the connection first
	close(cc.done)
}

// serve runs a connection until it ends.
func (c *client) serve(cc *clientConn) {
	c.wg.Go(cc.writeLoop)

	// After Close, the reader goes on until the server has revoked the leases and disconnected.
	unregister := context.AfterFunc(c.ctx, func() {
		cc.conn.SetDeadline(time.Now().Add(closeTimeout))
		cc.send(frame{op: opClose})
	})
	defer unregister()

	err := c.readLoop(cc)

	// If the store is lost, stop the client before detach wakes the callers, so that they return ErrLost instead
	// of retrying.
	switch {
	case errors.Is(err, errShutdown):
		c.lose(err)
	case errors.Is(err, ErrLost): // the server has dropped only this client
		c.stop(err)
	}
	c.detach(cc, err)
}

// readLoop dispatches the frames that arrive on cc, until it fails or the server sends a final one.
func (c *client) readLoop(cc *clientConn) error {
	r := bufio.NewReaderSize(cc, bufferSize)
	for {
		// Wait for the frame to begin, so that clientConn.Read can tell the first read of a response from
		// the later ones.
		if _, err := r.Peek(1); err != nil {
			return err
		}
		cc.inResponse = true
		f, err := readFrame(r)
		if err != nil {
			return err
		}
		cc.inResponse = f.isEntry()

		switch {
		case f.op == opClosed:
			return errShutdown
		case f.op == opMoved:
			return c.follow(cc, f)
		case f.op == opVacancy && f.id == 0: // with an ID, it answers opVolunteer
			c.wg.Go(func() { c.answerVacancy(cc) })
		case f.op == opDrop:
			return fmt.Errorf("%w: server dropped this client: %s", ErrLost, sanitize(string(f.value)))
		case f.op == opRenew:
			c.signsOfLife.Add(1)
		case f.op == opExpired && f.id == 0: // with an ID, it answers a transaction
			c.endLease(f.lease)
		default:
			cc.deliver(f)
		}
	}
}

// reconnect dials the server until it succeeds. It returns nil if the client is closed or the store
// is lost.
func (c *client) reconnect(dialer *storeDialer) *clientConn {
	backoff := time.Millisecond
	for tries := 0; ; tries++ {
		c.mu.Lock()
		ttl := c.shortestTTL
		c.mu.Unlock()

		sleep.For(c.ctx, min(backoff, ttl/ticksPerTTL))
		backoff = nextBackoff(backoff)
		if server := c.current.Load(); server.gone() {
			c.lose(fmt.Errorf("%w: the store server process exited: %s", ErrLost, server.label()))
		}
		if c.ctx.Err() != nil {
			return nil
		}

		ctx, cancel := context.WithTimeout(c.ctx, redialTimeout(ttl, tries))
		targets := c.homes
		if !c.Moved() {
			targets = []endpoint{redialTarget(ctx, dialer, c.homes[0], tries)}
		}
		dialer.attempt++
		a := dialer.tryAll(ctx, targets)
		cancel()
		if a.err == nil {
			return c.attach(a)
		}
		c.redialFailed(a)
	}
}

// redialTimeout returns the time limit for a reconnection attempt after the given number of failures.
// Two short attempts, which leave time to try again before a lease expires, alternate with two longer
// ones.
func redialTimeout(ttl time.Duration, tries int) time.Duration {
	short := max(ttl/4, maxBackoff)
	if tries%4 < 2 {
		return short
	}
	return 2 * short
}

// redialTarget returns the endpoint for a reconnection attempt after the given number of failures. It
// is usually home. However, a restarted container may have a new address. If the host name no longer
// resolves to home, every third attempt therefore goes to the name's addresses in turn.
func redialTarget(ctx context.Context, dialer *storeDialer, home endpoint, tries int) endpoint {
	const triesPerLookup = 3
	lookupDue := tries%triesPerLookup == triesPerLookup-1
	if !dialer.resolves || !lookupDue {
		return home
	}

	current, _ := dialer.endpoints(ctx) // none if no lookup has succeeded
	if len(current) == 0 || containsAddr(current, home.addr) {
		return home
	}

	lookups := tries / triesPerLookup
	target := home // keeps the required server ID
	target.addr = current[lookups%len(current)].addr
	return target
}

// redialFailed records a failed attempt, and stops the client if the attempt proves that the store is gone.
// At the store's original address, only an answer from an authenticated server is such proof. A refused
// connection or a failed handshake may come from a proxy or from a server that is briefly misconfigured, and
// an attempt can time out although the right server has accepted it.
func (c *client) redialFailed(a attempt) {
	_, refused := errors.AsType[*InUseError](a.err)
	replaced := refused && a.server.Server != c.current.Load().Server

	reason := a.err
	switch {
	case len(c.homes) > 1:
		// The store has moved, and none of its new addresses has worked yet. Some of them, such as loopback, may
		// lead to another host, so the error proves nothing.
	case errors.Is(a.err, errShutdown):
		c.lose(errShutdown)
	case c.Moved() && errors.Is(a.err, connlimit.ErrRefused): // a successor has no proxy, and never restarts
		c.lose(fmt.Errorf("%w: %s, which had taken it over, no longer listens", ErrLost, c.current.Load().label()))
	case replaced:
		c.lose(fmt.Errorf("%w: another store answers at its address, served by %s", ErrLost, a.server.label()))
	case errors.Is(a.err, net.ErrClosed): // the attempt's timeout closed the connection
		reason = errSilent
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastErr = reason
}

// lose stops the client because the store's state is gone. err wraps ErrLost.
func (c *client) lose(err error) {
	if c.server.Shared {
		err = fmt.Errorf("%w; for jobs to survive a restart, always run ringo store with the same --state-dir", err)
	}
	c.stop(err)
}

// EmptySince returns when the server started without any state, by this host's clock. It returns the zero time if the
// server has restored a state.
func (c *client) EmptySince() time.Time { return c.emptySince }

// DialSuccessor returns a new client of the server that has replaced c's at its address. Like [Dial], it retries until ctx
// is done. It fails if c's own server answers, as after that has dropped c.
func (c *client) DialSuccessor(ctx context.Context) (Store, error) {
	store, err := Dial(ctx, c.dialed, c.config)
	if err != nil {
		return nil, err
	}
	if store.(*client).server.Server == c.server.Server {
		return nil, errors.Join(fmt.Errorf("rendezvous: the store at %s has not been replaced", c.dialed), store.Close())
	}
	return store, nil
}

// Connected reports whether the client has a connection to the server, or is making its first attempt to follow
// a handover, which is no sign of a failure.
func (c *client) Connected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return (c.conn != nil || errors.Is(c.lastErr, errMoving)) && c.ctx.Err() == nil
}

// Busy implements [Handle.Busy].
func (c *client) Busy() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	pulsedAt := c.pulsedAt.Load()
	return pulsedAt != nil && time.Since(*pulsedAt) < answerTimeout(c.shortestTTL)
}

// retry calls do with the current connection until it returns something other than errRetry. action
// and key describe the call in errors.
func (c *client) retry(ctx context.Context, action, key string, do func(*clientConn) error) error {
	err := errRetry
	for err == errRetry {
		err = c.doOrWait(ctx, do)
	}
	if err == nil {
		return nil
	}

	if key != "" {
		action += " " + strconv.Quote(key)
	}
	return fmt.Errorf("rendezvous store at %s: %s: %w", c.addr, action, err)
}

// doOrWait calls do if the client is connected. While it is reconnecting, doOrWait waits for a change
// and returns errRetry. It returns another error if the client has stopped or ctx is done.
func (c *client) doOrWait(ctx context.Context, do func(*clientConn) error) error {
	c.mu.Lock()
	cc := c.conn
	connected := c.connected
	lastErr := c.lastErr
	c.mu.Unlock()

	switch {
	case c.ctx.Err() != nil:
		return context.Cause(c.ctx)
	case ctx.Err() != nil && cc == nil:
		return fmt.Errorf("%w (%w): %w", ErrUnreachable, lastErr, ctxerr.Of(ctx))
	case ctx.Err() != nil:
		return ctxerr.Of(ctx)
	case cc != nil:
		return do(cc)
	}

	select {
	case <-connected:
	case <-ctx.Done():
	case <-c.ctx.Done():
	}
	return errRetry
}

// call sends a request until it gets a response.
func (c *client) call(ctx context.Context, action string, request ...frame) (response, error) {
	last := request[len(request)-1]
	writes := last.op == opCommit || last.op == opRevoke

	var r response
	err := c.retry(ctx, action, request[0].key, func(cc *clientConn) error {
		// A client that can send but not receive sees all its peers fall silent, and must not report them as
		// failed. Before it writes, it therefore checks with a ping that answers still arrive.
		if writes && !cc.receivedRecently() {
			if _, err := cc.roundTrip(ctx, frame{op: opPing}); err != nil {
				return err
			}
		}

		var err error
		r, err = cc.roundTrip(ctx, request...)
		return err
	})
	return r, err
}

// Get implements [Store].
func (c *client) Get(ctx context.Context, key string) (KeyValue, error) {
	if err := CheckKey(key); err != nil {
		return KeyValue{}, err
	}
	r, err := c.call(ctx, "get", frame{op: opGet, key: key})
	return r.batch().value(key), err
}

// List implements [Store].
func (c *client) List(ctx context.Context, prefix string) ([]KeyValue, int64, error) {
	if err := CheckPrefix(prefix); err != nil {
		return nil, 0, err
	}
	r, err := c.call(ctx, "list", frame{op: opList, key: prefix})
	snapshot := r.batch()
	return snapshot.update().Put, snapshot.revision, err
}

// Txn implements [Store].
func (c *client) Txn(ctx context.Context, conds []Cond, ops ...Op) (bool, error) {
	if err := CheckTxn(conds, ops); err != nil {
		return false, err
	}

	var request []frame
	for _, o := range ops {
		request = append(request, frame{op: opPut + op(o.Kind), key: o.Key, value: o.Value, lease: o.Lease})
	}
	for _, cond := range conds {
		request = append(request, frame{op: opCond, key: cond.Key, number: cond.Revision})
	}
	request = append(request, frame{op: opCommit})

	r, err := c.call(ctx, "write", request...)
	return r.number == txnApplied, err
}

// Watch implements [Store].
func (c *client) Watch(ctx context.Context, prefix string) iter.Seq2[Update, error] {
	return func(yield func(Update, error) bool) {
		if err := c.watch(ctx, prefix, yield); err != nil {
			yield(Update{}, err)
		}
	}
}

// watch yields updates until an error occurs or the caller stops, in which case it returns nil.
//
//	           opWatch with the last revision seen
//	--> idle ---------------------------------------> streaming --the caller stops--> return nil
//	     |   <---------------------------------------
//	     |     the connection ends, the caller is too slow
//	     |     (clientConn.deliver), or ctx is done
//	     |
//	     +--ctx is done, or the client is closed or lost--> return the error
//
// The server decides whether a stream begins with a snapshot or with the missed changes (table.watch).
func (c *client) watch(ctx context.Context, prefix string, yield func(Update, error) bool) error {
	if err := CheckPrefix(prefix); err != nil {
		return err
	}

	var lastSeen int64 // 0 requests a snapshot
	return c.retry(ctx, "watch", prefix, func(cc *clientConn) error {
		s := cc.open(frame{op: opWatch, key: prefix, number: lastSeen})
		defer cc.send(frame{id: s.id, op: opCancel})
		defer cc.release(s)

		for ctx.Err() == nil {
			r, err := cc.receive(ctx, s)
			if err != nil {
				return err
			}
			b := r.batch()
			if more := b.deliver(yield); !more {
				return nil
			}
			lastSeen = b.revision
		}
		return errRetry // doOrWait then reports that ctx is done
	})
}

// InProcess implements [Store].
func (c *client) InProcess() bool { return false }

// Authenticated implements [Handle.Authenticated]. The handshake fails unless both ends use the same kind
// of credentials, so the server requires them of every client if this one has any.
func (c *client) Authenticated() bool { return c.secured }

// Grant implements [Store].
func (c *client) Grant(ctx context.Context, ttl time.Duration) (Lease, error) {
	if err := checkTTL(ttl); err != nil {
		return Lease{}, err
	}
	ttl = max(ttl, minTTL)

	id := newLeaseID() // choosing the ID here makes retries idempotent
	if _, err := c.call(ctx, "grant a lease", frame{op: opGrant, lease: id, number: int64(ttl)}); err != nil {
		return Lease{}, err
	}
	return c.startLease(id, ttl), nil
}

// startLease starts renewing a lease that the server has granted.
func (c *client) startLease(id LeaseID, ttl time.Duration) Lease {
	alive, end := context.WithCancel(c.ctx)

	c.mu.Lock()
	defer c.mu.Unlock()

	c.leases[id] = end
	c.shortestTTL = min(c.shortestTTL, ttl)
	c.busy.shortenDeadline(ttl / 2) // the last renewal may precede the load by an eighth of the TTL
	c.socket.Load().coverFor(ttl / 2)
	if c.conn != nil {
		c.conn.send(frame{op: opRenew, lease: id}) // the connection may have changed since the grant
	}
	go func() {
		newKeepAlive(c, id, ttl).run(alive)
		c.endLease(id)
	}()
	return Lease{ID: id, Expired: alive.Done()}
}

// endLease stops renewing a lease, if it is this client's, and closes its Expired channel.
func (c *client) endLease(id LeaseID) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if end, ok := c.leases[id]; ok {
		end()
		delete(c.leases, id)
	}
}

// Revoke implements [Store].
func (c *client) Revoke(ctx context.Context, id LeaseID) error {
	if _, err := c.call(ctx, "revoke a lease", frame{op: opRevoke, lease: id}); err != nil {
		return err
	}
	c.endLease(id)
	return nil
}

// HasHungUp reports whether the holder of a lease has ended its connection as an exiting process does, and has not
// connected again. A proxy that restarts has the same effect, so this alone is no proof of an exit.
func (c *client) HasHungUp(ctx context.Context, id LeaseID) (bool, error) {
	r, err := c.call(ctx, "look up a lease", frame{op: opPing, lease: id})
	return r.number == holderHungUp, err
}

// Close implements [Store]. It blocks for at most closeTimeout.
func (c *client) Close() error {
	c.stop(ErrClosed) // serve then sends opClose
	c.wg.Wait()
	return nil
}
