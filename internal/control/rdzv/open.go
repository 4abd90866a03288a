package rdzv

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// Handle is a store client returned by [Open]. On the serving rank it also owns the server.
type Handle struct {
	Store
	// Token is the job's shared secret: launcher.Launch.Token, or else the user key or the token that directory
	// rendezvous generates. It is nil if the job needs none.
	Token []byte
	// IsServer reports whether Open has started the store in this process; see also [Handle.Serves].
	IsServer bool
	// Embedded reports whether the store runs inside a rank and therefore fails with it.
	Embedded bool
	// Loopback reports whether all ranks run on this host and no other host can reach the store, so that
	// none can join later. Transports then need not listen on any network.
	Loopback bool

	localAddr netip.Addr // see LocalAddr
	server    *Server    // nil unless this process runs a TCP server
	directory *directory // holds the address file; nil unless the address is file://
}

// Open connects to the store at l.Store, first starting the server if this rank is to run it. Like
// [Dial], it retries until ctx is done.
//
// If the port or directory is occupied, for example by a previous run that is shutting down, the
// serving rank retries for 5 s. The error is an [InUseError] if the occupant is identified as
// another store. If the address refers to another host, the serving rank fails within 2 s unless
// l.Forwarded is set.
//
// log may be nil. It receives the server's messages (see [ServerConfig]).
func Open(ctx context.Context, l launcher.Launch, log *slog.Logger) (*Handle, error) {
	return newOpener(l, log).open(ctx)
}

// Connect is like [Open] for a process that is only a client: it neither starts the store nor takes it over. l.Store
// may also be "host:port". The result's Token is never the user key, which is the default of its groups anyway.
func Connect(ctx context.Context, l launcher.Launch) (*Handle, error) {
	l.Rank = launcher.AutoRank // rank 0 would serve a directory
	l.Serve = false
	o := newOpener(l, nil)
	o.client.Name = ""

	var h *Handle
	var err error
	if strings.Contains(l.Store, "://") {
		h, err = o.connect(ctx)
	} else {
		h, err = o.dialAt(ctx, l.Store)
	}
	if err != nil {
		return nil, err
	}

	token := l.Token
	if h.directory != nil {
		token = h.Token
	}
	return &Handle{Store: h.Store, Token: token}, nil
}

// Close is [Handle.CloseContext] with a context that is never done.
func (h *Handle) Close() error { return h.CloseContext(context.Background()) }

// CloseContext closes the client and, on the serving rank, the server. If other ranks still have groups in the
// store, one of them takes it over. CloseContext waits for them to answer, which they do in the background,
// or for their leases to expire. It returns within a few seconds after ctx is done.
func (h *Handle) CloseContext(ctx context.Context) error {
	c, isTCP := h.Store.(*client)
	if !isTCP {
		return h.Store.Close()
	}

	// Clients remove the address file on behalf of a server that has exited.
	var removeErr error
	if h.directory != nil && (h.server != nil || c.server.exited()) {
		removeErr = h.directory.remove(c.server.Server)
	}
	return errors.Join(removeErr, c.closeWithServer(ctx))
}

// Serves reports whether the store runs in this process, which may have taken it over from another rank.
func (h *Handle) Serves() bool {
	if s, ok := h.Store.(interface{ Serves() bool }); ok {
		return s.Serves()
	}
	return h.IsServer
}

// Connected reports whether the client currently has a connection to the store. It returns true for
// a store that has no Connected method.
func (h *Handle) Connected() bool {
	if c, ok := h.Store.(interface{ Connected() bool }); ok {
		return c.Connected()
	}
	return true
}

// Busy reports whether the server has just signaled that it is alive, but cannot answer in time. It returns false for
// a store other than the built-in one.
func (h *Handle) Busy() bool {
	c, isTCP := h.Store.(*client)
	return isTCP && c.Busy()
}

// Authenticated reports whether only clients with credentials, or in this process, can read the store.
// That is assumed of another kind of store only if it has an Authenticated method that returns true.
func (h *Handle) Authenticated() bool {
	if s, ok := h.Store.(interface{ Authenticated() bool }); ok {
		return s.Authenticated()
	}
	return h.InProcess()
}

// AcceptError returns the error of the server's latest accept call, such as EMFILE. It returns nil
// if that call succeeded or this rank is not the server.
func (h *Handle) AcceptError() error {
	if h.server == nil {
		return nil
	}
	return h.server.acceptError()
}

// opener holds the state of one Open call.
type opener struct {
	launcher.Launch
	log    *slog.Logger
	client ClientConfig
}

