//go:build unix

package tcp

import (
	"cmp"
	"math"
	"net/netip"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/transport"
)

// Rates in Gbit/s.
const (
	// coreRate is the rate at which one core can both send and receive in an AllReduce with TLS. A link of 25
	// Gbit/s thus needs the owner and four workers. It also sets the limit on workers without TLS. A limit
	// that is too high does no harm, because workers start only when there is work for them.
	coreRate = 5.6
	// assumedRate stands in for a link speed that the driver does not report, as in most virtual machines.
	assumedRate = 25
)

// SetHost implements [extension.HostSetter]. It also decides how many CPUs large transfers use.
func (t *tcpTransport) SetHost(h transport.Host) {
	t.Transport.SetHost(h)
	if h.SpareCPUs == 0 {
		return
	}

	rate := 0.0
	for _, device := range t.devices() {
		rate += cmp.Or(float64(linkMbits(device))/1000, assumedRate)
	}
	t.SetWorkers(workersFor(h.SpareCPUs, rate))
}

// workersFor returns the number of workers that fill links of the given total rate in Gbit/s, as far as the spare
// CPUs allow.
func workersFor(spareCPUs int, linkRate float64) int {
	cpus := int(math.Ceil(linkRate / coreRate))
	return min(cpus-1, spareCPUs, extension.MaxSpareCPUs)
}

// devices returns, for each network, the name of the interface that peers will try first, or "" if it is unknown.
func (t *tcpTransport) devices() []string {
	local := t.cfg
	local.Advertise = ""                                                  // it need not be an address of this host
	networks, _ := advertisedAddrs(local, t.Identity().RendezvousIP, "0") // Listen reports the error

	devices := make([]string, max(len(networks), 1))
	for i, addrs := range networks {
		devices[i] = deviceOf(addrs)
	}
	return devices
}

// deviceOf returns the interface of the first local "ip:port" in addrs that is not on loopback, or "".
func deviceOf(addrs []string) string {
	for _, addr := range addrs {
		parsed, err := netip.ParseAddrPort(addr)
		if err != nil || parsed.Addr().IsLoopback() {
			continue
		}
		a, _ := findAddr(parsed.Addr().WithZone(""))
		return a.Device
	}
	return ""
}

// findAddr returns the description of a local address.
func findAddr(addr netip.Addr) (netif.Addr, bool) {
	all, _ := netif.All() // an error is like having none
	for _, a := range all {
		if a.Addr() == addr {
			return a, true
		}
	}
	return netif.Addr{}, false
}
