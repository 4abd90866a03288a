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

// Rates in Gbit/s. The first two are what one core sends and receives at once in an AllReduce; see
// docs/adr/tcp.md.
const (
	encryptedRate = 5.6
	plaintextRate = 13
	// assumedRate stands in for a link speed that the driver does not report, as in most virtual machines.
	assumedRate = 25
)

const (
	// maxCPUs limits the goroutines that move a rank's data, which share one lock.
	maxCPUs = 1 + extension.MaxSpareCPUs
	// maxConns suffices for maxCPUs, because each connection has two directions.
	maxConns = maxCPUs / 2
)

// SetHost implements [extension.HostSetter]. It also decides how many CPUs large transfers use.
func (t *tcpTransport) SetHost(h transport.Host) {
	t.Transport.SetHost(h)
	if h.SpareCPUs == 0 {
		return
	}

	id := t.Identity()
	encrypted := id.HasCredentials() && !id.Plaintext && !id.Loopback
	rate := cmp.Or(float64(linkMbits(t.preferredDevice()))/1000, assumedRate)
	workers, conns := parallelism(h.SpareCPUs, rate, encrypted)
	t.SetWorkers(workers)
	t.conns = conns
}

// ConnsPerPeer implements [extension.ConnAdviser].
func (t *tcpTransport) ConnsPerPeer() int { return max(t.conns, 1) }

// parallelism returns the number of workers and of connections per peer that fill a link of the given rate
// in Gbit/s, as far as the spare CPUs allow.
func parallelism(spareCPUs int, linkRate float64, encrypted bool) (workers, conns int) {
	cpusAt := func(rate float64) int { return min(int(math.Ceil(linkRate/rate)), 1+spareCPUs, maxCPUs) }

	// Workers run only on demand, so their limit can allow for the slower case. That also serves a caller who
	// opens more connections than advised.
	workers = cpusAt(encryptedRate) - 1
	conns = cpusAt(plaintextRate)
	if encrypted {
		conns = cpusAt(encryptedRate)
	}
	return workers, min(conns, maxConns)
}

// preferredDevice returns the name of the interface that peers will try first, or "" if it is unknown.
func (t *tcpTransport) preferredDevice() string {
	local := t.cfg
	local.Advertise = ""                                               // it need not be an address of this host
	addrs, _ := advertisedAddrs(local, t.Identity().RendezvousIP, "0") // Listen reports the error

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