func newOpener(l launcher.Launch, log *slog.Logger) *opener {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	client := ClientConfig{
		Token:      l.Token,
		TLS:        l.TLS,
		Insecure:   l.Insecure,
		Job:        l.Job,
		Name:       rankName(l.Rank),
		advertised: l.Advertised,
	}
	return &opener{Launch: l, log: log, client: client}
}

// open connects, and prepares the client to take over an embedded store.
func (o *opener) open(ctx context.Context) (*Handle, error) {
	h, err := o.connect(ctx)
	if err != nil {
		return nil, err
	}
	c, isTCP := h.Store.(*client)
	h.Loopback = o.Store == "" || (isTCP && c.server.Loopback && o.SingleHost())
	if isTCP && h.Embedded {
		c.embedding.launch = o.Launch
		c.embedding.config = o.serverConfig(h.Token)
		c.embedding.server = h.server
	}
	return h, nil
}

// connect settles the token, and serves or dials the store.
func (o *opener) connect(ctx context.Context) (*Handle, error) {
	token, err := auth.TokenOrUserKey(o.Token, o.TLS, !o.NeedsUserKey())
	if err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}
	o.Token = token
	o.client.Token = token

	if o.Store == "" {
		if o.WorldSize > 1 {
			return nil, fmt.Errorf("rendezvous: %d ranks require a store address; set RINGO_STORE", o.WorldSize)
		}
		return &Handle{Store: NewMemory(), Token: o.Token, IsServer: true, Embedded: true}, nil
	}

	address, err := launcher.ParseAddress(o.Store)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: store %q: %w", launcher.Redact(o.Store), err)
	}
	if address.URL != nil {
		return openScheme(ctx, address.URL, o.client)
	}
	if address.Dir != "" {
		d := directory{dir: address.Dir}
		if o.OwnsStore() {
			return o.serveInDirectory(ctx, d)
		}
		return o.dialDirectory(ctx, d)
	}

	if o.OwnsStore() {
		return o.serveAt(ctx, address.HostPort)
	}
	return o.dialAt(ctx, address.HostPort)
}

func (o *opener) serverConfig(token []byte) ServerConfig {
	return ServerConfig{
		Token:    token,
		TLS:      o.TLS,
		Insecure: o.Insecure,
		Job:      o.Job,
		Name:     o.client.Name,
		Log:      o.log,
		embedded: true,
	}
}

// dialAt connects to the embedded or standalone store at hostPort.
func (o *opener) dialAt(ctx context.Context, hostPort string) (*Handle, error) {
	store, err := Dial(ctx, hostPort, o.client)
	if errors.Is(err, ErrUnreachable) && o.client.advertised == "" {
		return nil, suggestAdvertising(ctx, err, hostPort)
	}
	if err != nil {
		return nil, err
	}
	server := store.(*client).server
	return &Handle{Store: store, Token: o.Token, Embedded: server.Embedded}, nil
}

// serveAt serves a store on the port of hostPort.
func (o *opener) serveAt(ctx context.Context, hostPort string) (*Handle, error) {
	host, port, err := net.SplitHostPort(hostPort)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}
	hosts, err := o.listenHosts(ctx, host)
	if err != nil {
		return nil, err
	}

	server, err := o.claimPort(ctx, hosts, port)
	if err != nil {
		return nil, err
	}
	localAddr, err := o.checkAddress(ctx, host, port, server)
	if err != nil {
		return nil, server.fail(err)
	}
	ownAddr := server.Addr() // a wildcard address dials this host
	if len(hosts) > 1 {
		ownAddr = net.JoinHostPort(netif.Loopback, port)
	}
	store, err := Dial(ctx, ownAddr, o.client)
	if err != nil {
		return nil, server.fail(err)
	}

	return &Handle{
		Store:     store,
		Token:     o.Token,
		IsServer:  true,
		Embedded:  true,
		localAddr: localAddr,
		server:    server,
	}, nil
}

// claimPort starts a server on port of hosts, retrying while the port is in use.
func (o *opener) claimPort(ctx context.Context, hosts []string, port string) (*Server, error) {
	number, _ := strconv.Atoi(port) // ParseAddress has checked it
	listenAddr := net.JoinHostPort(hosts[0], port)

	var conflict error
	deadline := time.Now().Add(o.client.conflictWait())
	for backoff := minBackoff; ; backoff = nextBackoff(backoff) {
		l, err := connlimit.ListenAll(ctx, hosts, number)
		if err == nil {
			return ServeListener(l, o.serverConfig(o.Token)), nil
		}
		err = listenError(listenAddr, err)
		if !errors.Is(err, connlimit.ErrAddrInUse) {
			return nil, err
		}

		// Identifying the occupant can take seconds, so do not repeat it during the quick retries.
		if conflict == nil || backoff == maxBackoff {
			conflict = o.portConflict(ctx, port, err)
		}
		if err := waitToRetry(ctx, backoff, deadline, conflict); err != nil {
			return nil, err
		}
	}
}

