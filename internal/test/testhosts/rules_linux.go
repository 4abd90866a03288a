package testhosts

import (
	"fmt"
	"strings"
)

// Packet matches for Drop, in nftables syntax.
const (
	// LargePackets matches packets that exceed the MTU of a typical tunnel.
	LargePackets = "ip length > 1400"
	// SYNPackets matches TCP connection requests.
	SYNPackets = "tcp flags & (syn | ack) == syn"
)

// RandomPackets returns a match for the given percentage of packets, chosen at random.
func RandomPackets(percent int) string { return fmt.Sprintf("numgen random mod 100 < %d", percent) }

// Drop makes the switch silently drop matching packets sent by a host in from to a host in to. A
// nil list means any host, and an empty match means all packets.
func (n *Network) Drop(from, to []*Host, match string) error {
	rule := matchPorts("iifname", from) + matchPorts("oifname", to) + match + " drop\n"
	return n.applyRules(append(n.rules, rule))
}

// Heal removes all rules added by Drop.
func (n *Network) Heal() error { return n.applyRules(nil) }

func (n *Network) applyRules(rules []string) error {
	n.rules = rules
	return n.bridge.Run("table bridge faults\ndelete table bridge faults\ntable bridge faults {\nchain forward {\n"+
		"type filter hook forward priority 0\n"+strings.Join(rules, "")+"}\n}\n", "nft", "-f", "-")
}

func matchPorts(side string, hosts []*Host) string {
	if hosts == nil {
		return ""
	}
	var names []string
	for _, h := range hosts {
		names = append(names, `"`+h.Name+`-*"`)
	}
	return side + " { " + strings.Join(names, ", ") + " } "
}

// Unplug takes down the switch ports of h, which sees a loss of carrier.
func (n *Network) Unplug(h *Host) error { return n.setLinks(h, "down") }

// Plug undoes Unplug.
func (n *Network) Plug(h *Host) error { return n.setLinks(h, "up") }

func (n *Network) setLinks(h *Host, state string) error {
	return n.bridge.Run("", "sh", "-ec", `for p in /sys/class/net/`+h.Name+`-*; do ip link set ${p##*/} `+state+`; done`)
}
