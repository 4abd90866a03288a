package testhosts

import (
	"fmt"
	"net/netip"
	"slices"
	"syscall"
)

// setUpRouter is a script that makes a host the NAT router of the private network "lan", in which its address is
// the argument. The router silently drops packets for which it has no route, as the Internet does.
const setUpRouter = `
ip link add lan up type bridge
ip address add "$0/24" dev lan
ip route add blackhole default
echo 1 >/proc/sys/net/ipv4/ip_forward
nft -f - <<END
table ip nat {
	chain inbound { type nat hook prerouting priority -100; }
	chain outbound { type nat hook postrouting priority 100; oifname eth0 masquerade; }
}
END
`

// AddBehind creates a host with a private address, such as a container or a machine in a cloud. The host reaches
// the others through router, one of n.Hosts, which translates its address. The hosts behind one router must be in
// one /24 subnet, whose first address is the router's. The new host is not added to n.Hosts.
func (n *Network) AddBehind(router *Host, name, address string) (*Host, error) {
	gateway := netip.PrefixFrom(netip.MustParseAddr(address), 24).Masked().Addr().Next().String()
	if !slices.Contains(n.routers, router) {
		if err := router.Run("", "sh", "-ec", setUpRouter, gateway); err != nil {
			return nil, err
		}
		n.routers = append(n.routers, router)
	}

	h, err := boot(name, syscall.CLONE_NEWIPC|syscall.CLONE_NEWPID)
	if err != nil {
		return nil, err
	}
	h.Addresses = []string{address}
	n.private = append(n.private, h)

	port := fmt.Sprint("private", len(n.private))
	link := fmt.Sprintf("link add %s netns %d type veth peer name eth0 netns %d", port, router.PID(), h.PID())
	if err := n.switchHost.Run(link, "ip", "-batch", "-"); err != nil {
		return nil, err
	}
	if err := router.Run("", "ip", "link", "set", port, "up", "master", "lan"); err != nil {
		return nil, err
	}

	const configure = `
mount -t proc proc /proc
ip link set lo up
ip link set eth0 up
ip address add "$0/24" dev eth0
ip route add default via "$1"`
	return h, h.Run("", "sh", "-ec", configure, address, gateway)
}

// AllPorts is the range of ports with which [Host.Forward] sets up one-to-one NAT.
const AllPorts = "1-65535"

// Forward makes the router h pass TCP connections for a range of ports on to a host behind it. Like many routers, it
// does not forward the connections that come from its private network.
func (h *Host) Forward(ports string, to *Host) error {
	rule := fmt.Sprintf("add rule ip nat inbound iifname eth0 tcp dport %s dnat to %s", ports, to.Addresses[0])
	return h.Run(rule, "nft", "-f", "-")
}
