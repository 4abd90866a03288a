package tcp

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/transport"
)

// interfaceAddr is an address of a local network interface.
type interfaceAddr struct {
	netip.Prefix        // address and prefix length
	device       string // interface name
}

func (a interfaceAddr) String() string { return a.device + " " + a.Prefix.String() }

// interfaceAddrs returns the usable local addresses in interface order.
func interfaceAddrs() (all []interfaceAddr, err error) {
	devices, err := net.Interfaces()
	for _, d := range devices {
		addrs, _ := d.Addrs()
		for _, p := range usablePrefixes(addrs) {
			all = append(all, interfaceAddr{p, d.Name})
		}
	}
	return all, err
}

// usablePrefixes returns the unicast addresses in addrs.
func usablePrefixes(addrs []net.Addr) (all []netip.Prefix) {
	for _, a := range addrs {
		p, err := netip.ParsePrefix(a.String())
		if err == nil && (p.Addr().IsGlobalUnicast() || p.Addr().IsLinkLocalUnicast() || p.Addr().IsLoopback()) {
			all = append(all, p)
		}
	}
	return all
}

// withZones replaces each IPv6 link-local address in addrs with one copy per local interface that
// could reach it, starting with the preferred one. The peer cannot supply the zone, which names an
// interface of the dialing host.
func withZones(addrs []string, preferred string) (all []string) {
	needsZone := func(a netip.Addr) bool { return a.Is6() && a.IsLinkLocalUnicast() }
	for _, addr := range addrs {
		ap, err := netip.ParseAddrPort(addr)
		if err != nil || !needsZone(ap.Addr()) {
			all = append(all, addr)
			continue
		}
		first := len(all)
		own, _ := interfaceAddrs() // without any, the dial reports the error
		for _, a := range own {
			zoned := netip.AddrPortFrom(ap.Addr().WithZone(a.device), ap.Port()).String()
			switch {
			case !needsZone(a.Addr()) || slices.Contains(all, zoned):
			case a.device == preferred:
				all = slices.Insert(all, first, zoned)
			default:
				all = append(all, zoned)
			}
		}
		if len(all) == first {
			all = append(all, addr)
		}
	}
	return all
}

// localAddrsOn returns the local addresses on network, which has the syntax of Config.Network.
func localAddrsOn(network string) (addrs []netip.Addr, err error) {
	subnet, subnetErr := netip.ParsePrefix(network)
	member, addrErr := netip.ParseAddr(network)
	all, err := interfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list network interfaces: %w", err)
	}
	for _, a := range all {
		if a.device == network || subnetErr == nil && subnet.Contains(a.Addr()) || addrErr == nil && a.Contains(member) {
			addrs = append(addrs, a.Addr())
		}
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w: network %q (RINGO_NETWORK) matches no local interface; available: %v",
			transport.ErrInvalid, network, all)
	}
	return addrs, nil
}

// linkSpeed returns a suffix such as ", 10 Gbit/s" for an interface, or "" if its speed is unknown.
func linkSpeed(device string) string {
	b, _ := os.ReadFile(filepath.Join("/sys/class/net", device, "speed"))
	mbits, err := strconv.Atoi(strings.TrimSpace(string(b)))
	switch {
	case err != nil || mbits <= 0:
		return ""
	case mbits < 1000:
		return fmt.Sprintf(", %d Mbit/s", mbits)
	}
	return fmt.Sprintf(", %g Gbit/s", float64(mbits)/1000)
}