// portConflict returns an InUseError if the port's owner is a store server, and listenErr otherwise.
func (o *opener) portConflict(ctx context.Context, port string, listenErr error) error {
	var endpoints []endpoint
	for _, addr := range localAddrs(port) {
		endpoints = append(endpoints, endpoint{addr: addr, token: o.Token})
	}

	occupant, err := probeServer(ctx, o.client, endpoints)
	if err != nil {
		return listenErr
	}
	location := fmt.Sprintf("port %s of host %s", port, hostname())
	return fmt.Errorf("rendezvous: %w", o.inUseError(occupant, location))
}

// checkAddress verifies, as far as is possible from this host, that ranks that dial host:port will reach
// server. It returns this host's address that host resolves to, or the zero Addr if there is none other than
// loopback.
func (o *opener) checkAddress(ctx context.Context, host, port string, server *Server) (netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	names := &resolver{host: host}
	ips, err := names.addresses(ctx)
	networks := hostinfo.Networks()
	if err != nil || len(ips) == 0 {
		return netip.Addr{}, nil // the name may resolve only later or on other hosts
	}
	if len(networks) == 0 { // as without netlink
		return sourceAddr(net.JoinHostPort(ips[0], port)), nil
	}
	if own, ok := findOwnAddr(ips, networks); ok {
		return own, nil
	}
	if o.Forwarded || slices.ContainsFunc(ips, isLoopbackOrUnspecified) {
		return netip.Addr{}, nil
	}

	// The address belongs to another host, which may still forward the port to this one.
	var endpoints []endpoint
	for _, ip := range ips {
		endpoints = append(endpoints, endpoint{addr: net.JoinHostPort(ip, port), token: o.Token})
	}
	peer, err := probeServer(ctx, o.client, endpoints)
	if err != nil {
		return netip.Addr{}, withKind(ErrUnreachable, o.wrongHostError(host, port, "no store responds there"))
	}
	if peer.Server != server.hello.Server {
		return netip.Addr{}, withKind(ErrInUse, o.wrongHostError(host, port, peer.label()+" serves a store there"))
	}
	return netip.Addr{}, nil
}

// wrongHostError reports that host is not this one. status describes what a probe found there.
func (o *opener) wrongHostError(host, port, status string) error {
	addrs := localAddrs(port)
	withoutLoopback := addrs[:len(addrs)-1]
	return fmt.Errorf("rendezvous: %s cannot serve the store: %s is not an address of this host, %s (%s), and %s; "+
		"%s, set RINGO_STORE=tcp://%s on all ranks, or set RINGO_SERVE=true on this rank if the port is forwarded to it",
		o.client.Name, net.JoinHostPort(host, port), hostname(), strings.Join(withoutLoopback, ", "), status,
		adviceFor(o.Launcher).wrongHost, addrs[0])
}

// dialDirectory connects to the store whose address is published in d.
func (o *opener) dialDirectory(ctx context.Context, d directory) (*Handle, error) {
	// Read the file again for each retry: it may be missing, or stale and about to be replaced.
	var latest addressFile
	listEndpoints := func(context.Context) ([]endpoint, error) {
		af, err := d.read()
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("rendezvous: %s: the store server has not published its address yet: %w", d.dir, err)
		}
		if err != nil {
			return nil, d.wrapError(err)
		}
		latest = af
		return af.endpoints(o.Token), nil
	}

	dialer := storeDialer{ClientConfig: o.client, name: "file://" + d.dir, endpoints: listEndpoints}
	c, err := dialer.run(ctx)
	if err != nil {
		return nil, err
	}
	return &Handle{Store: c, Token: latest.token(o.Token), Embedded: true, directory: &d}, nil
}

// serveInDirectory serves a store on a free port and publishes its address in d.
func (o *opener) serveInDirectory(ctx context.Context, d directory) (*Handle, error) {
	// Only this user can read the address file, so it can carry a token if none is configured.
	var generated string
	token := o.Token
	if len(token) == 0 {
		generated = nonce() + nonce()
		token = []byte(generated)
	}

	l, addrs, err := listenOnFreePort(ctx, o.Launch, o.SingleHost())
	if err != nil {
		return nil, fmt.Errorf("rendezvous: serve the store: %w", err)
	}
	server := ServeListener(l, o.serverConfig(token))

	af := addressFile{hello: server.hello, Addrs: addrs, Secret: generated}
	if err := o.claimDirectory(ctx, d, af); err != nil {
		closeErr := server.Close()
		return nil, errors.Join(d.wrapError(err), closeErr)
	}

	o.client.Token = token
	store, err := Dial(ctx, addrs[len(addrs)-1], o.client)
	if err != nil {
		err = server.fail(err)
		removeErr := d.remove(server.hello.Server)
		return nil, errors.Join(err, removeErr)
	}

	return &Handle{
		Store:     store,
		Token:     token,
		IsServer:  true,
		Embedded:  true,
		server:    server,
		directory: &d,
	}, nil
}

