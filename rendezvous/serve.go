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
	"syscall"
	"time"
)

// probeTimeout is how long somebody has to say who serves at a place.
const probeTimeout = 2 * time.Second

func (o *opener) config(token []byte) ServerConfig {
	return ServerConfig{Token: token, Job: o.Job, Name: o.client.Name, Log: o.log}
}

// serveAt serves a store at the port of hostPort. It listens on all interfaces,
// since the name by which others reach this host need not be one that this host
// has, or that this rank was told.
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
	m := &Handle{Token: o.Token, IsServer: true, server: server}
	if m.localAddr, err = o.checkAddress(ctx, host, port, server); err == nil {
		m.Store, err = Dial(ctx, server.Addr(), o.client) // an unspecified host is this one
	}
	if err != nil {
		return nil, server.fail(err)
	}
	return m, nil
}

// claimPort serves at listen, once whoever is there has left.
func (o *opener) claimPort(ctx context.Context, listen string) (*Server, error) {
	var conflict error
	deadline := time.Now().Add(cmp.Or(o.client.conflictTimeout, defaultConflictTimeout))
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		server, err := Serve(ctx, listen, o.config(o.Token))
		if !errors.Is(err, syscall.EADDRINUSE) {
			return server, err
		}
		if conflict == nil || backoff == maxBackoff {
			conflict = o.portConflict(ctx, listen, err)
		}
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return nil, fmt.Errorf("%w (%w)", conflict, contextError(ctx))
		}
		if time.Now().After(deadline) {
			return nil, conflict
		}
	}
}

// portConflict asks who has the port of listen, which err says is taken.
func (o *opener) portConflict(ctx context.Context, listen string, err error) error {
	_, port, _ := net.SplitHostPort(listen)
	var endpoints []endpoint
	for _, a := range localAddrs(port) {
		endpoints = append(endpoints, endpoint{addr: a, token: o.Token})
	}
	if g, err := probeServer(ctx, o.client, endpoints); err == nil {
		_, host := thisProcess()
		return fmt.Errorf("rendezvous: %w", g.inUseError(fmt.Sprintf("port %s of host %s", port, host), o.Job))
	}
	return err
}

// probeServer asks at all places at the same time who serves there, and returns the
// first answer, or why there is none: of several reasons, that somebody else is there.
func probeServer(ctx context.Context, c ClientConfig, endpoints []endpoint) (hello, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	answers := make(chan attempt, len(endpoints))
	s := storeDialer{ClientConfig: c, probe: true}
	for _, p := range endpoints {
		go func() { answers <- s.try(ctx, p) }()
	}
	cause := errors.New("there is no place")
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

// localAddrs are this machine's, each with port: loopback last.
func localAddrs(port string) (all []string) {
	ips := []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	for _, p := range localNetworks() {
		if a := p.Addr(); !a.IsLoopback() && !a.IsLinkLocalUnicast() {
			ips = slices.Insert(ips, len(ips)-1, a)
		}
	}
	for _, ip := range ips {
		all = append(all, net.JoinHostPort(ip.String(), port))
	}
	return all
}

// checkAddress says whether the others, who were told host and port, will find server
// there, as far as this host can know. It returns which address of this machine that
// is, unless that is one that all machines have.
func (o *opener) checkAddress(ctx context.Context, host, port string, server *Server) (netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	found, err := (&resolver{host: host}).addresses(ctx)
	networks := localNetworks()
	if err != nil || len(found) == 0 || len(networks) == 0 {
		return netip.Addr{}, nil // a name that only others know, or that is not yet in the books
	}
	var endpoints []endpoint
	loopback := false
	for _, text := range found {
		a, err := netip.ParseAddr(text)
		if err == nil && !a.IsLoopback() && slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Addr() == a.WithZone("") }) {
			return a, nil
		}
		loopback = loopback || err == nil && (a.IsLoopback() || a.IsUnspecified())
		endpoints = append(endpoints, endpoint{addr: net.JoinHostPort(text, port), token: o.Token})
	}
	if loopback || o.Forwarded {
		return netip.Addr{}, nil
	}
	status := "nobody answers there"
	if g, err := probeServer(ctx, o.client, endpoints); err == nil {
		if g.Server == server.hello.Server {
			return netip.Addr{}, nil // a forwarded port
		}
		status = g.label() + " serves there"
	}
	_, name := thisProcess()
	addrs := localAddrs(port)
	return netip.Addr{}, fmt.Errorf("rendezvous: %s is to serve the store at %s, but that is not this host, %s (%s), and %s: "+
		"start this rank there, or set RINGO_STORE=tcp://%s on all ranks; if the port is forwarded to this host, set RINGO_SERVE=true here",
		o.client.Name, net.JoinHostPort(host, port), name, strings.Join(addrs[:len(addrs)-1], ", "), status, addrs[0])
}
