package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/transport"
)

// Dial connects to the [Server] at addr ("host:port"), trying all addresses of the host in
// parallel. Because ranks start in any order, it retries until ctx is done. It fails early if the
// address is occupied for 5 s by another job ([InUseError]), by a server with a different token or
// version, or by an unrelated service.
//
// The client reconnects by itself, and only ever to the same server; see [ErrLost].
func Dial(ctx context.Context, addr string, config ClientConfig) (Store, error) {
	if err := auth.Check(config.Token, config.TLS); err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}
	host, port, err := net.SplitHostPort(addr)
	if err == nil {
		var number int
		number, err = net.LookupPort("tcp", port)
		port = fmt.Sprint(number)
	}
	if err != nil {
		return nil, fmt.Errorf("rendezvous: dial the store at %q: %w", addr, err)
	}
	names := resolver{host: host}
	s := storeDialer{ClientConfig: config, name: addr, resolves: true, endpoints: func(ctx context.Context) ([]endpoint, error) {
		all, err := names.addresses(ctx)
		endpoints := make([]endpoint, len(all))
		for i, a := range all {
			endpoints[i] = endpoint{addr: net.JoinHostPort(a, port), token: config.Token}
		}
		return endpoints, err
	}}
	c, err := s.run(ctx)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// resolver resolves a host name periodically, since a restarted container may change its address.
type resolver struct {
	host string

	mu         sync.Mutex
	found      []string
	err        error // result of the last lookup
	nextLookup time.Time
	done       chan struct{} // closed when the latest lookup completes
}

// addresses returns the cached addresses and refreshes them in the background. It blocks only if no
// lookup has succeeded yet.
func (r *resolver) addresses(ctx context.Context) ([]string, error) {
	if _, err := netip.ParseAddr(r.host); err == nil || r.host == "" {
		return []string{r.host}, nil
	}
	r.mu.Lock()
	if time.Now().After(r.nextLookup) {
		r.nextLookup = time.Now().Add(2 * time.Second)
		r.done = make(chan struct{})
		go r.resolve(ctx, r.done)
	}
	found, err, done := r.found, r.err, r.done
	r.mu.Unlock()
	if found != nil {
		return found, nil
	}
	select {
	case <-done:
	case <-ctx.Done():
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.found, r.err
}

func (r *resolver) resolve(ctx context.Context, done chan struct{}) {
	defer close(done)
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupHost(ctx, r.host)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err = err; err == nil {
		r.found = found
	}
}

// LocalAddr returns this host's address on the network that connects it to s. It returns the zero
// Addr for an in-memory store, a custom store or a store on a loopback address.
func LocalAddr(s Store) netip.Addr {
	switch s := s.(type) {
	case *Handle:
		if s.localAddr.IsValid() {
			return s.localAddr
		}
		return LocalAddr(s.Store)
	case *client:
		if a := connlimit.AddrOf(s.localAddr); !a.IsLoopback() {
			return a
		}
	}
	return netip.Addr{}
}

// Retry intervals and timeouts for connecting to a store.
const (
	minBackoff       = 10 * time.Millisecond
	maxBackoff       = 250 * time.Millisecond
	connectTimeout   = 5 * time.Second
	handshakeTimeout = 15 * time.Second
	// defaultConflictTimeout limits the wait for an occupied address, which usually belongs to a
	// previous run that is shutting down.
	defaultConflictTimeout = 5 * time.Second
)

// ClientConfig configures [Dial]. The zero value connects to an unnamed job without a token.
type ClientConfig struct {
	// Token is the job's shared secret; see ServerConfig.
	Token []byte
	// TLS names this process's certificates; see ServerConfig.
	TLS transport.TLSFiles
	// Job is the job ID. It must match the server's, unless that has AnyJob set.
	Job string
	// Name identifies this process in errors and logs, for example "rank 3".
	Name string

	conflictTimeout time.Duration                           // 0 means defaultConflictTimeout
	dial            func(context.Context) (net.Conn, error) // replaces the network in tests
}

// endpoint is a candidate address of a store.
type endpoint struct {
	addr   string // host and port, both numeric
	token  []byte
	server string // required server ID; "" accepts any
}

// storeDialer dials several endpoints in parallel, so that an unresponsive one does not delay the
// others.
type storeDialer struct {
	ClientConfig
	name      string                                    // store address, for errors
	endpoints func(context.Context) ([]endpoint, error) // called before every retry
	probe     bool                                      // only request the server's hello
	id        string                                    // see hello.Client
	attempt   int
	resolves  bool // endpoints looks up a host name
}

// attempt is the result of one connection attempt.
type attempt struct {
	endpoint endpoint
	conn     net.Conn
	server   hello // zero if no server responded
	err      error
}

// run retries with exponential backoff and returns the first client that connects.
func (s *storeDialer) run(ctx context.Context) (*client, error) {
	ctx, cancel := context.WithCancel(ctx)
	var tries sync.WaitGroup
	defer tries.Wait()
	defer cancel()
	s.id = nonce()
	h := dialHistory{start: time.Now(), lastErr: make(map[string]error)}
	results := make(chan attempt)
	busy := make(map[string]bool)
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		endpoints, err := s.endpoints(ctx)
		h.setEndpoints(endpoints, err)
		for _, p := range endpoints {
			if busy[p.addr] {
				continue
			}
			busy[p.addr] = true
			h.tries++
			tries.Go(func() {
				a := s.try(ctx, p)
				select {
				case results <- a:
				case <-ctx.Done():
					if a.conn != nil {
						a.conn.Close()
					}
				}
			})
		}
		for next := time.After(backoff); next != nil; {
			select {
			case a := <-results:
				delete(busy, a.endpoint.addr)
				if a.err == nil {
					return newClient(*s, a), nil
				}
				if errors.Is(a.err, errShutdown) {
					backoff = minBackoff // a new server may start immediately
				}
				if end, ok := ctx.Deadline(); ok && !time.Now().Before(end) && h.lastErr[a.endpoint.addr] != nil {
					continue // keep the earlier error, which is more informative than the deadline
				}
				if err := h.add(a, cmp.Or(s.conflictTimeout, defaultConflictTimeout)); err != nil {
					return nil, fmt.Errorf("rendezvous: dial the store at %s: %w", s.name, err)
				}
			case <-next:
				next = nil
			case <-ctx.Done():
				return nil, fmt.Errorf("rendezvous: no store at %s after %v (tried %d times; last error: %s): %w",
					s.name, time.Since(h.start).Round(time.Millisecond), h.tries, h.summary(), ctxerr.Of(ctx))
			}
		}
	}
}

