package rdzv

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
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/net/redial"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/transport"
)

// Dial connects to the [Server] at addr ("host:port"), trying all addresses of the host in
// parallel. Because ranks start in any order, it retries until ctx is done. It fails early if the
// address is occupied for 5 s by another job ([InUseError]), by a server with a different token or
// version, or by an unrelated service that sends a greeting.
//
// The client reconnects by itself, and only ever to the same store; see [ErrLost].
func Dial(ctx context.Context, addr string, config ClientConfig) (Store, error) {
	var err error
	config.Token, err = auth.TokenOrUserKey(config.Token, config.TLS, config.Insecure)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}
	host, port, err := splitAddress(addr)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: dial the store at %q: %w; want HOST:PORT or a URL such as ringo://HOST:PORT", addr, err)
	}

	// Only other hosts have to resolve the advertised name, so no attempt waits for its lookup.
	names := &resolver{host: host}
	own := &resolver{host: config.advertised}
	listEndpoints := func(ctx context.Context) ([]endpoint, error) {
		ips, err := names.addresses(ctx)
		if own.isOneOf(ctx, host, ips) {
			// The store is behind the same router as this process, and the router may not forward connections
			// from the inside. If the store is also on this host, loopback leads to it.
			ips = slices.Concat(ips, []string{netif.Loopback})
		}

		endpoints := make([]endpoint, len(ips))
		for i, ip := range ips {
			endpoints[i] = endpoint{addr: net.JoinHostPort(ip, port), token: config.Token}
		}
		return endpoints, err
	}

	dialer := storeDialer{ClientConfig: config, name: addr, endpoints: listEndpoints, resolves: true}
	c, err := dialer.run(ctx)
	if err != nil {
		return nil, err // not c, which would be a non-nil Store
	}
	return c, nil
}

// Advertises reports whether advertised, which is as in launcher.Launch, leads to the same address as host.
func Advertises(ctx context.Context, advertised, host string) bool {
	if advertised == "" {
		return false
	}
	if advertised == host {
		return true
	}

	// An error is like having no address.
	ips, _ := (&resolver{host: host}).addresses(ctx)
	own, _ := (&resolver{host: advertised}).addresses(ctx)
	return slices.ContainsFunc(own, func(ip string) bool { return slices.Contains(ips, ip) })
}

// adviceTimeout limits each of the two steps of suggestAdvertising, which runs when the time for dialing is already over.
const adviceTimeout = 100 * time.Millisecond

// suggestAdvertising adds advice to err, with which dialing the store at addr has failed, if RINGO_ADVERTISE may help.
func suggestAdvertising(ctx context.Context, err error, addr string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), adviceTimeout)
	defer cancel()

	host, port, _ := splitAddress(addr)              // Dial has accepted it
	ips, _ := (&resolver{host: host}).addresses(ctx) // an error is like having none
	if !mayBeBehindRouter(ips, port) {
		return err
	}
	return fmt.Errorf("%w; something on this host listens on port %s, so if this host is %s behind NAT, "+
		"set RINGO_ADVERTISE=%[3]s", err, port, host)
}