// claimDirectory publishes the address file, first waiting for any previous server to exit.
func (o *opener) claimDirectory(ctx context.Context, d directory, af addressFile) error {
	deadline := time.Now().Add(o.client.conflictWait())
	writerDeadline := time.Now().Add(lockTimeout)
	for backoff := minBackoff; ; backoff = nextBackoff(backoff) {
		occupied, err := o.tryClaimDirectory(ctx, d, af, writerDeadline)
		if !occupied {
			return err
		}
		if err := waitToRetry(ctx, backoff, deadline, err); err != nil {
			return err
		}
	}
}

// tryClaimDirectory publishes the address file unless the directory is occupied, in which case the
// error describes the conflict. An incomplete file is presumed to have a writer until writerDeadline.
func (o *opener) tryClaimDirectory(
	ctx context.Context, d directory, af addressFile, writerDeadline time.Time,
) (occupied bool, err error) {
	existing, err := d.read()
	switch {
	case err == nil:
		if conflict := o.directoryConflict(ctx, d, existing); conflict != nil {
			return true, conflict
		}
	case errors.Is(err, errIncomplete):
		if time.Now().Before(writerDeadline) {
			return true, err
		}
	case !errors.Is(err, fs.ErrNotExist):
		return false, err
	}

	// existing.Server is "" unless the file is complete and its server is gone. Another server may
	// publish its file or remove the directory in the meantime.
	err = d.publish(af, existing.Server)
	lostRace := errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist)
	return lostRace, err
}

// directoryConflict returns an error if the server in the existing address file may still be running.
func (o *opener) directoryConflict(ctx context.Context, d directory, existing addressFile) error {
	peer, err := probeServer(ctx, o.client, existing.endpoints(o.Token))
	if err == nil && peer.Server == existing.Server {
		return o.inUseError(peer, "directory "+d.dir)
	}
	if kind := conflictKind(err); kind != nil { // for example ErrDenied, if it has another token
		return withKind(ErrInUse, fmt.Errorf("directory %s is in use by another job: %w", d.dir, withKind(kind, err)))
	}
	return nil
}

// waitToRetry pauses between two attempts to claim an occupied address. It returns conflict if the
// caller should give up, because ctx is done or the deadline has passed.
func waitToRetry(ctx context.Context, pause time.Duration, deadline time.Time, conflict error) error {
	if !sleep.For(ctx, pause) {
		return fmt.Errorf("%w (%w)", conflict, ctxerr.Of(ctx))
	}
	if time.Now().After(deadline) {
		return conflict
	}
	return nil
}

// probeTimeout limits the wait for a server to identify itself.
const probeTimeout = 2 * time.Second

// probeServer queries all endpoints in parallel and returns the first server hello. If all fail, it
// prefers an error that indicates a conflict.
func probeServer(ctx context.Context, config ClientConfig, endpoints []endpoint) (hello, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	dialer := storeDialer{ClientConfig: config, probe: true}
	a := dialer.tryAll(ctx, endpoints)
	if !a.serverResponded() {
		return hello{}, a.err
	}
	return a.server, nil // a server refuses every probe, so there is no connection to close
}

// sourceAddr returns the address from which this host would reach addr, or the zero Addr. It sends nothing.
func sourceAddr(addr string) netip.Addr {
	conn, err := net.Dial("udp", addr)
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return connlimit.AddrOf(conn.LocalAddr())
}

// findOwnAddr returns the first of ips, other than loopback, that is this host's address in one of
// its networks.
func findOwnAddr(ips []string, networks []netip.Prefix) (netip.Addr, bool) {
	for _, text := range ips {
		ip, err := netip.ParseAddr(text)
		if err != nil || ip.IsLoopback() {
			continue
		}
		for _, network := range networks {
			if network.Addr() == ip.WithZone("") {
				return ip, true
			}
		}
	}
	return netip.Addr{}, false
}

func isLoopbackOrUnspecified(text string) bool {
	ip, err := netip.ParseAddr(text)
	if err != nil {
		return false
	}
	return ip.IsLoopback() || ip.IsUnspecified()
}

// rankName returns the name of a rank's client and server.
func rankName(rank int) string {
	if rank == launcher.AutoRank {
		return "a worker"
	}
	return fmt.Sprint("rank ", rank)
}
