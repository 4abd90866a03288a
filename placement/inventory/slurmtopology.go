package inventory

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/placement"
)

// maxHeight limits the number of switch or block levels to what a hint can hold.
const maxHeight = 14

// slurmTopology is the contents of topology.conf(5) or one entry of topology.yaml(5).
type slurmTopology struct {
	name             string
	isDefault        bool
	unsupported      bool // neither tree, block nor flat
	switches, blocks []*group
	blockSizes       []int
	baseSize         int // the first of blockSizes, if only scontrol states it
}

// group is a switch or a block.
type group struct {
	name            string
	nodes, children []string

	// The remaining fields are set by layout.addTree.
	height   int     // 0 for a leaf
	size     float64 // number of paths to nodes
	measured bool    // height and size are final
	attached bool    // the switch has its place in the forest
}

// domain returns g's name, which is arbitrary in Slurm, in a form that is valid in a location.
func (g *group) domain() string { return hostlist.Escape(g.name) }

// addGroup appends a switch or block to *to, given the host lists of its nodes and child switches.
func (s *slurmConfig) addGroup(to *[]*group, name, nodeList, childList string) error {
	nodes, err := s.expand(nodeList)
	if err != nil {
		return err
	}
	children, err := s.expand(childList)
	if err != nil {
		return err
	}

	switch {
	case name == "":
		return errors.New("a switch or block has no name")
	case nodes != nil && children != nil:
		return fmt.Errorf("switch %s has both nodes and child switches", name)
	case findGroup(*to, name) != nil:
		return fmt.Errorf("%s is defined twice", name)
	}
	*to = append(*to, &group{name: name, nodes: nodes, children: children})
	return nil
}

// addTopology adds a statement of topology.conf.
func (s *slurmConfig) addTopology(kind string, r record) error {
	// The last three appear in the output of scontrol show topology.
	allowed := []string{kind, "nodes", "switches", "linkspeed", "level", "blockindex", "blocksize"}
	for key := range r {
		if !slices.Contains(allowed, key) {
			return fmt.Errorf("unknown parameter %s; want Nodes, Switches or LinkSpeed", key)
		}
	}

	switch kind {
	case "switchname":
		fromScontrol := r["level"] != ""
		if fromScontrol && r["switches"] != "" { // it also lists the nodes of the child switches
			delete(r, "nodes")
		}
		return s.addGroup(&s.conf.switches, r[kind], r["nodes"], r["switches"])
	case "blockname":
		if size, err := strconv.Atoi(r["blocksize"]); err == nil { // scontrol prints it instead of BlockSizes
			s.conf.baseSize = size
		}
		return s.addGroup(&s.conf.blocks, r[kind], r["nodes"], "")
	default: // "blocksizes"
		return s.addBlockSizes(r[kind])
	}
}

func (s *slurmConfig) addBlockSizes(list string) error {
	for text := range strings.SplitSeq(list, ",") {
		size, err := strconv.Atoi(text)
		if err != nil {
			return fmt.Errorf("BlockSizes=%s: want a list of numbers", list)
		}
		s.conf.blockSizes = append(s.conf.blockSizes, size)
	}
	return nil
}

// parseYAML adds the entries of a topology.yaml that was converted to JSON.
func (s *slurmConfig) parseYAML(doc []byte) error {
	var entries []struct {
		Topology    string
		Default     bool `json:"cluster_default"`
		Tree, Block json.RawMessage
		Flat        any
	}
	if err := input.UnmarshalJSON(doc, &entries); err != nil {
		return err
	}

	for i, e := range entries {
		if e.Topology == "" {
			return fmt.Errorf("entry %d has no topology name", i+1)
		}
		t := slurmTopology{
			name:        e.Topology,
			isDefault:   e.Default,
			unsupported: e.Tree == nil && e.Block == nil && e.Flat == nil,
		}
		for _, definition := range []json.RawMessage{e.Tree, e.Block} {
			if err := s.parseDefinition(&t, definition); err != nil {
				return fmt.Errorf("topology %s: %w", t.name, err)
			}
		}
		s.topologies = append(s.topologies, t)
	}
	return nil
}

// parseDefinition adds the value of a tree or block attribute to t.
func (s *slurmConfig) parseDefinition(t *slurmTopology, text []byte) error {
	if text == nil {
		return nil
	}

	var def struct {
		Switches []struct{ Switch, Nodes, Children string }
		Blocks   []struct{ Block, Nodes string }
		Sizes    []int `json:"block_sizes"`
	}
	if err := input.DecodeJSON(text, &def); err != nil {
		return err
	}

	for _, g := range def.Switches {
		if err := s.addGroup(&t.switches, g.Switch, g.Nodes, g.Children); err != nil {
			return err
		}
	}
	for _, g := range def.Blocks {
		if err := s.addGroup(&t.blocks, g.Block, g.Nodes, ""); err != nil {
			return err
		}
	}
	t.blockSizes = def.Sizes
	return nil
}

