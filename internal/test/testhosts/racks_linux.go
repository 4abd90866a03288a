package testhosts

import "fmt"

// Racks divides the hosts, in order, into racks of equal size with one switch each. It limits each
// NIC to nicRate and each rack's uplink to uplinkRate, per direction. Rates use tc syntax, such as
// "400mbit". Excess packets are queued and rarely dropped.
func (n *Network) Racks(racks int, nicRate, uplinkRate string) error {
	commands := ""
	for r := range racks {
		commands += fmt.Sprintf("link add rack%d type bridge mcast_snooping 0\nlink set rack%[1]d up\n"+
			"link add up%[1]d mtu 9000 type veth peer name down%[1]d mtu 9000\n"+
			"link set up%[1]d master rack%[1]d up\nlink set down%[1]d master %s up\n", r, Ethernet.Name)
	}
	for i, h := range n.Hosts {
		commands += fmt.Sprintf("link set %s-%s mtu 9000 master rack%d\n", h.Name, Ethernet.Name, i*racks/len(n.Hosts))
	}
	if err := n.bridge.Run(commands, "ip", "-batch", "-"); err != nil {
		return err
	}
	for r := range racks {
		for _, side := range []string{"up", "down"} {
			if err := n.bridge.limit(fmt.Sprint(side, r), uplinkRate); err != nil {
				return err
			}
		}
	}
	for _, h := range n.Hosts {
		// Jumbo frames keep the CPU from becoming the bottleneck.
		if err := h.Run("", "ip", "link", "set", Ethernet.Name, "mtu", "9000"); err != nil {
			return err
		}
		if err := n.Limit(h, nicRate); err != nil {
			return err
		}
	}
	return nil
}

// Limit limits the NIC of h to rate in each direction.
func (n *Network) Limit(h *Host, rate string) error {
	if err := n.bridge.limit(h.Name+"-"+Ethernet.Name, rate); err != nil {
		return err
	}
	return h.limit(Ethernet.Name, rate)
}

// limit limits the egress rate of an interface.
func (h *Host) limit(device, rate string) error {
	return h.Run("", "tc", "qdisc", "replace", "dev", device, "root", "tbf", "rate", rate, "burst", "64kb", "latency", "100ms")
}
