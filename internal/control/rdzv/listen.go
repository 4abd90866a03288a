package rdzv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// allInterfaces is the list of hosts for a wildcard socket.
var allInterfaces = []string{""}

// listenHosts returns the addresses on which to serve a store that the ranks dial at host. If there are
// several, they end with netif.Loopback.
func (o *opener) listenHosts(ctx context.Context, host string) ([]string, error) {
	loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	if loopback && o.SingleHost() {
		return []string{host}, nil
	}
	if o.Network == "" {
		return allInterfaces, nil // other ranks may reach this host by a different address
	}

	// If RINGO_NETWORK matches no interface, serve the store anyway. The transports report that mistake, and
	// with a working store they can report it on all ranks.
	hosts, err := netif.HostsOn(o.Network)
	if _, wrongNetwork := errors.AsType[*netif.NoMatchError](err); err != nil && !wrongNetwork {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}

	// Also listen on the address that the ranks dial, which may be on another network than the data. If that
	// name does not resolve yet, use this host's own name. A Kubernetes pod enters DNS only after it has
	// started, but its host name leads to the same address from the start.
	named, resolved := ownAddrsOf(ctx, host)
	if !resolved {
		named, _ = ownAddrsOf(ctx, hostname())
	}
	hosts = append(hosts, named...)
	return append(hosts, netif.Loopback), nil
}

// ownAddrsOf returns those addresses of host that belong to this one, and whether the name has resolved.
func ownAddrsOf(ctx context.Context, host string) (own []string, resolved bool) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	names := &resolver{host: host}
	ips, _ := names.addresses(ctx) // empty after an error
	networks := hostinfo.Networks()
	for _, ip := range ips {
		_, isOwn := findOwnAddr([]string{ip}, networks)
		if isOwn || net.ParseIP(ip).IsLoopback() {
			own = append(own, ip)
		}
	}
	return own, len(ips) > 0
}

// listenOnFreePort opens a store listener, and returns it with the addresses to publish. The last of them
// is on loopback. It searches RINGO_PORTS from the top because transports search from the bottom.
func listenOnFreePort(ctx context.Context, l launcher.Launch, loopback bool) (listener net.Listener, addrs []string, err error) {
	if loopback {
		listener, err = connlimit.ListenAll(ctx, []string{netif.Loopback}, 0)
		if err != nil {
			return nil, nil, err
		}
		return listener, []string{listener.Addr().String()}, nil
	}

	first, last, err := storePorts(l)
	if err != nil {
		return nil, nil, err
	}
	hosts := allInterfaces
	networks := hostinfo.Networks()
	if l.Network != "" {
		hosts, networks, err = selectNetwork(l.Network)
		if err != nil {
			return nil, nil, err
		}
	}

	listener, err = connlimit.Listen(ctx, hosts, last, first)
	if err != nil {
		return nil, nil, err
	}
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	if l.Advertised != "" {
		addrs = append(addrs, net.JoinHostPort(l.Advertised, port))
	}
	return listener, append(addrs, addrsIn(networks, port)...), nil
}

// storePorts returns the range in RINGO_PORTS, or 0 to 0, which selects any free port.
func storePorts(l launcher.Launch) (first, last int, err error) {
	first, last, err = env.Ports()
	if err != nil {
		return 0, 0, err
	}

	restricted := last != 0
	have := last - first + 1
	needed := 1 + cmp.Or(l.LocalSize, 1) // the store and each local rank
	if restricted && have < needed {
		return 0, 0, fmt.Errorf("RINGO_PORTS has %d ports, but this host may need %d; "+
			"widen the range or set RINGO_LOCAL_WORLD_SIZE", have, needed)
	}
	return first, last, nil
}

// selectNetwork returns the hosts to listen on for network, including loopback, and their prefixes.
func selectNetwork(network string) (hosts []string, prefixes []netip.Prefix, err error) {
	addrs, err := netif.On(network)
	for _, a := range addrs {
		hosts = append(hosts, a.Host())
		prefixes = append(prefixes, a.Prefix)
	}
	return append(hosts, netif.Loopback), prefixes, err
}

// localAddrs returns this host's addresses joined with port. The loopback address is last.
func localAddrs(port string) []string { return addrsIn(hostinfo.Networks(), port) }

// addrsIn is like localAddrs for some of this host's networks.
func addrsIn(networks []netip.Prefix, port string) []string {
	var addrs []string
	for _, network := range networks {
		ip := network.Addr()
		if !ip.IsLoopback() && !netif.NeedsZone(ip) { // zones are host-specific
			addrs = append(addrs, net.JoinHostPort(ip.String(), port))
		}
	}
	return append(addrs, net.JoinHostPort(netif.Loopback, port))
}

// listenError explains the failure to listen on addr.
func listenError(addr string, err error) error {
	if errors.Is(err, connlimit.ErrAddrInUse) {
		return withKind(ErrInUse, fmt.Errorf("rendezvous: %s is in use, possibly by another job; "+
			"set RINGO_STORE=tcp://HOST:PORT with a free port on all ranks: %w", addr, err))
	}
	return fmt.Errorf("rendezvous: serve the store on %s: %w", addr, err)
}