// mayBeBehindRouter reports whether a store that could not be reached at ips and port may be running on this host,
// behind a router that has those addresses.
func mayBeBehindRouter(ips []string, port string) bool {
	if len(ips) == 0 || slices.ContainsFunc(ips, isOwnAddress) {
		return false
	}

	conn, err := net.DialTimeout("tcp", net.JoinHostPort(netif.Loopback, port), adviceTimeout)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// isOwnAddress reports whether a connection to ip stays on this host. An empty ip stands for this host.
func isOwnAddress(ip string) bool {
	addr, err := netip.ParseAddr(cmp.Or(ip, netif.Loopback))
	if err != nil {
		return false
	}
	addr = addr.Unmap().WithZone("")

	own, _ := netif.All() // an error is like having none
	hasAddr := func(a netif.Addr) bool { return a.Addr() == addr }
	return addr.IsLoopback() || addr.IsUnspecified() || slices.ContainsFunc(own, hasAddr)
}

// splitAddress is like net.SplitHostPort, but converts a service name to its port number.
func splitAddress(addr string) (host, port string, err error) {
	host, service, err := net.SplitHostPort(addr)
	if err != nil {
		return "", "", err
	}
	number, err := net.LookupPort("tcp", service)
	if err != nil {
		return "", "", err
	}
	return host, fmt.Sprint(number), nil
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

// View returns what this process has learned about NAT from its first connection to s.
func View(s Store) extension.StoreView {
	switch s := s.(type) {
	case *Handle:
		return View(s.Store)
	case *client:
		return extension.StoreView{Seen: ipOf(s.server.Seen), Dialed: ipOf(s.remoteAddr.String()), Reached: ipOf(s.server.Addr)}
	}
	return extension.StoreView{Unknown: true}
}

// ipOf returns the IP address in "ip:port", without a zone. It returns the zero Addr if hostPort has another form.
func ipOf(hostPort string) netip.Addr {
	parsed, _ := netip.ParseAddrPort(hostPort)
	return parsed.Addr().Unmap().WithZone("")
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

func nextBackoff(backoff time.Duration) time.Duration {
	return min(2*backoff, maxBackoff)
}

// ClientConfig configures [Dial]. The zero value connects to an unnamed job with the user key.
type ClientConfig struct {
	// Token is the job's shared secret; see ServerConfig.
	Token []byte
	// TLS names this process's certificates; see ServerConfig.
	TLS transport.TLSFiles
	// Insecure disables the user key; see ServerConfig.
	Insecure bool
	// Job is the job ID. It must match the server's, or be non-empty if that has AnyJob set.
	Job string
	// Name identifies this process in errors and logs, for example "rank 3".
	Name string

	advertised      string                                  // see launcher.Launch.Advertised
	conflictTimeout time.Duration                           // 0 means defaultConflictTimeout
	dial            func(context.Context) (net.Conn, error) // replaces the network in tests
}

// conflictWait returns how long to wait for an occupied address to become free.
func (c ClientConfig) conflictWait() time.Duration {
	return cmp.Or(c.conflictTimeout, defaultConflictTimeout)
}

// endpoint is a candidate address of a store.
type endpoint struct {
	addr   string // host and port, both numeric
	token  []byte
	server string // required server ID; "" accepts any
}

func containsAddr(endpoints []endpoint, addr string) bool {
	return slices.ContainsFunc(endpoints, func(e endpoint) bool { return e.addr == addr })
}

// attempt is the result of one connection attempt.
type attempt struct {
	endpoint endpoint
	conn     net.Conn   // nil if err is set
	socket   *pulseConn // underneath conn
	server   hello      // may be set even if err is
	err      error
}

// serverResponded reports whether a store server identified itself.
func (a attempt) serverResponded() bool { return a.server.Server != "" }

// storeDialer makes the connections of one client. For the first, it dials several endpoints in
// parallel, so that an unresponsive one does not delay the others.
type storeDialer struct {
	ClientConfig
	name      string                                    // store address, for errors
	endpoints func(context.Context) ([]endpoint, error) // called before every retry
	resolves  bool                                      // endpoints looks up a host name
	probe     bool                                      // only request the server's hello
	id        string                                    // see hello.Client
	attempt   int                                       // see hello.Attempt
}

// run retries with exponential backoff and returns the first client that connects.
func (d *storeDialer) run(ctx context.Context) (*client, error) {
	d.id = nonce()
	rounds := &dialRounds{
		dialer:  d,
		backoff: minBackoff,
		busy:    make(map[string]bool),
		results: make(chan attempt),
		history: dialHistory{start: time.Now(), lastErr: make(map[string]error)},
	}

	// On return, cancel the remaining attempts and then wait for them.
	ctx, cancel := context.WithCancel(ctx)
	defer rounds.running.Wait()
	defer cancel()

	for {
		rounds.startAttempts(ctx)
		c, err := rounds.collectResults(ctx)
		if c != nil || err != nil {
			return c, err
		}
		rounds.backoff = nextBackoff(rounds.backoff)
	}
}

// tryAll tries the targets in parallel, and returns the first attempt that connects or, for a probe, that a server
// answers. If all fail, it prefers an error that indicates a conflict.
func (d *storeDialer) tryAll(ctx context.Context, targets []endpoint) attempt {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan attempt)
	for _, target := range targets {
		go func() { results <- d.try(ctx, target) }()
	}

	best := attempt{err: errors.New("no address to dial")}
	won := false
	for i := range targets {
		a := <-results
		switch {
		case won:
			if a.conn != nil {
				a.conn.Close()
			}
		case a.err == nil, d.probe && a.serverResponded():
			best = a
			won = true
			cancel()
		case i == 0, isConflict(a.err):
			best = a
		}
	}
	return best
}

// try connects to target once and runs the handshake.
func (d *storeDialer) try(ctx context.Context, target endpoint) attempt {
	conn, err := d.connect(ctx, target.addr)
	if err != nil {
		return attempt{endpoint: target, err: err}
	}

	// The handshake does not take a context, so interrupt it by closing the connection.
	conn.SetDeadline(time.Now().Add(handshakeTimeout))
	unregister := context.AfterFunc(ctx, func() { conn.Close() })
	var server hello
	socket := newPulseConn(conn)
	secured, err := auth.Client(socket, auth.Config{Protocol: protocol, Token: target.token, TLS: d.TLS})
	if err == nil {
		server, err = d.handshake(secured, target)
	}
	if inTime := unregister(); !inTime && err == nil {
		err = ctx.Err() // the connection is being closed
	}

	if err != nil {
		conn.Close()
		return attempt{endpoint: target, server: server, err: fmt.Errorf("%s: %w", target.addr, err)}
	}
	conn.SetDeadline(time.Time{})
	return attempt{endpoint: target, conn: secured, socket: socket, server: server}
}

func (d *storeDialer) connect(ctx context.Context, addr string) (net.Conn, error) {
	if d.dial != nil {
		return d.dial(ctx)
	}
	dialer := net.Dialer{Timeout: connectTimeout, KeepAlive: -1, Control: limitSegments} // the client has its own keepAlive
	return redial.Dial(ctx, dialer, addr)
}

// handshake exchanges hellos. It returns the server's hello, if one was received, even when the
// server rejects the client.
func (d *storeDialer) handshake(conn net.Conn, target endpoint) (hello, error) {
	local := newHello(d.Job, d.Name)
	local.Probe = d.probe
	local.Client = d.id
	local.Attempt = d.attempt
	local.Server = target.server
	request := frame{op: opHello, value: local.encode(conn)}
	if _, err := conn.Write(request.bytes()); err != nil {
		return hello{}, err
	}

	server, answer, err := readHello(conn)
	if err != nil {
		return server, fmt.Errorf("reading the server's hello: %w", err)
	}
	switch answer.op {
	case opHello:
		return server, nil
	case opInUse:
		return server, server.inUseError(d.name, d.Job)
	case opClosed:
		return server, errShutdown
	case opNeedsJob:
		return server, ErrNeedsJob
	}
	return server, fmt.Errorf("server rejected this client: %s", sanitize(string(answer.value)))
}

// dialRounds is the state of storeDialer.run. Each round starts an attempt for every endpoint that has none
// in progress, and then collects results for the backoff interval. An attempt may span several rounds. The
// goroutine of an attempt uses only the fields dialer and results, so no lock is needed.
type dialRounds struct {
	dialer  *storeDialer
	backoff time.Duration
	busy    map[string]bool // addresses with an attempt in progress
	results chan attempt
	running sync.WaitGroup
	history dialHistory
}

func (r *dialRounds) startAttempts(ctx context.Context) {
	endpoints, err := r.dialer.endpoints(ctx)
	r.history.setEndpoints(endpoints, err)

	for _, target := range endpoints {
		if r.busy[target.addr] {
			continue
		}
		r.busy[target.addr] = true
		r.history.tries++
		r.running.Go(func() { r.runAttempt(ctx, target) })
	}
}

func (r *dialRounds) runAttempt(ctx context.Context, target endpoint) {
	a := r.dialer.try(ctx, target)
	select {
	case r.results <- a:
	case <-ctx.Done(): // another attempt has won, or the dial has failed
		if a.conn != nil {
			a.conn.Close()
		}
	}
}

// collectResults returns a client or an error to end the dial, or neither at the end of the round.
func (r *dialRounds) collectResults(ctx context.Context) (*client, error) {
	endOfRound := time.After(r.backoff)
	for {
		select {
		case a := <-r.results:
			delete(r.busy, a.endpoint.addr)
			if a.err == nil {
				return newClient(*r.dialer, a), nil
			}
			if err := r.recordFailure(ctx, a); err != nil {
				return nil, fmt.Errorf("rendezvous: dial the store at %s: %w", r.dialer.name, err)
			}

		case <-endOfRound:
			return nil, nil

		case <-ctx.Done():
			return nil, r.timeoutError(ctx)
		}
	}
}

// timeoutError returns the error for a dial whose context has ended.
func (r *dialRounds) timeoutError(ctx context.Context) error {
	kind := r.history.kind()
	problem := "no store at"
	if kind != ErrUnreachable {
		problem = "cannot use the store at"
	}

	elapsed := time.Since(r.history.start).Round(time.Millisecond)
	return withKind(kind, fmt.Errorf("rendezvous: %s %s after %v (tried %d times; last error: %s): %w",
		problem, r.dialer.name, elapsed, r.history.tries, r.history.summary(), ctxerr.Of(ctx)))
}

// recordFailure returns an error if further attempts are pointless.
func (r *dialRounds) recordFailure(ctx context.Context, a attempt) error {
	if errors.Is(a.err, ErrNeedsJob) {
		return a.err
	}
	if errors.Is(a.err, errShutdown) {
		r.backoff = minBackoff // a new server may start immediately
	}

	deadline, hasDeadline := ctx.Deadline()
	timedOut := ctx.Err() != nil || (hasDeadline && !time.Now().Before(deadline))
	if timedOut && r.history.lastErr[a.endpoint.addr] != nil {
		return nil // keep the earlier error, which is more informative than the deadline
	}
	return r.history.add(a, r.dialer.conflictWait())
}

// dialHistory tracks failed connection attempts.
type dialHistory struct {
	start         time.Time
	tries         int
	endpoints     []endpoint
	lastErr       map[string]error // by address, for the current endpoints
	lookupErr     error            // error from listing the endpoints
	conflictSince time.Time        // when all endpoints became occupied; zero if they are not
}

// setEndpoints discards the errors of endpoints that are no longer candidates.
func (h *dialHistory) setEndpoints(endpoints []endpoint, err error) {
	h.endpoints = endpoints
	h.lookupErr = err
	for addr := range h.lastErr {
		if !containsAddr(endpoints, addr) {
			delete(h.lastErr, addr)
		}
	}
}

// add records a failed attempt. It returns an error once all endpoints have been occupied for
// conflictTimeout.
func (h *dialHistory) add(a attempt, conflictTimeout time.Duration) error {
	h.lastErr[a.endpoint.addr] = a.err
	if h.anyEndpointMayWork() {
		h.conflictSince = time.Time{}
		return nil
	}
	if !isConflict(a.err) {
		return nil // an unused loopback address
	}

	if h.conflictSince.IsZero() {
		h.conflictSince = time.Now()
	}
	if time.Since(h.conflictSince) < conflictTimeout {
		return nil
	}
	return withKind(conflictKind(a.err), a.err)
}

// anyEndpointMayWork reports whether an endpoint has yet to answer or has failed for a reason other than a
// conflict, so that the server may still appear there.
func (h *dialHistory) anyEndpointMayWork() bool {
	for _, e := range h.endpoints {
		err := h.lastErr[e.addr]
		if !isConflict(err) && !isUnusedLoopback(e.addr, err) {
			return true
		}
	}
	return false
}

// kind returns the sentinel error for a dial whose context has ended. If another job or service occupies all
// endpoints, that is the error for the conflict, even if the conflict has not yet lasted long enough to end
// the dial. Otherwise it is ErrUnreachable.
func (h *dialHistory) kind() error {
	if h.anyEndpointMayWork() {
		return ErrUnreachable
	}

	for _, e := range h.endpoints {
		if kind := conflictKind(h.lastErr[e.addr]); kind != nil {
			return kind
		}
	}
	return ErrUnreachable
}

// summary formats the most recent errors.
func (h *dialHistory) summary() string {
	if h.lookupErr != nil {
		return h.lookupErr.Error()
	}
	if len(h.lastErr) == 0 {
		return "no response; a firewall may drop the packets, or another program may have the port"
	}

	const maxShown = 4
	var parts []string
	for _, err := range h.lastErr {
		if len(parts) == maxShown {
			parts = append(parts, fmt.Sprintf("and errors at %d more addresses", len(h.lastErr)-maxShown))
			break
		}
		parts = append(parts, err.Error())
	}
	return strings.Join(parts, "; ")
}

// isConflict reports whether err means that another job or service occupies the address.
func isConflict(err error) bool { return conflictKind(err) != nil }

// conflictKind returns the sentinel error for the occupant that has caused err, or nil if there is none.
func conflictKind(err error) error {
	switch {
	case auth.IsRejection(err):
		return ErrDenied
	case errors.Is(err, ErrInUse), errors.Is(err, auth.ErrProtocol):
		return ErrInUse
	}
	return nil
}

// isUnusedLoopback reports whether a loopback address refused the connection. Such an address is
// ignored when detecting conflicts, since localhost resolves to several and the occupant may listen
// on only one.
func isUnusedLoopback(addr string, err error) bool {
	addrPort, parseErr := netip.ParseAddrPort(addr)
	loopback := parseErr == nil && addrPort.Addr().IsLoopback()
	return loopback && errors.Is(err, connlimit.ErrRefused)
}