// topology returns the named topology or the default. As in Slurm, topology.yaml takes precedence.
func (s *slurmConfig) topology(name string) (*slurmTopology, error) {
	var names []string
	for _, t := range s.topologies {
		if t.name == name || (name == "" && t.isDefault) {
			return &t, nil
		}
		names = append(names, t.name)
	}

	switch {
	case name != "":
		return nil, fmt.Errorf("unknown topology %s; topology.yaml defines %q", name, names)
	case len(s.topologies) > 0: // none is marked as the default
		return &s.topologies[0], nil
	}
	return &s.conf, nil
}

// addDynamicNodes moves each node that has a Topology parameter to the block or leaf switch that it
// names for t. See https://slurm.schedmd.com/topology.html.
func (t *slurmTopology) addDynamicNodes(nodes []*Node) error {
	if t.switches == nil && t.blocks == nil {
		return nil
	}

	prefix := cmp.Or(t.name, "default") + ":"
	target := map[string]*group{} // by node
	for _, n := range nodes {
		for unit := range strings.SplitSeq(n.units, ",") {
			path, isForT := strings.CutPrefix(unit, prefix)
			if !isForT {
				continue
			}
			g := t.unit(path)
			if g == nil {
				return fmt.Errorf("node %s: Topology=%s names no block or leaf switch", n.Name, unit)
			}
			target[n.Name] = g
		}
	}

	// The parameter overrides any place that the topology itself gives the node.
	for _, g := range slices.Concat(t.switches, t.blocks) {
		g.nodes = slices.DeleteFunc(g.nodes, func(name string) bool { return target[name] != nil })
	}
	for _, n := range nodes {
		if g := target[n.Name]; g != nil {
			g.nodes = append(g.nodes, n.Name)
		}
	}
	return nil
}

// unit returns a block, or the leaf switch at the end of a path such as "root:spine:leaf", or nil.
// It creates the missing switches below the first.
func (t *slurmTopology) unit(path string) *group {
	if t.blocks != nil {
		return findGroup(t.blocks, path)
	}

	names := strings.Split(path, ":")
	g := findGroup(t.switches, names[0])
	if g == nil {
		return nil
	}
	for _, name := range names[1:] {
		child := findGroup(t.switches, name)
		if child == nil {
			child = &group{name: name}
			t.switches = append(t.switches, child)
			g.children = append(g.children, name)
		}
		g = child
	}

	if g.children != nil { // not a leaf
		return nil
	}
	return g
}

func findGroup(groups []*group, name string) *group {
	for _, g := range groups {
		if g.name == name {
			return g
		}
	}
	return nil
}

// applyTopology sets the levels of c and the domains of its nodes. If c has no nodes, it gets those
// of the topology.
func (s *slurmConfig) applyTopology(c *Cluster, name string) error {
	t, err := s.topology(name)
	if err != nil {
		return err
	}
	if err := t.addDynamicNodes(c.Nodes); err != nil {
		return err
	}

	l, err := t.layout()
	if err != nil {
		return err
	}
	c.Format = l.format
	if c.Format == SlurmFlat {
		return nil
	}

	c.BlockSize = t.baseSize
	if len(t.blockSizes) > 0 {
		c.BlockSize = t.blockSizes[0]
	}

	for height := range l.levels {
		c.levels = append(c.levels, placement.Level{Name: placement.SwitchLevel(height)})
	}
	if len(l.repeated) > 0 {
		c.warnf("nodes on several leaf switches or blocks, such as %s, count for only one of them", l.repeated[0])
	}

	if len(l.nodes) > maxNodes {
		return errTooManyNodes
	}
	if len(c.Nodes) == 0 {
		for _, name := range l.nodes {
			c.Nodes = append(c.Nodes, &Node{Name: name})
		}
	}
	for _, n := range c.Nodes {
		n.domains = l.domains[n.Name]
		if n.domains == nil {
			n.Unavailable = "not in the topology"
		}
	}
	return nil
}

// layout assigns nodes to domains.
type layout struct {
	format   Format
	levels   int
	nodes    []string            // in the order in which they were assigned
	repeated []string            // nodes that appeared again after they were assigned
	domains  map[string][]string // by node, innermost first
	switches map[string]*group   // by name
}

