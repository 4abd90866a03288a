// Package hostinfo queries the local host's network interfaces and processes.
package hostinfo

import (
	"net"
	"net/netip"
)

// Networks returns the address and prefix length of every local interface, or nil on error.
func Networks() (all []netip.Prefix) {
	addresses, _ := net.InterfaceAddrs()
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p)
		}
	}
	return all
}
