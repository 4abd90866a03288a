//go:build unix

package tcp

import (
	"net/netip"
	"sync"
)

// demoteAfter is the number of unanswered dials after which a network is tried last. A single one may
// be due to packet loss.
const demoteAfter = 2

// unresponsiveNetworks counts, per network, the dials that got no response although the peer was
// reachable at another address.
var unresponsiveNetworks = struct {
	sync.Mutex
	counts map[netip.Prefix]int
}{counts: map[netip.Prefix]int{}}

// recordDialOutcome updates unresponsiveNetworks after a successful dial.
func recordDialOutcome(answered string, unresponsive []string) {
	unresponsiveNetworks.Lock()
	defer unresponsiveNetworks.Unlock()

	for _, addr := range unresponsive {
		unresponsiveNetworks.counts[networkOf(addr)]++
	}
	delete(unresponsiveNetworks.counts, networkOf(answered))
}

// preferResponsive returns addrs with the addresses on demoted networks moved to the end.
func preferResponsive(addrs []string) []string {
	unresponsiveNetworks.Lock()
	defer unresponsiveNetworks.Unlock()

	if len(unresponsiveNetworks.counts) == 0 {
		return addrs
	}

	var first, last []string
	for _, addr := range addrs {
		if unresponsiveNetworks.counts[networkOf(addr)] >= demoteAfter {
			last = append(last, addr)
		} else {
			first = append(first, addr)
		}
	}
	return append(first, last...)
}

// networkOf guesses the subnet of an address (/24 or /64). It returns the zero Prefix for a host
// name.
func networkOf(hostport string) netip.Prefix {
	a, err := netip.ParseAddrPort(hostport)
	if err != nil {
		return netip.Prefix{}
	}

	bits := 24
	if a.Addr().Is6() {
		bits = 64
	}
	p, _ := a.Addr().Prefix(bits) // cannot fail: bits is in range
	return p
}
