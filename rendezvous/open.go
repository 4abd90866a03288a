package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// Handle is a store client returned by [Open]. On the serving rank it also owns the server.
type Handle struct {
	Store
	// Token is the job's shared secret, or nil. It equals Launch.Token, except that directory
	// rendezvous generates a token if none is configured.
	Token []byte
	// IsServer reports whether closing the Handle shuts down the store.
	IsServer bool
	// Embedded reports whether the store runs inside a rank and therefore ends with it.
	Embedded bool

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
// log may be nil. It receives the server's messages (see [ServerConfig]) and a warning if a
// multi-host job has no token.
func Open(ctx context.Context, l Launch, log *slog.Logger) (*Handle, error) {
	if err := auth.Check(l.Token, l.TLS); err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}
	return newOpener(l, log).open(ctx)
}

// Close closes the client and, on the serving rank, the server. It does not wait for other ranks to
// finish using the store.
func (h *Handle) Close() error {
	c, remote := h.Store.(*client)
	if !remote {
		return h.Store.Close()
	}
	orphaned := c.server.exited()
	errs := []error{c.Close()}
	if h.directory != nil && (h.server != nil || orphaned) {
		// Clients remove the file on behalf of a server that has exited.
		errs = append(errs, h.directory.remove(c.server.Server))
	}
	if h.server != nil {
		errs = append(errs, h.server.Close())
	}
	return errors.Join(errs...)
}

// Connected reports whether the client currently has a connection to the store. It returns true for
// a store that has no Connected method.
func (h *Handle) Connected() bool {
	c, ok := h.Store.(interface{ Connected() bool })
	return !ok || c.Connected()
}

// AcceptError returns the error of the server's latest accept call, such as EMFILE. It returns nil
// if that call succeeded or this rank is not the server.
func (h *Handle) AcceptError() error {
	if h.server == nil || h.server.acceptErr.Load() == nil {
		return nil
	}
	return *h.server.acceptErr.Load()
}

// opener holds the state of one Open call.
type opener struct {
	Launch
	log    *slog.Logger
	client ClientConfig
}

func newOpener(l Launch, log *slog.Logger) *opener {
	client := ClientConfig{Token: l.Token, TLS: l.TLS, Job: l.Job, Name: fmt.Sprint("rank ", l.Rank)}
	return &opener{Launch: l, log: cmp.Or(log, slog.New(slog.DiscardHandler)), client: client}
}

func (o *opener) open(ctx context.Context) (*Handle, error) {
	if o.Store == "" {
		if o.WorldSize > 1 {
			return nil, fmt.Errorf("rendezvous: %d ranks require a store address; set RINGO_STORE", o.WorldSize)
		}
		return &Handle{Store: NewMemory(), Token: o.Token, IsServer: true, Embedded: true}, nil
	}
	a, err := launcher.ParseAddress(o.Store)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: store %q: %w", launcher.Redact(o.Store), err)
	}
	if a.URL != nil {
		return openScheme(ctx, a.URL, o.Launch)
	}
	if a.Dir == "" && !o.HasCredentials() && !o.SingleHost() {
		o.log.Warn("rendezvous store has no token, so any process that can connect may join; set RINGO_TOKEN", "store", o.Store)
	}
	switch {
	case a.Dir != "" && o.OwnsStore():
		return o.serveInDirectory(ctx, directory{a.Dir})
	case a.Dir != "":
		return o.dialDirectory(ctx, directory{a.Dir})
	case o.OwnsStore():
		return o.serveAt(ctx, a.HostPort)
	}
	s, err := Dial(ctx, a.HostPort, o.client)
	if err != nil {
		return nil, err
	}
	return &Handle{Store: s, Token: o.Token, Embedded: s.(*client).server.Embedded}, nil
}

// probeTimeout limits the wait for a server to identify itself.
const probeTimeout = 2 * time.Second

func (o *opener) config(token []byte) ServerConfig {
	return ServerConfig{Token: token, TLS: o.TLS, Job: o.Job, Name: o.client.Name, Log: o.log, embedded: true}
}

