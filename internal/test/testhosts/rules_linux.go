package testhosts

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Packet matches for Drop, in nftables syntax.
const (
	// LargePackets matches packets that exceed the MTU of a typical tunnel.
	LargePackets = "ip length > 1400"
	// SYNPackets matches TCP connection requests.
	SYNPackets = "tcp flags & (syn | ack) == syn"
	// EstablishedPackets matches the TCP segments after the handshake. It may precede another match.
	EstablishedPackets = "tcp flags & syn == 0 "
)

// PacketsAbove returns a match for the packets on lan that are longer than the given number of bytes.
func PacketsAbove(lan LAN, bytes int) string {
	return fmt.Sprintf("ip daddr %s.0/24 ip length > %d", lan.Subnet, bytes)
}

// RandomPackets returns a match for the given percentage of packets, chosen at random.
func RandomPackets(percent int) string {
	return fmt.Sprintf("numgen random mod 100 < %d", percent)
}

// EveryNthPacket returns a match for one packet in n, starting with the one that has the index first. It counts
// only the packets that the preceding matches select. Unlike with [RandomPackets], no two in a row match.
func EveryNthPacket(n, first int) string { return fmt.Sprintf("numgen inc mod %d == %d", n, first) }

// PacketsBetween returns a match for the packets from start to end, which are truncated to seconds. The kernel
// keeps these times however busy the machine is. It may precede another match.
func PacketsBetween(start, end time.Time) string {
	return fmt.Sprintf("meta time >= %d meta time < %d ", start.Unix(), end.Unix())
}

// Drop makes the switch silently drop matching packets sent by a host in from to a host in to. A
// nil list means any host, and an empty match means all packets.
func (n *Network) Drop(from, to []*Host, match string) error {
	rule := matchPorts("iifname", from) + matchPorts("oifname", to) + match + " drop\n"
	return n.applyRules(append(n.rules, rule))
}

// Heal removes all rules added by Drop.
func (n *Network) Heal() error { return n.applyRules(nil) }

// SetMinRetransmission sets the shortest retransmission timeout of new TCP connections on Ethernet, in whole
// milliseconds. 0 restores the kernel's 200 ms.
func (n *Network) SetMinRetransmission(d time.Duration) error {
	for _, h := range n.Hosts {
		route := fmt.Sprintf("route change %s.0/24 dev %s proto kernel src %s", Ethernet.Subnet, Ethernet.Name, h.Addresses[0])
		if d > 0 {
			route += fmt.Sprintf(" rto_min %dms", d.Milliseconds())
		}
		if err := h.Run("", "ip", strings.Fields(route)...); err != nil {
			return err
		}
	}
	return nil
}

// ruleset is the input of nft that replaces all rules in one transaction. The first line creates the
// table if necessary, so that deleting it cannot fail.
const ruleset = `table bridge faults
delete table bridge faults
table bridge faults {
chain forward {
type filter hook forward priority 0
%s}
}
`

func (n *Network) applyRules(rules []string) error {
	n.rules = rules
	input := fmt.Sprintf(ruleset, strings.Join(rules, ""))
	return n.switchHost.Run(input, "nft", "-f", "-")
}

// matchPorts returns a match for packets that enter (side is "iifname") or leave ("oifname") the
// switch on a port of one of hosts. If hosts is nil, it matches all packets.
func matchPorts(side string, hosts []*Host) string {
	if hosts == nil {
		return ""
	}

	var patterns []string
	for _, h := range hosts {
		patterns = append(patterns, strconv.Quote(h.allPorts()))
	}
	return fmt.Sprintf("%s { %s } ", side, strings.Join(patterns, ", "))
}

// Unplug takes down the switch ports of h, which sees a loss of carrier.
func (n *Network) Unplug(h *Host) error { return n.setLinks(h, "down") }

// Plug undoes Unplug.
func (n *Network) Plug(h *Host) error { return n.setLinks(h, "up") }

func (n *Network) setLinks(h *Host, state string) error {
	script := fmt.Sprintf("for p in /sys/class/net/%s; do ip link set ${p##*/} %s; done", h.allPorts(), state)
	return n.switchHost.Run("", "sh", "-ec", script)
}
