package rendezvous

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"iter"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

const (
	// ticksPerTTL is the minimum number of checks of a lease per TTL. Time is counted in ticks, so
	// that a suspension of this process counts as a single one.
	ticksPerTTL = 8
	// maxRenewInterval keeps firewalls from forgetting a connection whose leases are long.
	maxRenewInterval = 15 * time.Second
	// idleTTL replaces the lease TTL in keepAlive while the client has no leases.
	idleTTL = 16 * time.Second
)

var errSilent = errors.New("the server does not respond")

// client implements Store over a succession of TCP connections to one server.
type client struct {
	addr      string // for error messages
	localAddr net.Addr
	server    hello
	ctx       context.Context // its cause is ErrClosed or ErrLost
	stop      context.CancelCauseFunc
	received  atomic.Uint64 // counts responses to renewals, and reads of long responses that delay them
	watches   atomic.Int32
	wg        sync.WaitGroup

	mu        sync.Mutex
	link      *link         // nil while disconnected
	connected chan struct{} // closed when link is set
	lastErr   error         // why link is nil
	leases    map[LeaseID]context.CancelFunc
	ttl       time.Duration // shortest so far; paces reconnection
}

// newClient takes ownership of the connection of a successful attempt.
func newClient(d storeDialer, a attempt) *client {
	c := &client{
		addr: a.endpoint.addr, localAddr: a.conn.LocalAddr(), server: a.server,
		connected: make(chan struct{}), leases: make(map[LeaseID]context.CancelFunc), ttl: idleTTL,
	}
	c.ctx, c.stop = context.WithCancelCause(context.Background())
	a.endpoint.server = a.server.Server
	first := c.attach(a.conn)
	c.wg.Go(func() {
		for l := first; l != nil; l = c.reconnect(&d, a.endpoint) {
			c.serve(l)
		}
	})
	c.wg.Go(func() { c.keepAlive(c.ctx, 0, idleTTL) })
	return c
}

// attach makes conn the current connection and resumes the leases on it.
func (c *client) attach(conn net.Conn) *link {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.link = newLink(conn, &c.received)
	for id := range c.leases {
		c.link.send(frame{op: opRenew, lease: id})
	}
	close(c.connected)
	return c.link
}