// serveAt serves a store on the port of hostPort. Except for a single-host job on loopback, it
// listens on all interfaces, because other ranks may reach this host by a different address.
func (o *opener) serveAt(ctx context.Context, hostPort string) (*Handle, error) {
	host, port, err := net.SplitHostPort(hostPort)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}
	listen := net.JoinHostPort("", port)
	if ip := net.ParseIP(host); o.SingleHost() && (ip.IsLoopback() || host == "localhost") {
		listen = hostPort
	}
	server, err := o.claimPort(ctx, listen)
	if err != nil {
		return nil, err
	}
	h := &Handle{Token: o.Token, IsServer: true, Embedded: true, server: server}
	if h.localAddr, err = o.checkAddress(ctx, host, port, server); err == nil {
		h.Store, err = Dial(ctx, server.Addr(), o.client) // a wildcard address dials this host
	}
	if err != nil {
		return nil, server.fail(err)
	}
	return h, nil
}

// claimPort starts a server at listen, retrying while the port is in use.
func (o *opener) claimPort(ctx context.Context, listen string) (*Server, error) {
	var conflict error
	deadline := time.Now().Add(cmp.Or(o.client.conflictTimeout, defaultConflictTimeout))
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		server, err := Serve(ctx, listen, o.config(o.Token))
		if !errors.Is(err, connlimit.ErrAddrInUse) {
			return server, err
		}
		if conflict == nil || backoff == maxBackoff {
			conflict = o.portConflict(ctx, listen, err)
		}
		if !sleep.For(ctx, backoff) {
			return nil, fmt.Errorf("%w (%w)", conflict, ctxerr.Of(ctx))
		}
		if time.Now().After(deadline) {
			return nil, conflict
		}
	}
}

// portConflict returns an InUseError if the port's owner is a store server, and err otherwise.
func (o *opener) portConflict(ctx context.Context, listen string, err error) error {
	_, port, _ := net.SplitHostPort(listen)
	var endpoints []endpoint
	for _, a := range localAddrs(port) {
		endpoints = append(endpoints, endpoint{addr: a, token: o.Token})
	}
	if peer, err := probeServer(ctx, o.client, endpoints); err == nil {
		return fmt.Errorf("rendezvous: %w", peer.inUseError(fmt.Sprintf("port %s of host %s", port, hostname()), o.Job))
	}
	return err
}

// probeServer queries all endpoints in parallel and returns the first server hello. If all fail, it
// prefers an error that indicates a conflict.
func probeServer(ctx context.Context, c ClientConfig, endpoints []endpoint) (hello, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	answers := make(chan attempt, len(endpoints))
	s := storeDialer{ClientConfig: c, probe: true}
	for _, p := range endpoints {
		go func() { answers <- s.try(ctx, p) }()
	}
	cause := errors.New("no address to probe")
	for i := range endpoints {
		a := <-answers
		if a.server.Server != "" {
			return a.server, nil
		}
		if i == 0 || isConflict(a.err) {
			cause = a.err
		}
	}
	return hello{}, cause
}

// localAddrs returns this host's addresses joined with port. The loopback address is last.
func localAddrs(port string) (all []string) {
	ips := []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	for _, p := range hostinfo.Networks() {
		if a := p.Addr(); !a.IsLoopback() && (a.Is4() || !a.IsLinkLocalUnicast()) { // zones are host-specific
			ips = slices.Insert(ips, len(ips)-1, a)
		}
	}
	for _, ip := range ips {
		all = append(all, net.JoinHostPort(ip.String(), port))
	}
	return all
}

// checkAddress verifies, as far as is possible locally, that host:port leads to server. It returns
// the matching local address, if there is one other than loopback.
func (o *opener) checkAddress(ctx context.Context, host, port string, server *Server) (netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	found, err := (&resolver{host: host}).addresses(ctx)
	networks := hostinfo.Networks()
	if err != nil || len(found) == 0 || len(networks) == 0 {
		return netip.Addr{}, nil // the name may resolve only later or on other hosts
	}
	var endpoints []endpoint
	loopback := false
	for _, text := range found {
		a, err := netip.ParseAddr(text)
		if err == nil && !a.IsLoopback() &&
			slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Addr() == a.WithZone("") }) {
			return a, nil
		}
		loopback = loopback || err == nil && (a.IsLoopback() || a.IsUnspecified())
		endpoints = append(endpoints, endpoint{addr: net.JoinHostPort(text, port), token: o.Token})
	}
	if loopback || o.Forwarded {
		return netip.Addr{}, nil
	}
	status := "no store responds there"
	if peer, err := probeServer(ctx, o.client, endpoints); err == nil {
		if peer.Server == server.hello.Server {
			return netip.Addr{}, nil // a forwarded port
		}
		status = peer.label() + " serves a store there"
	}
	addrs := localAddrs(port)
	return netip.Addr{}, fmt.Errorf("rendezvous: %s cannot serve the store: %s is not an address of this host, %s (%s), and %s; "+
		"start this rank on that host, set RINGO_STORE=tcp://%s on all ranks, "+
		"or set RINGO_SERVE=true on this rank if the port is forwarded to it",
		o.client.Name, net.JoinHostPort(host, port), hostname(), strings.Join(addrs[:len(addrs)-1], ", "), status, addrs[0])
}