// layout returns the domains of the nodes that t lists.
func (t *slurmTopology) layout() (*layout, error) {
	l := &layout{format: SlurmFlat, domains: map[string][]string{}}
	var err error
	switch {
	case t.unsupported:
		return nil, fmt.Errorf("topology %s is not of type tree, block or flat; select another entry of topology.yaml by name", t.name)
	case t.switches != nil && t.blocks != nil:
		return nil, errors.New("a topology cannot have both switches and blocks")
	case t.switches != nil:
		l.format = SlurmTree
		err = l.addTree(t.switches)
	case t.blocks != nil:
		l.format = SlurmBlock
		err = l.addBlocks(t.blocks, t.blockSizes)
	}
	return l, err
}

// addNodes assigns domains to those of nodes that have none yet.
func (l *layout) addNodes(nodes, domains []string) {
	for _, name := range nodes {
		if l.domains[name] != nil {
			l.repeated = append(l.repeated, name)
			continue
		}
		l.nodes = append(l.nodes, name)
		l.domains[name] = domains
	}
}

// addTree reduces the switches to a forest, starting from the largest fabric. A switch with several
// parents, as in a fat tree, keeps one. Nodes thus share a domain only if they share a switch.
func (l *layout) addTree(switches []*group) error {
	l.switches = map[string]*group{}
	for _, g := range switches {
		l.switches[g.name] = g
	}

	for _, g := range switches {
		if err := l.measure(g, 0); err != nil {
			return err
		}
		l.levels = max(l.levels, g.height+1)
	}

	// A parent is at least as large as its children and is higher, so it sorts before them. Each
	// switch that is still unattached when its turn comes is therefore a root.
	slices.SortStableFunc(switches, func(a, b *group) int {
		return cmp.Or(cmp.Compare(b.size, a.size), cmp.Compare(b.height, a.height))
	})
	for _, g := range switches {
		l.attach(g, make([]string, l.levels), l.levels)
	}
	return nil
}

// measure computes the height and size of g, which is depth links below the switch where the search began.
func (l *layout) measure(g *group, depth int) error {
	// The height counts if g has been measured before. In a cycle, the depth grows until it hits the limit.
	if depth+g.height >= maxHeight {
		return fmt.Errorf("switch %s is part of a cycle or of more than %d levels", g.name, maxHeight)
	}
	if g.measured {
		return nil
	}

	g.size = float64(len(g.nodes))
	for _, name := range g.children {
		child := l.switches[name]
		if child == nil {
			return fmt.Errorf("switch %s has the undefined child %s", g.name, name)
		}
		if err := l.measure(child, depth+1); err != nil {
			return err
		}
		g.height = max(g.height, child.height+1)
		g.size += child.size
	}
	g.measured = true
	return nil
}

// attach makes g the domain of its nodes at all levels from its own up to its parent's, and then
// attaches its children. The higher levels come from parentDomains.
func (l *layout) attach(g *group, parentDomains []string, parentHeight int) {
	if g.attached {
		return
	}
	g.attached = true

	domains := slices.Clone(parentDomains)
	for level := g.height; level < parentHeight; level++ {
		domains[level] = g.domain()
	}

	l.addNodes(g.nodes, domains)
	for _, name := range g.children {
		l.attach(l.switches[name], domains, g.height)
	}
}

// addBlocks adds one level per block size, each of which combines consecutive base blocks. Without
// sizes, each level pairs the blocks of the one below.
func (l *layout) addBlocks(blocks []*group, sizes []int) error {
	if len(sizes) == 0 {
		for size := 1; size <= len(blocks); size *= 2 {
			sizes = append(sizes, size)
		}
	}
	if !validBlockSizes(sizes) {
		return fmt.Errorf("invalid block sizes %v; each must be the previous one times a power of two", sizes)
	}

	l.levels = min(len(sizes), maxHeight)
	for i, b := range blocks {
		var domains []string
		for _, size := range sizes[:l.levels] {
			// A domain is named after the first of its base blocks.
			blocksPerDomain := size / sizes[0]
			first := i - i%blocksPerDomain
			domains = append(domains, blocks[first].domain())
		}
		l.addNodes(b.nodes, domains)
	}
	return nil
}

// validBlockSizes reports whether sizes, which must not be empty, increase from a positive base size
// and are that size times powers of two.
func validBlockSizes(sizes []int) bool {
	base := sizes[0]
	if base < 1 {
		return false
	}
	for i := 1; i < len(sizes); i++ {
		if sizes[i] <= sizes[i-1] || sizes[i]%base != 0 {
			return false
		}
		isPowerOfTwo := bits.OnesCount(uint(sizes[i]/base)) == 1
		if !isPowerOfTwo {
			return false
		}
	}
	return true
}
