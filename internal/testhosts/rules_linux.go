package testhosts

import (
	"fmt"
	"strings"
)

// Frames that the switch may lose, in the language of nft. The empty string is all of them.
const (
	// LargePackets are those longer than most tunnels let through.
	LargePackets = "ip length > 1400"
	// SYNPackets are the first ones of connections.
	SYNPackets = "tcp flags & (syn | ack) == syn"
)

// RandomPackets is that many of 100 frames, by chance.
func RandomPackets(percent int) string { return fmt.Sprintf("numgen random mod 100 < %d", percent) }

// Drop has the switch lose the frames that go from one of the first hosts to one of the second. Nil stands for
// any host. Neither side is told.
func (n *Network) Drop(from, to []*Host, match string) error {
	rule := matchPorts("iifname", from) + matchPorts("oifname", to) + match + " drop\n"
	return n.applyRules(append(n.rules, rule))
}

// Heal ends what Drop began.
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

// Unplug takes the cables out of the host, which sees it; Plug puts them in again.
func (n *Network) Unplug(h *Host) error { return n.setLinks(h, "down") }

// Plug undoes Unplug.
func (n *Network) Plug(h *Host) error { return n.setLinks(h, "up") }

func (n *Network) setLinks(h *Host, state string) error {
	return n.bridge.Run("", "sh", "-ec", `for p in /sys/class/net/`+h.Name+`-*; do ip link set ${p##*/} `+state+`; done`)
}
