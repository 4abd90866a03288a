// Package netif finds this host's addresses on the networks that RINGO_NETWORK selects.
package netif

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// Loopback is the address at which the ranks of a host reach each other.
const Loopback = "127.0.0.1"

// Addr is an address of a local network interface.
type Addr struct {
	netip.Prefix        // address and prefix length
	Device       string // interface name
}

// String returns the interface and the address, as in "eth0 10.0.0.5/24".
func (a Addr) String() string { return a.Device + " " + a.Prefix.String() }

// Host returns the address in the form that net.Listen needs, with a zone if it is link-local.
func (a Addr) Host() string {
	if NeedsZone(a.Addr()) {
		return a.Addr().WithZone(a.Device).String()
	}
	return a.Addr().String()
}

// NeedsZone reports whether a can be used only together with the name of an interface.
func NeedsZone(a netip.Addr) bool { return a.Is6() && a.IsLinkLocalUnicast() }

func (a Addr) isOn(network string) bool {
	if a.Device == network {
		return true
	}
	if subnet, err := netip.ParsePrefix(network); err == nil {
		return subnet.Contains(a.Addr())
	}
	member, err := netip.ParseAddr(network)
	return err == nil && a.Contains(member)
}

// All returns the usable local addresses in interface order.
func All() ([]Addr, error) {
	devices, err := net.Interfaces()
	if err != nil {
		return nil, err
	}

	var all []Addr
	for _, device := range devices {
		addrs, _ := device.Addrs() // skip an interface that cannot be queried
		for _, prefix := range Usable(addrs) {
			all = append(all, Addr{Prefix: prefix, Device: device.Name})
		}
	}
	return all, nil
}

// Usable returns the unicast addresses in addrs.
func Usable(addrs []net.Addr) []netip.Prefix {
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

// A NoMatchError indicates that this host is not on the selected network.
type NoMatchError struct {
	Network   string
	Available []Addr
}

// Error returns a message that lists the local addresses.
func (e *NoMatchError) Error() string {
	return fmt.Sprintf("network %q (RINGO_NETWORK) matches no local interface; available: %v", e.Network, e.Available)
}

// Split returns the elements of a comma-separated list of networks, or nil for "".
func Split(networks string) []string {
	if networks == "" {
		return nil
	}

	list := strings.Split(networks, ",")
	for i := range list {
		list[i] = strings.TrimSpace(list[i])
	}
	return list
}

// On returns the local addresses on a comma-separated list of networks, in that order. Each is an interface name,
// a subnet or an address in a subnet. If one of them has no address, the error is a [*NoMatchError].
func On(networks string) ([]Addr, error) {
	all, err := All()
	if err != nil {
		return nil, fmt.Errorf("list network interfaces: %w", err)
	}

	var addrs []Addr
	for _, network := range Split(networks) {
		isOn := func(a Addr) bool { return a.isOn(network) }
		if !slices.ContainsFunc(all, isOn) {
			return nil, &NoMatchError{Network: network, Available: all}
		}

		for _, a := range all {
			if isOn(a) && !slices.Contains(addrs, a) {
				addrs = append(addrs, a)
			}
		}
	}
	return addrs, nil
}

// HostsOn is like [On], but returns the result of [Addr.Host] for each address.
func HostsOn(networks string) ([]string, error) {
	addrs, err := On(networks)
	var hosts []string
	for _, a := range addrs {
		hosts = append(hosts, a.Host())
	}
	return hosts, err
}
