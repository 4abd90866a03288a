package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Network states what is known about a cluster's links, which the files of Slurm and Kubernetes do not
// describe. A zero field means unknown. [Network.SetCosts] turns it into the costs of a topology.
type Network struct {
	// NICGbits is the rate of one NIC in Gbit/s. The default is 10, or 400 with NVLink domains.
	NICGbits float64
	// NICs is the number of NICs of each node. The default is 1.
	NICs int
	// NodeGbits is the rate in Gbit/s between two ranks of a node or of an NVLink domain. The default is
	// 80, or 7200 with NVLink domains, but at least the rate of a NIC.
	NodeGbits float64
	// LatencyUS is the latency between two nodes on one switch, in microseconds. The default is 20. Each
	// further level of switches adds 10.
	LatencyUS float64
	// Oversubscription is the total rate of a domain's NICs divided by the rate of its uplink. It has one ratio
	// for each level of switches, innermost first, and the last ratio also applies to all further levels. For
	// example, with a ratio of 4, a rack with eight NICs of 100 Gbit/s has an uplink of 200 Gbit/s. All uplinks
	// of a level get the rate of its largest domain. The default ratio is 2, except that a default uplink is
	// never slower than the NICs of one node together.
	Oversubscription []float64
	// Measured holds the levels of a profile from "arbench tune". The other fields override it.
	Measured []Level
}

// An Assumption is a property of the network that nobody stated.
type Assumption struct {
	Field string // the field of Network that sets it
	Value string // such as "NICs of 10 Gbit/s"
}

// Defaults of a Network.
const (
	defaultNICGBPerS        = 1.25
	defaultNodeGBPerS       = 10
	nvlinkNICGBPerS         = 50
	nvlinkGBPerS            = 900
	defaultNodeLatencyUS    = 5
	defaultNICLatencyUS     = 20
	switchLatencyUS         = 10
	defaultOversubscription = 2
)

const bitsPerByte = 8

// SetCosts sets the costs of levels and the NICs of nodes, which are the arguments of [NewTopology].
// Each cost comes from the first source that has it: the fields of n, n.Measured, the level itself, or
// a default. A level whose bandwidth is a default is marked Assumed. SetCosts returns all defaults that
// it used, or an error if a field of n is out of range.
//
// A level that directly follows the node, or another NVLink level, is marked as NVLink if it has no bandwidth
// yet and its name starts with "accelerator". nodes should also include the nodes that the job cannot use,
// because the rate of an uplink is computed from the NICs of all nodes below it.
func (n Network) SetCosts(levels []Level, nodes []Node) ([]Assumption, error) {
	if err := n.validate(); err != nil {
		return nil, err
	}
	if len(levels) < 2 {
		return nil, fmt.Errorf("placement: topology has %d levels, want at least 2 (node and cluster)", len(levels))
	}

	c := &costSetter{Network: n, levels: levels, nodes: nodes}
	c.findNICLevel()
	c.copyMeasured()

	// The other links are derived from the NICs.
	c.setNICs()
	for level := c.nic + 1; level < len(levels); level++ {
		c.setUplinks(level)
	}
	c.setLocalLinks()
	c.setLatencies()
	return c.assumptions, nil
}

func (n Network) validate() error {
	const limit = 1e9
	outOfRange := func(x float64) bool { return !(x >= 0 && x < limit) } // also true for NaN
	invalidRatio := func(x float64) bool { return outOfRange(x) || x < 1 }

	switch {
	case slices.ContainsFunc([]float64{n.NICGbits, float64(n.NICs), n.NodeGbits, n.LatencyUS}, outOfRange):
		return errors.New("placement: the network's rates, latency and number of NICs must be from 0 to 1e9")
	case slices.ContainsFunc(n.Oversubscription, invalidRatio):
		return fmt.Errorf("placement: the network has oversubscription %v, want ratios of at least 1", n.Oversubscription)
	case len(n.Measured) == 1:
		return errors.New("placement: got link costs for 1 level, want at least 2 (intra-node and NIC)")
	}
	return nil
}

// costSetter holds the state of one call of Network.SetCosts.
type costSetter struct {
	Network
	levels []Level
	nodes  []Node

	nic         int    // index of the level that describes the NICs
	described   []bool // by level: it has costs from a profile or a file that are not assumptions themselves
	assumptions []Assumption
}

func (c *costSetter) assume(field, format string, args ...any) {
	c.assumptions = append(c.assumptions, Assumption{Field: field, Value: fmt.Sprintf(format, args...)})
}

// findNICLevel sets c.nic to the first level above the node that is not an NVLink domain, or else to the
// cluster. It marks the NVLink domains that it recognizes by their names.
func (c *costSetter) findNICLevel() {
	for c.nic = 1; c.nic < len(c.levels)-1; c.nic++ {
		l := &c.levels[c.nic]
		if l.GBPerS == 0 && strings.HasPrefix(l.Name, "accelerator") {
			l.NVLink = true
		}
		if !l.NVLink {
			return
		}
	}
}

// hasNVLink reports whether there are NVLink domains between the node and the level of the NICs.
func (c *costSetter) hasNVLink() bool { return c.nic > 1 }

// copyMeasured gives each level the costs that were measured for it, if any, and then fills in c.described.
func (c *costSetter) copyMeasured() {
	for i := range c.levels {
		l := &c.levels[i]
		if m := c.measuredIndex(i); m >= 0 && !c.Measured[m].Assumed {
			measured := c.Measured[m]
			measured.Name = l.Name
			measured.Label = l.Label
			*l = measured
		}
		c.described = append(c.described, l.GBPerS != 0 && !l.Assumed)
	}
}

