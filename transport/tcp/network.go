package tcp

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/transport"
)

// allLocalAddrs returns the usable local addresses on all networks. If the system does not list them, as
// without netlink, it returns via, the address used for rendezvous.
func allLocalAddrs(via netip.Addr) ([]netip.Addr, error) {
	own, err := net.InterfaceAddrs()
	if err != nil && via.IsValid() {
		return []netip.Addr{via.WithZone("")}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list local addresses: %w; set RINGO_ADVERTISE to this host's address", err)
	}

	var addrs []netip.Addr
	for _, prefix := range netif.Usable(own) {
		addrs = append(addrs, prefix.Addr())
	}
	return addrs, nil
}

// localAddrsOn returns the local addresses on network, which has the syntax of Config.Network.
func localAddrsOn(network string) ([]netip.Addr, error) {
	on, err := netif.On(network)
	if _, ok := errors.AsType[*netif.NoMatchError](err); ok {
		return nil, fmt.Errorf("%w: %w", transport.ErrInvalid, err)
	}

	var addrs []netip.Addr
	for _, a := range on {
		addrs = append(addrs, a.Addr())
	}
	return addrs, err
}

// sourceFor returns the local address on network that is in the subnet of addr, or nil. If several interfaces are in
// one subnet, only the source address can select the route.
func sourceFor(addr, network string) net.Addr {
	to, err := netip.ParseAddrPort(addr)
	if err != nil || network == "" {
		return nil
	}

	own, _ := netif.On(network) // an error is like having none
	for _, a := range own {
		if a.Contains(to.Addr()) { // never true for an address with a zone
			return net.TCPAddrFromAddrPort(netip.AddrPortFrom(a.Addr(), 0))
		}
	}
	return nil
}

// withZones replaces each IPv6 link-local address in addrs with one copy per local interface that
// could reach it, starting with the preferred one. The peer cannot supply the zone, which names an
// interface of the dialing host.
func withZones(addrs []string, preferred string) []string {
	var all []string
	for _, addr := range addrs {
		parsed, err := netip.ParseAddrPort(addr)
		if err != nil || !netif.NeedsZone(parsed.Addr()) {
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
	own, _ := netif.All() // an error is like having none
	var first, rest []string
	for _, a := range own {
		switch {
		case !netif.NeedsZone(a.Addr()):
			continue
		case a.Device == preferred:
			first = append(first, a.Device)
		default:
			rest = append(rest, a.Device)
		}
	}
	return append(first, rest...)
}

const sysClassNet = "/sys/class/net"

// hasHardware reports whether the interface with the given sysfs directory is a device, or is stacked on one
// like a bond or a VLAN. The speed of any other, such as a veth or a tap, is an arbitrary constant.
func hasHardware(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, "device")); err == nil {
		return true
	}
	if _, err := os.Stat(filepath.Join(dir, "bridge")); err == nil { // has the speed of its fastest port, even a veth
		return false
	}
	lower, _ := filepath.Glob(filepath.Join(dir, "lower_*")) // an error is like having none
	return slices.ContainsFunc(lower, hasHardware)
}

// linkMbits returns the speed of an interface in Mbit/s, or 0 if it is unknown.
func linkMbits(device string) int {
	text, _ := os.ReadFile(filepath.Join(sysClassNet, device, "speed"))
	mbits, _ := strconv.Atoi(strings.TrimSpace(string(text))) // 0 if the file is missing
	return max(mbits, 0)
}

// linkSpeed returns a suffix such as ", 10 Gbit/s" for an interface, or "" if its speed is unknown.
func linkSpeed(device string) string {
	mbits := linkMbits(device)
	switch {
	case mbits == 0:
		return ""
	case mbits < 1000:
		return fmt.Sprintf(", %d Mbit/s", mbits)
	}
	return fmt.Sprintf(", %g Gbit/s", float64(mbits)/1000)
}