// serve runs a connection until it ends.
func (c *client) serve(l *link) {
	c.wg.Go(l.writeLoop)
	defer context.AfterFunc(c.ctx, func() {
		l.conn.SetDeadline(time.Now().Add(closeTimeout))
		l.send(frame{op: opClose})
	})()
	err := c.readLoop(l)
	if errors.Is(err, ErrLost) {
		c.stop(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	l.fail(err)
	c.link, c.connected, c.lastErr = nil, make(chan struct{}), context.Cause(l.ctx)
	close(l.done)
}

func (c *client) readLoop(l *link) error {
	for r := bufio.NewReaderSize(l, 16<<10); ; {
		if _, err := r.Peek(1); err != nil {
			return err
		}
		l.inResponse = true
		f, err := readFrame(r)
		l.inResponse = f.op == opPut || f.op == opDelete
		switch {
		case err != nil:
			return err
		case f.op == opClosed:
			return errShutdown
		case f.op == opDrop:
			return fmt.Errorf("%w: server dropped this client: %s", ErrLost, sanitize(string(f.value)))
		case f.op == opRenew:
			c.received.Add(1)
		case f.op == opExpired && f.id == 0:
			c.endLease(f.lease)
		default:
			l.deliver(f)
		}
	}
}

// reconnect dials p until it succeeds. It returns nil if the client is closed or the store is lost.
func (c *client) reconnect(d *storeDialer, p endpoint) *link {
	for tries, backoff := 0, time.Millisecond; ; tries, backoff = tries+1, min(2*backoff, maxBackoff) {
		c.mu.Lock()
		ttl := c.ttl
		c.mu.Unlock()
		sleep.For(c.ctx, min(backoff, ttl/ticksPerTTL))
		if c.server.exited() {
			c.stop(fmt.Errorf("%w: the store server process exited: %s", ErrLost, c.server.label()))
		}
		if c.ctx.Err() != nil {
			return nil
		}
		// Give up on the first attempts early enough to try again before the lease expires.
		ctx, cancel := context.WithTimeout(c.ctx, max(ttl/4, maxBackoff)*time.Duration(1+tries%4/2))
		target := p
		if d.resolves && tries%3 == 2 { // a restarted container may have a new address
			all, _ := d.endpoints(ctx)
			if len(all) > 0 && !slices.ContainsFunc(all, func(e endpoint) bool { return e.addr == p.addr }) {
				target.addr = all[tries/3%len(all)].addr
			}
		}
		d.attempt++
		a := d.try(ctx, target)
		cancel()
		switch {
		case a.err == nil:
			return c.attach(a.conn)
		case errors.Is(a.err, ErrLost):
			c.stop(errShutdown)
		case a.server.Server != "":
			c.stop(fmt.Errorf("%w: another store answers at its address, served by %s", ErrLost, a.server.label()))
		case isConflict(a.err) && !errors.Is(a.err, auth.ErrProtocol): // a proxy may send an error page
			c.stop(fmt.Errorf("%w: another store answers at its address: %w", ErrLost, a.err))
		case errors.Is(a.err, net.ErrClosed):
			a.err = errSilent
		}
		c.mu.Lock()
		c.lastErr = a.err
		c.mu.Unlock()
	}
}

// keepAlive renews a lease every second tick and replaces a connection that leaves a renewal
// unanswered for two more. It returns when ctx is done or the server has been silent for ttl. For ID
// 0 it only monitors the connection while the client has no leases.
func (c *client) keepAlive(ctx context.Context, id LeaseID, ttl time.Duration) {
	tick := min(ttl/ticksPerTTL, maxRenewInterval/2)
	var (
		received = c.received.Load()
		silent   time.Duration // since c.received last changed
		awaited  *link         // has been silent since the last renewal
		age      int           // ticks since the last renewal
	)
	for {
		start := time.Now()
		if !sleep.For(ctx, tick) {
			return
		}
		late := time.Since(start) > 2*tick // responses may be waiting to be read
		c.mu.Lock()
		l, leases := c.link, len(c.leases)
		c.mu.Unlock()
		if n := c.received.Load(); n != received {
			received, silent, awaited = n, 0, nil
		}
		silent += tick
		age++
		switch {
		case l == nil || id == 0 && leases > 0:
		case l != awaited && (age >= 2 || late):
			// Renewals wait for a response, so a client that cannot receive loses its lease.
			l.send(frame{op: opRenew, lease: id})
			awaited, age = l, 0
		case age < 2:
		case late || c.server.starved():
			silent, age = 0, 0
		default:
			l.fail(errSilent)
		}
		if id != 0 && silent > ttl {
			if l != nil {
				l.fail(errSilent) // the server must not extend the lease for a starved client
			}
			return
		}
	}
}

func (c *client) endLease(id LeaseID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if end, ok := c.leases[id]; ok {
		end()
		delete(c.leases, id)
	}
}

// Connected reports whether the client has a connection to the server.
func (c *client) Connected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.link != nil && c.ctx.Err() == nil
}

// retry calls do with the current connection until it returns something other than errRetry.
func (c *client) retry(ctx context.Context, action, key string, do func(*link) error) error {
	err := errRetry
	for err == errRetry {
		c.mu.Lock()
		l, connected, lastErr := c.link, c.connected, c.lastErr
		c.mu.Unlock()
		switch {
		case c.ctx.Err() != nil:
			err = context.Cause(c.ctx)
		case ctx.Err() != nil && l == nil:
			err = fmt.Errorf("%w (%w): %w", ErrUnreachable, lastErr, ctxerr.Of(ctx))
		case ctx.Err() != nil:
			err = ctxerr.Of(ctx)
		case l != nil:
			err = do(l)
		default:
			select {
			case <-connected:
			case <-ctx.Done():
			case <-c.ctx.Done():
			}
		}
	}
	if err == nil {
		return nil
	}
	if key != "" {
		action += " " + strconv.Quote(key)
	}
	return fmt.Errorf("rendezvous store at %s: %s: %w", c.addr, action, err)
}

// call sends a request until it gets a response.
func (c *client) call(ctx context.Context, action string, request ...frame) (r response, err error) {
	err = c.retry(ctx, action, request[0].key, func(l *link) error {
		// A client that can send but not receive must not report its healthy peers as failed.
		if op := request[len(request)-1].op; (op == opCommit || op == opRevoke) && !l.receivedRecently() {
			if _, err := l.roundTrip(ctx, frame{op: opPing}); err != nil {
				return err
			}
		}
		r, err = l.roundTrip(ctx, request...)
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
	return r.batch().update().Put, r.number, err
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
	r, err := c.call(ctx, "write", append(request, frame{op: opCommit})...)
	return r.number == 1, err
}

// Watch implements [Store].
func (c *client) Watch(ctx context.Context, prefix string) iter.Seq2[Update, error] {
	return func(yield func(Update, error) bool) {
		err := CheckPrefix(prefix)
		defer c.watches.Add(-1)
		if c.watches.Add(1) > maxWatches {
			err = fmt.Errorf("%w: more than %d concurrent watches", ErrTooLarge, maxWatches)
		}
		if err != nil {
			yield(Update{}, err)
			return
		}
		var after int64
		err = c.retry(ctx, "watch", prefix, func(l *link) error {
			s := l.open(frame{op: opWatch, key: prefix, number: after})
			defer l.send(frame{id: s.id, op: opCancel})
			defer l.release(s)
			for ctx.Err() == nil {
				r, err := l.receive(ctx, s)
				if err != nil || !r.batch().deliver(yield) {
					return err
				}
				after = r.number
			}
			return errRetry
		})
		if err != nil {
			yield(Update{}, err)
		}
	}
}

// Grant implements [Store].
func (c *client) Grant(ctx context.Context, ttl time.Duration) (Lease, error) {
	if err := checkTTL(ttl); err != nil {
		return Lease{}, err
	}
	id, ttl := newLeaseID(), max(ttl, minTTL) // choosing the ID here makes retries idempotent
	if _, err := c.call(ctx, "grant a lease", frame{op: opGrant, lease: id, number: int64(ttl)}); err != nil {
		return Lease{}, err
	}
	alive, end := context.WithCancel(c.ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leases[id], c.ttl = end, min(c.ttl, ttl)
	if c.link != nil {
		c.link.send(frame{op: opRenew, lease: id}) // the connection may have changed since the grant
	}
	go func() {
		c.keepAlive(alive, id, ttl)
		c.endLease(id)
	}()
	return Lease{id, alive.Done()}, nil
}

// Revoke implements [Store].
func (c *client) Revoke(ctx context.Context, id LeaseID) error {
	_, err := c.call(ctx, "revoke a lease", frame{op: opRevoke, lease: id})
	if err == nil {
		c.endLease(id)
	}
	return err
}

// Close implements [Store]. It blocks for at most closeTimeout.
func (c *client) Close() error {
	c.stop(ErrClosed)
	c.wg.Wait()
	return nil
}