// measuredIndex returns the index in c.Measured of the links that a level describes, or -1.
func (c *costSetter) measuredIndex(level int) int {
	// A profile has the node at index 0, the NICs at index 1 and then the uplinks, but no NVLink domains.
	// If it has as many levels of switches as the topology, they correspond by position.
	switchLevels := len(c.levels) - c.nic
	sameDepth := len(c.Measured)-1 == switchLevels
	switch {
	case len(c.Measured) == 0 || c.levels[level].NVLink:
		return -1
	case level == 0:
		return 0
	case level == c.nic || sameDepth:
		return 1 + level - c.nic
	}

	// The depths differ, so match by name. A level holds the costs of the uplinks of the level below it. Look
	// for the measured level whose next inner level has the same name as this level's next inner one.
	for m := 2; m < len(c.Measured); m++ {
		if c.Measured[m-1].Name == c.levels[level-1].Name {
			return m
		}
	}
	return -1
}

// setRate gives l a bandwidth that was stated, which replaces any measured times.
func (l *Level) setRate(gbPerS float64) {
	l.GBPerS = gbPerS
	l.Times = nil
	l.Assumed = false
}

// setDefaultRate gives l an assumed bandwidth, unless it has one.
func (l *Level) setDefaultRate(gbPerS float64) {
	if l.GBPerS == 0 {
		l.GBPerS = gbPerS
		l.Assumed = true
	}
}

// setNICs sets the rate and the number of the NICs.
func (c *costSetter) setNICs() {
	l := &c.levels[c.nic]
	switch {
	case c.NICGbits > 0:
		l.setRate(c.NICGbits / bitsPerByte)
	case c.hasNVLink():
		l.setDefaultRate(nvlinkNICGBPerS)
	default:
		l.setDefaultRate(defaultNICGBPerS)
	}
	if l.Assumed {
		c.assume("NICGbits", "NICs of %s", formatRate(l.GBPerS))
	}

	counted := false
	for i := range c.nodes {
		node := &c.nodes[i]
		node.NICs = cmp.Or(c.NICs, node.NICs)
		counted = counted || node.NICs > 0
	}
	if !counted && !c.described[c.nic] {
		c.assume("NICs", "one NIC per node")
	}
}

// setUplinks sets the bandwidth of the links out of the domains below level.
func (c *costSetter) setUplinks(level int) {
	// parts is the number of leading parts of a location that identify a domain below level. It is 1 if level is
	// the cluster, 2 for the next inner level, and so on.
	parts := len(c.levels) - level
	nicsByDomain := map[string]int{}
	mostInDomain := 1
	mostInNode := 1
	for _, node := range c.nodes {
		domain := locationPrefix(node.Location, parts)
		nicsByDomain[domain] += max(node.NICs, 1)
		mostInDomain = max(mostInDomain, nicsByDomain[domain])
		mostInNode = max(mostInNode, node.NICs)
	}

	l := &c.levels[level]
	nicGBPerS := c.levels[c.nic].GBPerS
	domainGBPerS := float64(mostInDomain) * nicGBPerS
	if ratios := c.Oversubscription; len(ratios) > 0 {
		height := min(level-c.nic-1, len(ratios)-1)
		l.setRate(domainGBPerS / ratios[height])
		return
	}

	l.setDefaultRate(max(domainGBPerS/defaultOversubscription, float64(mostInNode)*nicGBPerS))
	if l.Assumed {
		c.assume("Oversubscription", "%.3g:1 uplinks of %s per %s", domainGBPerS/l.GBPerS, formatRate(l.GBPerS), c.levels[level-1].Name)
	}
}

// setLocalLinks sets the bandwidth within nodes and NVLink domains.
func (c *costSetter) setLocalLinks() {
	defaultGBPerS := float64(defaultNodeGBPerS)
	if c.hasNVLink() {
		defaultGBPerS = nvlinkGBPerS
	}

	for i := range c.levels[:c.nic] {
		l := &c.levels[i]
		if c.NodeGbits > 0 {
			l.setRate(c.NodeGbits / bitsPerByte)
			continue
		}

		l.setDefaultRate(defaultGBPerS)
		if l.Assumed {
			l.GBPerS = max(l.GBPerS, c.levels[c.nic].GBPerS) // as NewTopology requires
			c.assume("NodeGbits", "%s within each %s", formatRate(l.GBPerS), l.Name)
		}
	}
}

// setLatencies applies c.LatencyUS, and derives the latencies that nobody stated from that of the NICs.
func (c *costSetter) setLatencies() {
	nic := &c.levels[c.nic]
	switch {
	case c.LatencyUS > 0:
		nic.LatencyUS = c.LatencyUS
		nic.Times = nil
	case !c.described[c.nic]:
		nic.LatencyUS = cmp.Or(nic.LatencyUS, max(defaultNICLatencyUS, c.levels[0].LatencyUS))
		c.assume("LatencyUS", "%.4g µs between nodes", nic.LatencyUS)
	}

	for i := range c.levels {
		if c.described[i] {
			continue
		}
		l := &c.levels[i]
		switch {
		case i < c.nic: // a local link is no slower than the NICs
			l.LatencyUS = min(cmp.Or(l.LatencyUS, defaultNodeLatencyUS), nic.LatencyUS)
		case i > c.nic: // each level of switches adds to the one below it
			l.LatencyUS = cmp.Or(l.LatencyUS, c.levels[i-1].LatencyUS+switchLatencyUS)
		}
	}
}

// formatRate formats a bandwidth in the unit of data sheets.
func formatRate(gbPerS float64) string {
	return fmt.Sprintf("%.6g Gbit/s", gbPerS*bitsPerByte)
}
