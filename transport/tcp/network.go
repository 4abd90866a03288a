package tcp

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/transport"
)

// interfaceAddr is an address of this machine on a network.
type interfaceAddr struct {
	netip.Prefix        // the address, and how long its network's part is
	device       string // the interface
}

func (a interfaceAddr) String() string { return a.device + " " + a.Prefix.String() }

// interfaceAddrs lists this machine's addresses, in the order of its interfaces.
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

// usablePrefixes leaves out link-local addresses: they need a zone that means nothing elsewhere.
func usablePrefixes(addrs []net.Addr) (all []netip.Prefix) {
	for _, a := range addrs {
		p, err := netip.ParsePrefix(a.String())
		if err == nil && (p.Addr().IsGlobalUnicast() || p.Addr().IsLoopback()) {
			all = append(all, p)
		}
	}
	return all
}

// localAddrsOn lists this machine's addresses on a network, which is named as in Config.Network.
func localAddrsOn(network string) (addrs []netip.Addr, err error) {
	subnet, subnetErr := netip.ParsePrefix(network)
	member, addrErr := netip.ParseAddr(network)
	all, err := interfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("this host's networks: %w", err)
	}
	for _, a := range all {
		if a.device == network || subnetErr == nil && subnet.Contains(a.Addr()) || addrErr == nil && a.Contains(member) {
			addrs = append(addrs, a.Addr())
		}
	}
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w: network %q (RINGO_NETWORK) is none of this machine's; there are %v", transport.ErrInvalid, network, all)
	}
	return addrs, nil
}

// Network is the network over which this rank reaches others, and how fast its interface claims to be, as
// in "eth0 10.0.0.5/24, 100 Gbit/s". It is empty before the first connection.
func (t *Transport) Network() string {
	addr := *t.local.Load()
	all, _ := interfaceAddrs() // it is for people
	for _, a := range all {
		if a.Addr() == addr {
			return a.String() + linkSpeed(a.device)
		}
	}
	return ""
}

// recordLocalAddr notes the network of a connection. One that leaves the machine says more than others.
func (t *Transport) recordLocalAddr(nc *net.TCPConn) {
	local, _ := netip.ParseAddrPort(nc.LocalAddr().String())
	if addr := local.Addr().Unmap(); !isSameHost(nc) || !t.local.Load().IsValid() {
		t.local.Store(&addr)
	}
}

// linkSpeed is what the system says of an interface, if it knows.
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
