//go:build unix

package tcp

// This file explains a failed dial that may be due to NAT. It never affects which address is dialed; see
// docs/adr/tcp.md.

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
