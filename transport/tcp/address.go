//go:build unix

package tcp

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// An endpoint is the listening address that a rank publishes, in the form
// "hostID|socketID|addr:port,addr:port;addr:port", which may be followed by "|seen". Only ranks with the same
// host ID dial its loopback addresses.
type endpoint struct {
	host     string // identity of the machine and network namespace
	socketID uint64 // identifies the listening socket, since addresses are not unique
	// networks has one element for each network in Config.Network, or a single element if none is configured. Each
	// element lists alternative addresses of the form "ip:port" or "name:port", best first.
	networks [][]string
	// seen is the address at which the store sees the rank. It is set only if that address or an advertised
	// one does not belong to the rank's host. It appears in errors, and is never dialed.
	seen netip.Addr
}

func (e endpoint) String() string {
	var lists []string
	for _, addrs := range e.networks {
		lists = append(lists, strings.Join(addrs, ","))
	}

	s := fmt.Sprintf("%s|%x|%s", e.host, e.socketID, strings.Join(lists, ";"))
	if e.seen.IsValid() {
		s += "|" + e.seen.String()
	}
	return s
}

// addrs returns the addresses on all networks, best first.
func (e endpoint) addrs() []string { return slices.Concat(e.networks...) }

// remoteIPs returns the IP addresses at which other hosts dial e. It omits names.
func (e endpoint) remoteIPs() []netip.Addr {
	var ips []netip.Addr
	for _, addr := range e.addrs() {
		parsed, err := netip.ParseAddrPort(addr)
		if err == nil && !parsed.Addr().IsLoopback() {
			ips = append(ips, parsed.Addr())
		}
	}
	return ips
}

// on returns e with only the networks that have the given indexes.
func (e endpoint) on(networks ...int) endpoint {
	all := e.networks
	e.networks = nil
	for _, i := range networks {
		e.networks = append(e.networks, all[i])
	}
	return e
}

// maxEndpointLen limits the length of an encoded endpoint.
const maxEndpointLen = 4096

// parseEndpoint is the inverse of endpoint.String.
func parseEndpoint(s string) (endpoint, error) {
	host, rest, _ := strings.Cut(s, "|")
	hex, list, hasAllFields := strings.Cut(rest, "|")
	socketID, _ := strconv.ParseUint(hex, 16, 64)
	canonical := strconv.FormatUint(socketID, 16) == hex // also false if ParseUint has failed
	if !hasAllFields || !canonical || len(s) > maxEndpointLen {
		return endpoint{}, fmt.Errorf("address %.64q is not of the form hostID|socketID|addr:port[,addr:port]", s)
	}

	e := endpoint{host: host, socketID: socketID}
	list, seen, hasSeen := strings.Cut(list, "|")
	if hasSeen {
		e.seen, _ = netip.ParseAddr(seen)
		if !e.seen.IsValid() || e.seen.String() != seen {
			return endpoint{}, fmt.Errorf("address %.64q ends with %.64q, want an IP address", s, seen)
		}
	}

	for network := range strings.SplitSeq(list, ";") {
		e.networks = append(e.networks, strings.Split(network, ","))
	}
	for _, addr := range e.addrs() {
		if err := checkHostPort(addr); err != nil {
			return endpoint{}, err
		}
	}
	return e, nil
}

// dialable returns the addresses that a rank on host should try, best first. Loopback addresses
// come first on the same host and are omitted otherwise.
func (e endpoint) dialable(host string) []string {
	var loopback, others []string
	for _, addr := range e.addrs() {
		switch {
		case !isLoopback(addr):
			others = append(others, addr)
		case !slices.Contains(loopback, addr): // each network lists it
			loopback = append(loopback, addr)
		}
	}

	if e.host != host {
		return others
	}
	return append(loopback, others...)
}

func isLoopback(hostport string) bool {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		return false
	}
	if host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback()
}

// advertisedEndpoint returns the endpoint to publish for a listener on port. via is the local
// address used for rendezvous, or the zero Addr.
func advertisedEndpoint(cfg Config, via netip.Addr, port int) (endpoint, error) {
	e := endpoint{host: hostinfo.HostID()}
	networks, err := advertisedAddrs(cfg, via, strconv.Itoa(port))
	if err != nil {
		return e, err
	}
	e.networks = networks

	// Report a malformed Config.Advertise on this rank, rather than on the ranks that dial it.
	_, err = parseEndpoint(e.String())
	return e, err
}

// advertisedAddrs returns the value of endpoint.networks that cfg selects.
func advertisedAddrs(cfg Config, via netip.Addr, port string) ([][]string, error) {
	if cfg.Advertise != "" {
		return [][]string{withLoopback(cfg, port)}, nil
	}
	if !cfg.listensEverywhere() {
		return [][]string{{net.JoinHostPort(cfg.Listen, port)}}, nil
	}
	if cfg.Network == "" {
		addrs, err := allLocalAddrs(via)
		return [][]string{orderAddrs(addrs, via, port)}, err
	}

	var networks [][]string
	for _, network := range netif.Split(cfg.Network) {
		addrs, err := localAddrsOn(network)
		if err != nil {
			return nil, err
		}
		networks = append(networks, orderAddrs(addrs, via, port))
	}
	return networks, nil
}

// withLoopback returns the addresses of a listener on port for which cfg.Advertise is set. The ranks of this host
// get a loopback address, because the advertised address may belong to a router, and many routers do not forward
// a connection back into the network that it has come from.
//
// The private addresses are left out, although they would let hosts behind one router connect directly. All
// other hosts would dial them too, and wait for them or reach unrelated processes.
func withLoopback(cfg Config, port string) []string {
	advertised := withDefaultPort(cfg.Advertise, port)
	if isLoopback(advertised) { // only the ranks of this host can be meant to dial it
		return []string{advertised}
	}

	loopback := netif.Loopback
	if cfg.listensOnLoopbackOnly() {
		loopback = cfg.Listen
	}
	return []string{net.JoinHostPort(loopback, port), advertised}
}

// listensEverywhere reports whether c.Listen leaves the choice of addresses open.
func (c Config) listensEverywhere() bool {
	return c.Listen == "" || net.ParseIP(c.Listen).IsUnspecified()
}

func (c Config) listensOnLoopbackOnly() bool { return net.ParseIP(c.Listen).IsLoopback() }

// maxAddrs limits the advertised addresses per IP family. A Kubernetes node can have thousands of
// service addresses, which are listed after its own.
const maxAddrs = 16

// orderAddrs returns "host:port" strings in order of preference: 127.0.0.1, via, IPv4, IPv6. Link-local
// addresses other than via are included only if no address is routable.
func orderAddrs(addrs []netip.Addr, via netip.Addr, port string) []string {
	via = via.WithZone("") // addrs have no zones
	anyRoutable := slices.ContainsFunc(addrs, netip.Addr.IsGlobalUnicast)

	var v4, v6 []netip.Addr
	for _, a := range addrs {
		switch {
		case a == via || a.IsLoopback(): // via is listed below, and 127.0.0.1 stands for all of loopback
		case anyRoutable && !a.IsGlobalUnicast(): // link-local
		case a.Is4():
			v4 = append(v4, a)
		default:
			v6 = append(v6, a)
		}
	}

	ordered := []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	if slices.Contains(addrs, via) {
		ordered = append(ordered, via)
	}
	ordered = append(ordered, v4[:min(len(v4), maxAddrs)]...)
	ordered = append(ordered, v6[:min(len(v6), maxAddrs)]...)

	var list []string
	for _, a := range ordered {
		list = append(list, net.JoinHostPort(a.String(), port))
	}
	return list
}
