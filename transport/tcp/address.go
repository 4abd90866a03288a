//go:build unix

package tcp

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// An endpoint is the listening address that a rank publishes, in the form
// "hostID|socketID|addr:port,addr:port". Only ranks with the same host ID dial its loopback
// addresses.
type endpoint struct {
	host     string   // identity of the machine and network namespace
	socketID uint64   // identifies the listening socket, since addresses are not unique
	addrs    []string // "ip:port" or "name:port", best first
}

func (e endpoint) String() string {
	return fmt.Sprintf("%s|%x|%s", e.host, e.socketID, strings.Join(e.addrs, ","))
}

func parseEndpoint(s string) (endpoint, error) {
	host, rest, _ := strings.Cut(s, "|")
	hex, list, ok := strings.Cut(rest, "|")
	socketID, _ := strconv.ParseUint(hex, 16, 64)
	if !ok || len(s) > 4096 || strconv.FormatUint(socketID, 16) != hex {
		return endpoint{}, fmt.Errorf("address %.64q is not of the form hostID|socketID|addr:port[,addr:port]", s)
	}
	e := endpoint{host: host, socketID: socketID, addrs: strings.Split(list, ",")}
	for _, a := range e.addrs {
		h, port, err := net.SplitHostPort(a)
		if err != nil {
			return endpoint{}, fmt.Errorf("address %.64q: %w", a, err)
		}
		if p, err := strconv.ParseUint(port, 10, 16); err != nil || p == 0 || h == "" {
			return endpoint{}, fmt.Errorf("address %.64q needs a host and a port from 1 to 65535", a)
		}
	}
	return e, nil
}

// dialable returns the addresses that a rank on host should try, best first. Loopback addresses
// come first on the same host and are omitted otherwise.
func (e endpoint) dialable(host string) []string {
	var local, remote []string
	for _, a := range e.addrs {
		if isLoopback(a) {
			local = append(local, a)
		} else {
			remote = append(remote, a)
		}
	}
	if e.host != host {
		return remote
	}
	return append(local, remote...)
}

func isLoopback(hostport string) bool {
	h, _, err := net.SplitHostPort(hostport)
	if err != nil {
		return false
	}
	if h == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(h)
	return err == nil && ip.IsLoopback()
}

// advertisedEndpoint returns the endpoint to publish for a listener on port. via is the local
// address used for rendezvous, or the zero Addr.
func advertisedEndpoint(cfg Config, via netip.Addr, port int) (endpoint, error) {
	e := endpoint{host: stream.HostID()}
	p := strconv.Itoa(port)
	switch {
	case cfg.Advertise != "":
		a := cfg.Advertise
		if _, _, err := net.SplitHostPort(a); err != nil {
			a = net.JoinHostPort(strings.Trim(a, "[]"), p)
		}
		e.addrs = []string{a}
	case cfg.Listen != "" && !net.ParseIP(cfg.Listen).IsUnspecified():
		e.addrs = []string{net.JoinHostPort(cfg.Listen, p)}
	case cfg.Network != "":
		addrs, err := localAddrsOn(cfg.Network)
		if err != nil {
			return e, err
		}
		e.addrs = orderAddrs(addrs, via, p)
	default:
		var addrs []netip.Addr
		own, err := net.InterfaceAddrs()
		if err != nil {
			return e, fmt.Errorf("list local addresses: %w", err)
		}
		for _, p := range usablePrefixes(own) {
			addrs = append(addrs, p.Addr())
		}
		e.addrs = orderAddrs(addrs, via, p)
	}
	_, err := parseEndpoint(e.String())
	return e, err
}

// maxAddrs limits the advertised addresses per IP family. A Kubernetes node can have thousands of
// service addresses, which are listed after its own.
const maxAddrs = 16

// orderAddrs returns "host:port" strings in order of preference: loopback, via, IPv4, IPv6. Link-local
// addresses other than via are included only if no address is routable.
func orderAddrs(addrs []netip.Addr, via netip.Addr, port string) []string {
	list := []string{net.JoinHostPort("127.0.0.1", port)}
	routable := slices.ContainsFunc(addrs, netip.Addr.IsGlobalUnicast)
	if via = via.WithZone(""); slices.Contains(addrs, via) {
		list = append(list, net.JoinHostPort(via.String(), port))
	}
	for _, v4 := range []bool{true, false} {
		n := 0
		for _, a := range addrs {
			if a.Is4() == v4 && a != via && !a.IsLoopback() && a.IsGlobalUnicast() == routable && n < maxAddrs {
				list = append(list, net.JoinHostPort(a.String(), port))
				n++
			}
		}
	}
	return list
}