// dialHistory tracks failed connection attempts.
type dialHistory struct {
	start         time.Time
	tries         int
	lastErr       map[string]error // by address, for the current endpoints
	lookupErr     error            // error from listing the endpoints
	conflictSince time.Time        // when all endpoints became occupied; zero if they are not
}

// setEndpoints discards the errors of endpoints that are no longer candidates.
func (h *dialHistory) setEndpoints(endpoints []endpoint, err error) {
	h.lookupErr = err
	for addr := range h.lastErr {
		if !slices.ContainsFunc(endpoints, func(p endpoint) bool { return p.addr == addr }) {
			delete(h.lastErr, addr)
		}
	}
}

// add records a failed attempt. It returns an error once all endpoints have been occupied for
// conflictTimeout.
func (h *dialHistory) add(a attempt, conflictTimeout time.Duration) error {
	h.lastErr[a.endpoint.addr] = a.err
	for addr, err := range h.lastErr {
		if !isConflict(err) && !isUnusedLoopback(addr, err) {
			h.conflictSince = time.Time{}
			return nil
		}
	}
	if !isConflict(a.err) {
		return nil
	}
	if h.conflictSince.IsZero() {
		h.conflictSince = time.Now()
	}
	if time.Since(h.conflictSince) < conflictTimeout {
		return nil
	}
	return a.err
}

// summary formats the most recent errors.
func (h *dialHistory) summary() string {
	if h.lookupErr != nil {
		return h.lookupErr.Error()
	}
	var all []string
	for _, err := range h.lastErr {
		if len(all) == 4 {
			all = append(all, fmt.Sprintf("and errors at %d more addresses", len(h.lastErr)-4))
			break
		}
		all = append(all, err.Error())
	}
	if len(all) == 0 {
		return "no response yet"
	}
	return strings.Join(all, "; ")
}

// isConflict reports whether err means that another job or service occupies the address.
func isConflict(err error) bool {
	return auth.IsRejection(err) || errors.Is(err, auth.ErrProtocol) || errors.As(err, new(*InUseError))
}

// isUnusedLoopback reports whether a loopback address refused the connection. Such an address is
// ignored when detecting conflicts, since localhost resolves to several and the occupant may listen
// on only one.
func isUnusedLoopback(addr string, err error) bool {
	p, parseErr := netip.ParseAddrPort(addr)
	return parseErr == nil && p.Addr().IsLoopback() && errors.Is(err, connlimit.ErrRefused)
}

// try connects to p once and runs the handshake.
func (s *storeDialer) try(ctx context.Context, p endpoint) attempt {
	conn, err := s.connect(ctx, p.addr)
	if err != nil {
		return attempt{endpoint: p, err: err}
	}
	conn.SetDeadline(time.Now().Add(handshakeTimeout))
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	var server hello
	secured, err := auth.Client(conn, auth.Config{Protocol: protocol, Token: p.token, TLS: s.TLS})
	if err == nil {
		server, err = s.handshake(secured, p)
	}
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		conn.Close()
		return attempt{endpoint: p, server: server, err: fmt.Errorf("%s: %w", p.addr, err)}
	}
	conn.SetDeadline(time.Time{})
	return attempt{endpoint: p, conn: secured, server: server}
}

func (s *storeDialer) connect(ctx context.Context, addr string) (net.Conn, error) {
	if s.dial != nil {
		return s.dial(ctx)
	}
	dialer := net.Dialer{Timeout: connectTimeout, KeepAlive: -1}
	return dialer.DialContext(ctx, "tcp", addr)
}

// handshake exchanges hellos. It returns the server's hello, if one was received,
// even when the server rejects the client.
func (s *storeDialer) handshake(conn net.Conn, p endpoint) (hello, error) {
	local := newHello(s.Job, s.Name)
	local.Probe, local.Client, local.Attempt, local.Server = s.probe, s.id, s.attempt, p.server
	if _, err := conn.Write(frame{op: opHello, value: local.encode(conn)}.bytes()); err != nil {
		return hello{}, err
	}
	server, f, err := readHello(conn)
	switch {
	case err != nil:
		return server, fmt.Errorf("reading the server's hello: %w", err)
	case f.op == opHello:
		return server, nil
	case f.op == opInUse:
		return server, server.inUseError(s.name, s.Job)
	case f.op == opClosed:
		return server, errShutdown
	}
	return server, fmt.Errorf("server rejected this client: %s", sanitize(string(f.value)))
}