// serveInDirectory serves a store on a free port and publishes its address in d.
func (o *opener) serveInDirectory(ctx context.Context, d directory) (*Handle, error) {
	token, secret := o.Token, ""
	if len(token) == 0 {
		secret = nonce() + nonce()
		token = []byte(secret)
	}
	l, err := listen(ctx, o.Launch)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: serve the store: %w", err)
	}
	server := ServeListener(l, o.config(token))
	h := &Handle{Token: token, IsServer: true, Embedded: true, server: server, directory: &d}
	af := addressFile{hello: server.hello, Addrs: []string{server.Addr()}, Secret: secret}
	if !o.SingleHost() {
		_, port, _ := net.SplitHostPort(server.Addr())
		af.Addrs = localAddrs(port)
	}
	if err = o.claimDirectory(ctx, d, af); err != nil {
		return nil, errors.Join(d.wrapError(err), server.Close())
	}
	o.client.Token = token
	if h.Store, err = Dial(ctx, server.Addr(), o.client); err != nil {
		return nil, errors.Join(server.fail(err), d.remove(server.hello.Server))
	}
	return h, nil
}

// claimDirectory publishes the address file, first waiting for any previous server to exit.
func (o *opener) claimDirectory(ctx context.Context, d directory, af addressFile) error {
	deadline := time.Now().Add(cmp.Or(o.client.conflictTimeout, defaultConflictTimeout))
	incompleteUntil := time.Now().Add(lockTimeout)
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		existing, err := d.read()
		old, conflict := existing.Server, error(nil)
		switch {
		case errors.Is(err, errIncomplete):
			if time.Now().Before(incompleteUntil) {
				conflict = err // probably still being written
			}
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return err
		case err == nil:
			peer, err := probeServer(ctx, o.client, existing.endpoints(o.Token))
			if err == nil && peer.Server == old {
				conflict = peer.inUseError("directory "+d.dir, o.Job)
			} else if isConflict(err) {
				conflict = fmt.Errorf("directory %s is in use by another job: %w", d.dir, err)
			}
		}
		if conflict == nil {
			err := d.publish(af, old)
			if err == nil || !errors.Is(err, fs.ErrExist) && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			conflict = err // raced with another server's publish or remove
		}
		if !sleep.For(ctx, backoff) {
			return fmt.Errorf("%w (%w)", conflict, ctxerr.Of(ctx))
		}
		if time.Now().After(deadline) {
			return conflict
		}
	}
}

// dialDirectory connects to the store whose address is published in d.
func (o *opener) dialDirectory(ctx context.Context, d directory) (*Handle, error) {
	var last addressFile
	s := storeDialer{ClientConfig: o.client, name: "file://" + d.dir, endpoints: func(context.Context) ([]endpoint, error) {
		af, err := d.read()
		if err != nil {
			return nil, d.wrapError(err)
		}
		last = af
		return af.endpoints(o.Token), nil
	}}
	c, err := s.run(ctx)
	if err != nil {
		return nil, err
	}
	return &Handle{Store: c, Token: last.token(o.Token), Embedded: true, directory: &d}, nil
}

// listen opens a store listener on a free port, on loopback for a single-host job. It searches
// RINGO_PORTS from the top because transports search from the bottom.
func listen(ctx context.Context, l Launch) (net.Listener, error) {
	if l.SingleHost() {
		return connlimit.Listen(ctx, "127.0.0.1", 0, 0)
	}
	first, last, err := env.Ports()
	if err != nil {
		return nil, err
	}
	needed := 1 + cmp.Or(l.LocalSize, 1) // the store and each local rank
	if have := last - first + 1; last != 0 && have < needed {
		return nil, fmt.Errorf("RINGO_PORTS has %d ports, but this host may need %d; "+
			"widen the range or set RINGO_LOCAL_WORLD_SIZE", have, needed)
	}
	return connlimit.Listen(ctx, "", last, first)
}
