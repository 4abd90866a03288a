//go:build unix

package tcp

// This file explains a failed dial that may be due to NAT. It never affects which address is dialed.
//
// The evidence comes from the store, whose hello tells each client the address at which the store sees it.
// Suppose that rank 1 runs in a container at 172.17.0.2, and that the store sees it at 203.0.113.2. Rank 1
// finds that this is none of its own addresses, and appends it to the address that it publishes. When rank 0
// fails to dial 172.17.0.2, it reports both addresses. The kind of failure does not matter: a private address
// may be silent, have no route, or lead to another process or to rank 0 itself. Rank 0 aborts the group with
// that error, so rank 1 prints it too. If the deadline of rank 1 passes first, rank 1 adds the same advice to
// its own error.
//
// Dialing 203.0.113.2 would often work without a setting. But that address can belong to a proxy, or to a
// gateway that forwards no ports. A job would then connect to hosts that the user has never named, and every
// failure would take longer. Letting rank 1 dial instead would help only if one rank of each pair accepts
// connections. A tunnel such as WireGuard covers that case and all others.

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/transport"
)

// seenToPublish returns the value of endpoint.seen for this rank, whose endpoint is e.
func (t *tcpTransport) seenToPublish(e endpoint) netip.Addr {
	seen := t.store.Seen
	if t.isBehindNAT() {
		return seen
	}
	if t.cfg.Advertise == "" || seen.IsLoopback() {
		return netip.Addr{}
	}

	own, _ := allLocalAddrs(t.Identity().RendezvousIP) // an error is like having none
	isForeign := func(ip netip.Addr) bool { return !slices.Contains(own, ip) }
	if slices.ContainsFunc(e.remoteIPs(), isForeign) {
		return seen
	}
	return netip.Addr{}
}

// isBehindNAT reports whether the store sees this rank at an address that is not one of its host's. Any of them
// will do, because a host with several networks may reach the store over one and publish another.
func (t *tcpTransport) isBehindNAT() bool {
	seen := t.store.Seen
	if !seen.IsValid() || seen.IsLoopback() { // a store on this host, or behind a tunnel, sees nothing of the network
		return false
	}

	own, _ := allLocalAddrs(t.Identity().RendezvousIP) // an error is like having none
	return !slices.Contains(own, seen)
}

// setAdvertise is the remedy for NAT. Both ends of a connection print the error that contains it, so the texts in
// this file do not say "the peer" or "this host".
const setAdvertise = "set RINGO_ADVERTISE on the dialed rank to an address that the other hosts can reach, " +
	"and open its RINGO_PORTS at that address"

// seenAdvice returns the advice for a rank that cannot be dialed at e, or "" if e.seen is not set.
func (e endpoint) seenAdvice() string {
	switch {
	case !e.seen.IsValid():
		return ""
	case slices.Contains(e.remoteIPs(), e.seen):
		return "the dialed rank is behind NAT; if it is still running, check that its port is open and forwarded to it; " +
			"RINGO_PORTS selects the port"
	case len(e.remoteIPs()) == 0: // it has advertised a name
		return fmt.Sprintf("the dialed rank is behind NAT, and the store sees it at %v; if it is still running, "+
			"check that the name in its RINGO_ADVERTISE is right, and that its RINGO_PORTS are open and forwarded to it", e.seen)
	}
	return fmt.Sprintf("the store sees the dialed rank at %v, but that rank has published another address, "+
		"as happens behind NAT; %s", e.seen, setAdvertise)
}

// AcceptAdvice implements [extension.NATAdviser].
func (t *tcpTransport) AcceptAdvice(addr string) string {
	e, _ := parseEndpoint(addr) // Listen has checked it
	return e.seenAdvice()
}

// natAdvice returns the advice for failed, the attempts to dial peer. It returns "" if nothing suggests that NAT
// is the cause.
func (t *tcpTransport) natAdvice(peer endpoint, failed dialErrors) string {
	published := peer.remoteIPs()
	switch {
	case peer.host == hostinfo.HostID() || failed.lackResources():
		return ""

	case peer.seen.IsValid():
		return peer.seenAdvice()

	case t.mayShareNATWithStore(published):
		return "the dialing rank reaches the store through NAT, " +
			"and the dialed rank has published an address on the store's side of that NAT; " + setAdvertise

	case t.store.Unknown && mayBeHidden(published, failed):
		return "the dialed rank has published only private addresses, and this kind of store cannot tell whether it is behind NAT; " +
			"if it is, " + setAdvertise + "; otherwise check the firewall and RINGO_NETWORK"
	}
	return ""
}

// mayShareNATWithStore reports whether a peer seems to be on the store's side of a NAT that this host is outside
// of. The store then sees the peer at one of its published addresses, although this host cannot reach them.
func (t *tcpTransport) mayShareNATWithStore(published []netip.Addr) bool {
	if t.store.Dialed != t.store.Reached { // the store is in a container or a cloud, and the peer may be next to it
		// This host may be next to it too, like a pod that reaches the store through a Kubernetes service.
		isOutside := !sharesNetwork([]netip.Addr{t.store.Seen}, t.store.Reached)
		return isOutside && sharesNetwork(published, t.store.Reached)
	}

	// The store may run on the router itself, as it does on a Docker host whose containers run ranks.
	return t.isBehindNAT() && arePrivate(published) && !sharesNetwork(published, t.store.Dialed)
}

// mayBeHidden guesses, without help from the store, whether the published addresses of another host are behind
// NAT. That is likely if they are all private, and each of them is either:
//
//   - an address of this host too, as for the first containers of two Docker hosts, or
//   - outside the subnets of this host, provided that no host has answered.
func mayBeHidden(published []netip.Addr, failed dialErrors) bool {
	answered := errors.Is(failed, syscall.ECONNREFUSED) || errors.Is(failed, transport.ErrPeerLost)
	own, _ := netif.All() // an error is like having none

	for _, ip := range published {
		isOwn := slices.ContainsFunc(own, func(a netif.Addr) bool { return a.Addr() == ip })
		isNearby := slices.ContainsFunc(own, func(a netif.Addr) bool { return a.Contains(ip) })
		if !isOwn && (isNearby || answered) {
			return false
		}
	}
	return arePrivate(published)
}

// sharesNetwork reports whether one of ips seems to be in the subnet of other; see networkOf.
func sharesNetwork(ips []netip.Addr, other netip.Addr) bool {
	network := networkOf(netip.AddrPortFrom(other, 0).String())
	return slices.ContainsFunc(ips, network.Contains)
}

// arePrivate reports whether there are ips, and all of them are private.
func arePrivate(ips []netip.Addr) bool {
	isPublic := func(ip netip.Addr) bool { return !ip.IsPrivate() }
	return len(ips) > 0 && !slices.ContainsFunc(ips, isPublic)
}
