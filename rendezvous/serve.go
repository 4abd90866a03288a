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

	"github.com/ringo-ccl/ringo/internal/hostinfo"
)

// probeTimeout limits the wait for a server to identify itself.
const probeTimeout = 2 * time.Second

func (o *opener) config(token []byte) ServerConfig {
	return ServerConfig{Token: token, Job: o.Job, Name: o.client.Name, Log: o.log}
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
	h := &Handle{Token: o.Token, IsServer: true, server: server}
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

// portConflict returns an InUseError if the port's owner is a store server, and err otherwise.
func (o *opener) portConflict(ctx context.Context, listen string, err error) error {
	_, port, _ := net.SplitHostPort(listen)
	var endpoints []endpoint
	for _, a := range localAddrs(port) {
		endpoints = append(endpoints, endpoint{addr: a, token: o.Token})
	}
	if peer, err := probeServer(ctx, o.client, endpoints); err == nil {
		_, host := thisProcess()
		return fmt.Errorf("rendezvous: %w", peer.inUseError(fmt.Sprintf("port %s of host %s", port, host), o.Job))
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
		if a := p.Addr(); !a.IsLoopback() && !a.IsLinkLocalUnicast() {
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
		if err == nil && !a.IsLoopback() && slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Addr() == a.WithZone("") }) {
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
	_, name := thisProcess()
	addrs := localAddrs(port)
	return netip.Addr{}, fmt.Errorf("rendezvous: %s cannot serve the store: %s is not an address of this host, %s (%s), and %s; "+
		"start this rank on that host, set RINGO_STORE=tcp://%s on all ranks, "+
		"or set RINGO_SERVE=true on this rank if the port is forwarded to it",
		o.client.Name, net.JoinHostPort(host, port), name, strings.Join(addrs[:len(addrs)-1], ", "), status, addrs[0])
}
