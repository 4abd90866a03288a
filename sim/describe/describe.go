// Package describe parses cluster descriptions. The format is documented in docs/guides/simulator.md.
package describe

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

// version is the version of the YAML description.
const version = 1

// file is the schema of a YAML description.
type file struct {
	Version int `yaml:"version"`
	// Levels lists the topology levels, innermost first. If it is omitted, all nodes are attached
	// to one switch at Gbits Gbit/s.
	Levels []level     `yaml:"levels"`
	Gbits  float64     `yaml:"gbit_per_s"`
	Nodes  []nodeGroup `yaml:"nodes"`
	// Changes lists failures and recoveries.
	Changes []change `yaml:"changes"`
}

// errorRewriter replaces Go type names in YAML errors with the terms of the file format.
var errorRewriter = strings.NewReplacer(
	" not found in type describe.file", " is unknown; valid fields: version, levels, gbit_per_s, nodes, changes",
	" not found in type describe.nodeGroup",
	" is unknown; valid fields: name, count, location, gpus, type, speed, cpus, memory_gb, nics, links",
	" not found in type describe.", " is unknown in a ",
	"into time.Duration", "as a duration; want a value such as 90s or 1h",
)

type level struct {
	Name      string  `yaml:"name"`
	LatencyUS float64 `yaml:"latency_us"`
	GBPerS    float64 `yaml:"gb_per_s"`
}

// nodeGroup describes Count identical nodes. If Count exceeds 1, an index is appended to Name.
type nodeGroup struct {
	Name     string      `yaml:"name"`
	Count    *float64    `yaml:"count"` // nil means 1; package yaml would round an int
	Location string      `yaml:"location"`
	GPUs     int         `yaml:"gpus"`
	Type     string      `yaml:"type"`
	Speed    float64     `yaml:"speed"`
	CPUs     float64     `yaml:"cpus"`
	MemoryGB float64     `yaml:"memory_gb"`
	NICs     int         `yaml:"nics"`
	Links    [][]float64 `yaml:"links"`
}

// change is the schema of a [sim.Change].
type change struct {
	At   time.Duration `yaml:"at"`
	Node string        `yaml:"node"`
	GPU  *int          `yaml:"gpu"` // nil means all GPUs of the node
	Up   bool          `yaml:"up"`
	Job  string        `yaml:"job"`
	// Cancel cancels Job instead of failing one of its ranks.
	Cancel bool `yaml:"cancel"`
}

// defaultGbits is the default NIC bandwidth in Gbit/s.
const defaultGbits = 10

// Description holds the arguments of [sim.New], and the changes to that cluster.
type Description struct {
	Levels  []placement.Level // those whose costs are defaults are marked Assumed
	Nodes   []sim.Node
	Changes []sim.Change
}

// Parse parses a YAML description and returns the cluster and its scheduled changes. gbitPerS, if
// not zero, overrides the description's NIC bandwidth, which defaults to 10 Gbit/s.
func Parse(text []byte, gbitPerS float64) (*sim.Cluster, []sim.Change, error) {
	d, err := Decode(text)
	if err != nil {
		return nil, nil, err
	}
	cluster, _, err := d.Cluster(placement.Network{NICGbits: gbitPerS})
	if err != nil {
		return nil, nil, err
	}
	return cluster, d.Changes, nil
}

// Decode parses a YAML description. [Description.Cluster] validates its levels and nodes.
func Decode(description []byte) (*Description, error) {
	var f file
	err := text.DecodeYAML(description, &f)
	if err := fileversion.Check("describe: cluster", f.Version, version); err != nil {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("describe: %s", errorRewriter.Replace(err.Error()))
	}

	levels, err := f.topologyLevels()
	if err != nil {
		return nil, err
	}
	nodes, err := f.expandNodes()
	if err != nil {
		return nil, err
	}

	d := &Description{Levels: levels, Nodes: nodes}
	for i, c := range f.Changes {
		if err := c.validate(); err != nil {
			return nil, fmt.Errorf("describe: change %d: %w", i+1, err)
		}
		d.Changes = append(d.Changes, c.convert())
	}
	return d, nil
}

// Uniform describes the cluster of [sim.Uniform] on one switch.
func Uniform(nodes, gpus int) (*Description, error) {
	levels := flatNetwork(0)
	c, err := sim.Uniform(nodes, gpus, levels)
	if err != nil {
		return nil, err
	}
	return &Description{Levels: levels, Nodes: c.Nodes}, nil
}

