package testhosts

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// jumboMTU keeps the CPU from becoming the bottleneck of a rate-limited network.
const jumboMTU = "9000"

// Racks divides the hosts, in order, into racks of equal size with one switch each. It limits each
// NIC to nicRate and each rack's uplink to uplinkRate, per direction. Rates use tc syntax, such as
// "400mbit". Excess packets are queued and rarely dropped.
func (n *Network) Racks(racks int, nicRate, uplinkRate string) error {
	if err := n.connectRacks(racks); err != nil {
		return err
	}
	n.racks = racks

	for rack := range racks {
		for _, end := range []string{"up", "down"} {
			if err := n.switchHost.limit(fmt.Sprint(end, rack), uplinkRate, n.queue()); err != nil {
				return err
			}
		}
	}

	for _, h := range n.Hosts {
		if err := h.Run("", "ip", "link", "set", Ethernet.Name, "mtu", jumboMTU); err != nil {
			return err
		}
		if err := n.Limit(h, nicRate); err != nil {
			return err
		}
	}
	return nil
}

// connectRacks moves the hosts' ports to one bridge per rack. The original bridge becomes the spine:
//
//	host1-eth0 -- bridge rack0 -- up0 ---- down0 -- bridge eth0
func (n *Network) connectRacks(racks int) error {
	var commands strings.Builder
	for rack := range racks {
		fmt.Fprintf(&commands, "link add rack%d type bridge mcast_snooping 0\n", rack)
		fmt.Fprintf(&commands, "link set rack%d up\n", rack)
		fmt.Fprintf(&commands, "link add up%d mtu %s type veth peer name down%d mtu %s\n", rack, jumboMTU, rack, jumboMTU)
		fmt.Fprintf(&commands, "link set up%d master rack%d up\n", rack, rack)
		fmt.Fprintf(&commands, "link set down%d master %s up\n", rack, Ethernet.Name)
	}

	for i, h := range n.Hosts {
		rack := i * racks / len(n.Hosts)
		fmt.Fprintf(&commands, "link set %s mtu %s master rack%d\n", h.port(Ethernet), jumboMTU, rack)
	}
	return n.switchHost.Run(commands.String(), "ip", "-batch", "-")
}

// UplinkBytes returns the bytes that have left all racks, including those of headers.
func (n *Network) UplinkBytes() (total int, err error) {
	err = n.switchHost.Do(func() error {
		for rack := range n.racks {
			bytes, err := bytesSentBy(fmt.Sprint("up", rack))
			if err != nil {
				return err
			}
			total += bytes
		}
		return nil
	})
	return total, err
}

// Limit limits the NIC of h to rate in each direction.
func (n *Network) Limit(h *Host, rate string) error {
	if err := n.switchHost.limit(h.port(Ethernet), rate, n.queue()); err != nil {
		return err
	}
	return h.limit(Ethernet.Name, rate, n.queue())
}

func (n *Network) queue() time.Duration { return cmp.Or(n.Queue, 100*time.Millisecond) }
