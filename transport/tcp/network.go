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

// isOn reports whether a is on network, which is an interface name, a subnet or an address in a subnet.
func (a interfaceAddr) isOn(network string) bool {
	if a.device == network {
		return true
	}
	if subnet, err := netip.ParsePrefix(network); err == nil {
		return subnet.Contains(a.Addr())
	}
	member, err := netip.ParseAddr(network)
	return err == nil && a.Contains(member)
}

// interfaceAddrs returns the usable local addresses in interface order.
func interfaceAddrs() ([]interfaceAddr, error) {
	devices, err := net.Interfaces()
	if err != nil {
		return nil, err
	}

	var all []interfaceAddr
	for _, device := range devices {
		addrs, _ := device.Addrs() // skip an interface that cannot be queried
		for _, prefix := range usablePrefixes(addrs) {
			all = append(all, interfaceAddr{Prefix: prefix, device: device.Name})
		}
	}
	return all, nil
}

// usablePrefixes returns the unicast addresses in addrs.
func usablePrefixes(addrs []net.Addr) []netip.Prefix {
	var usable []netip.Prefix
	for _, a := range addrs {
		prefix, err := netip.ParsePrefix(a.String())
		if err != nil {
			continue
		}
		ip := prefix.Addr()
		if ip.IsGlobalUnicast() || ip.IsLinkLocalUnicast() || ip.IsLoopback() {
			usable = append(usable, prefix)
		}
	}
	return usable
}

// allLocalAddrs returns the usable local addresses on all networks.
func allLocalAddrs() ([]netip.Addr, error) {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list local addresses: %w", err)
	}

	var addrs []netip.Addr
	for _, prefix := range usablePrefixes(own) {
		addrs = append(addrs, prefix.Addr())
	}
	return addrs, nil
}

// localAddrsOn returns the local addresses on network, which has the syntax of Config.Network.
func localAddrsOn(network string) ([]netip.Addr, error) {
	all, err := interfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list network interfaces: %w", err)
	}

	var addrs []netip.Addr
	for _, a := range all {
		if a.isOn(network) {
			addrs = append(addrs, a.Addr())
		}
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w: network %q (RINGO_NETWORK) matches no local interface; available: %v",
			transport.ErrInvalid, network, all)
	}
	return addrs, nil
}

// withZones replaces each IPv6 link-local address in addrs with one copy per local interface that
// could reach it, starting with the preferred one. The peer cannot supply the zone, which names an
// interface of the dialing host.
func withZones(addrs []string, preferred string) []string {
	var all []string
	for _, addr := range addrs {
		parsed, err := netip.ParseAddrPort(addr)
		if err != nil || !needsZone(parsed.Addr()) {
			all = append(all, addr)
			continue
		}

		before := len(all)
		for _, device := range linkLocalDevices(preferred) {
			zoned := netip.AddrPortFrom(parsed.Addr().WithZone(device), parsed.Port()).String()
			if !slices.Contains(all, zoned) {
				all = append(all, zoned)
			}
		}
		if len(all) == before { // keep the address, so that the dial reports the error
			all = append(all, addr)
		}
	}
	return all
}

// linkLocalDevices returns the interface of each local IPv6 link-local address, with preferred first.
func linkLocalDevices(preferred string) []string {
	own, _ := interfaceAddrs() // an error is like having none
	var first, rest []string
	for _, a := range own {
		switch {
		case !needsZone(a.Addr()):
		case a.device == preferred:
			first = append(first, a.device)
		default:
			rest = append(rest, a.device)
		}
	}
	return append(first, rest...)
}

// needsZone reports whether a can be dialed only together with the name of an interface.
func needsZone(a netip.Addr) bool { return a.Is6() && a.IsLinkLocalUnicast() }

// linkSpeed returns a suffix such as ", 10 Gbit/s" for an interface, or "" if its speed is unknown.
func linkSpeed(device string) string {
	text, _ := os.ReadFile(filepath.Join("/sys/class/net", device, "speed"))
	mbits, err := strconv.Atoi(strings.TrimSpace(string(text)))
	switch {
	case err != nil || mbits <= 0:
		return ""
	case mbits < 1000:
		return fmt.Sprintf(", %d Mbit/s", mbits)
	}
	return fmt.Sprintf(", %g Gbit/s", float64(mbits)/1000)
}