// Cluster returns the cluster with the link costs that network overrides, and the defaults among its
// costs. No level of the cluster is marked Assumed, since a simulation runs at these speeds.
func (d *Description) Cluster(network placement.Network) (*sim.Cluster, []placement.Assumption, error) {
	levels := slices.Clone(d.Levels)
	placed := make([]placement.Node, len(d.Nodes))
	for i, n := range d.Nodes {
		placed[i] = placement.Node{Location: n.Location, NICs: n.NICs}
	}
	assumptions, err := network.SetCosts(levels, placed)
	if err != nil {
		return nil, nil, err
	}

	for i := range levels {
		levels[i].Assumed = false
	}
	nodes := slices.Clone(d.Nodes)
	for i := range nodes {
		nodes[i].NICs = placed[i].NICs
	}

	cluster, err := sim.New(levels, nodes)
	return cluster, assumptions, err
}

// flatNetwork returns the levels of one switch. gbitPerS is zero if nobody stated it.
func flatNetwork(gbitPerS float64) []placement.Level {
	levels := sim.FlatNetwork(defaultGbits)
	node, nic := &levels[0], &levels[1]
	node.Assumed = true
	nic.Assumed = gbitPerS == 0
	nic.GBPerS = cmp.Or(gbitPerS, defaultGbits) / 8
	return levels
}

// topologyLevels returns the levels that f lists, or else those of a flat network.
func (f *file) topologyLevels() ([]placement.Level, error) {
	if f.Levels == nil {
		return flatNetwork(f.Gbits), nil
	}
	if f.Gbits != 0 {
		return nil, errors.New("describe: levels cannot be combined with gbit_per_s")
	}

	var levels []placement.Level
	for _, l := range f.Levels {
		levels = append(levels, placement.Level{Name: l.Name, LatencyUS: l.LatencyUS, GBPerS: l.GBPerS})
	}
	return levels, nil
}

// expandNodes returns the nodes of all groups.
func (f *file) expandNodes() ([]sim.Node, error) {
	var nodes []sim.Node
	for _, group := range f.Nodes {
		const maxNameBytes = 253 // as in DNS
		if len(group.Name) > maxNameBytes {
			return nil, fmt.Errorf("describe: the name of node %.40q has more than %d bytes", group.Name, maxNameBytes)
		}

		count := group.count()
		if count != math.Trunc(count) {
			return nil, fmt.Errorf("describe: node %q: count is %v, want a whole number", group.Name, count)
		}
		if count < 0 || count > float64(sim.MaxNodes-len(nodes)) {
			return nil, fmt.Errorf("describe: node %q: count %.0f is negative or gives the cluster more than %d nodes",
				group.Name, count, sim.MaxNodes)
		}
		for i := range int(count) {
			nodes = append(nodes, group.node(i))
		}
	}
	return nodes, nil
}

func (g *nodeGroup) count() float64 {
	if g.Count == nil {
		return 1
	}
	return *g.Count
}

// node returns the group's node with the given index.
func (g *nodeGroup) node(index int) sim.Node {
	name := g.Name
	if g.count() > 1 {
		name += strconv.Itoa(index)
	}
	return sim.Node{
		Name:     name,
		Location: g.Location,
		GPUs:     g.GPUs,
		Type:     g.Type,
		Speed:    g.Speed,
		CPUs:     g.CPUs,
		MemoryGB: g.MemoryGB,
		NICs:     g.NICs,
		Links:    g.Links,
	}
}

func (c *change) validate() error {
	hasNode := c.Node != ""
	hasJob := c.Job != ""
	hasGPU := c.GPU != nil

	hasOneTarget := (hasNode && !hasJob) || (hasJob && !hasNode)
	negative := c.At < 0 || (hasGPU && *c.GPU < 0)
	if !hasOneTarget || negative {
		return errors.New("set either node or job; at and gpu must not be negative")
	}

	missingJob := c.Cancel && !hasJob
	missingNode := (c.Up || hasGPU) && !hasNode
	if missingJob || missingNode {
		return errors.New("cancel requires a job; up and gpu require a node")
	}
	return nil
}

func (c *change) convert() sim.Change {
	gpu := -1 // all GPUs of the node
	if c.GPU != nil {
		gpu = *c.GPU
	}
	return sim.Change{At: c.At, Node: c.Node, GPU: gpu, Up: c.Up, Job: c.Job, Cancel: c.Cancel}
}

// ParseSize parses a cluster size such as "32x4" (32 nodes with 4 GPUs each) and reports whether
// text has that form.
func ParseSize(text string) (nodes, gpus int, ok bool) {
	left, right, found := strings.Cut(text, "x")
	nodes, nodesErr := strconv.Atoi(left)
	gpus, gpusErr := strconv.Atoi(right)
	return nodes, gpus, found && nodesErr == nil && gpusErr == nil
}
