// Package describe reads descriptions of clusters.
package describe

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

// file is a description in YAML.
type file struct {
	// Levels are the links, from the node outwards. Without them nodes have a network card of Gbits each on a switch that all share.
	Levels []level     `yaml:"levels"`
	Gbits  float64     `yaml:"gbit_per_s"`
	Nodes  []nodeGroup `yaml:"nodes"`
	// Changes are machines that fail and come, and jobs of which a rank fails.
	Changes []change `yaml:"changes"`
}

// errorRewriter says what is wrong with a description without the names of Go's types.
var errorRewriter = strings.NewReplacer(" not found in type describe.file", " is unknown: there are levels, gbit_per_s, nodes and changes", " not found in type describe.nodes",
	" is unknown: a node has name, count, place, gpus, type, cpus, memory_gb, cards and links", " not found in type describe.", " is unknown in a ", "into time.Duration", "as a time; write 90s or 1h")

type level struct {
	Name      string  `yaml:"name"`
	LatencyUS float64 `yaml:"latency_us"`
	GBPerS    float64 `yaml:"gb_per_s"`
}

// nodeGroup are Count machines that are alike, called Name and a number, or Name if there is one.
type nodeGroup struct {
	Name     string      `yaml:"name"`
	Count    int         `yaml:"count"`
	Location string      `yaml:"place"`
	GPUs     int         `yaml:"gpus"`
	Type     string      `yaml:"type"`
	CPUs     float64     `yaml:"cpus"`
	MemoryGB float64     `yaml:"memory_gb"`
	NICs     int         `yaml:"cards"`
	Links    [][]float64 `yaml:"links"`
}

type change struct {
	At   time.Duration `yaml:"at"`
	Node string        `yaml:"node"`
	GPU  *int          `yaml:"gpu"` // nil: all of the node's
	Up   bool          `yaml:"up"`
	Job  *int          `yaml:"job"`
}

// DefaultGbits are those of a node's network card if nobody says them, in Gbit/s.
const DefaultGbits = 10

// Parse reads a cluster in YAML, and what happens to it. gbitPerS is that of the nodes' cards if the description has neither that nor levels;
// 0: [Gbits].
func Parse(text []byte, gbitPerS float64) (*sim.Cluster, []sim.Change, error) {
	d := yaml.NewDecoder(bytes.NewReader(text))
	d.KnownFields(true)
	var f file
	if err := d.Decode(&f); err != nil && !errors.Is(err, io.EOF) {
		return nil, nil, fmt.Errorf("cluster: %s", errorRewriter.Replace(err.Error()))
	}
	if f.Levels != nil && (f.Gbits != 0 || gbitPerS != 0) {
		return nil, nil, errors.New("cluster: its levels say how fast the links are; leave out what else says it (gbit_per_s, --gbit)")
	}
	levels := sim.FlatNetwork(cmp.Or(f.Gbits, gbitPerS, DefaultGbits))
	if f.Levels != nil {
		levels = nil
		for _, l := range f.Levels {
			levels = append(levels, placement.Level{Name: l.Name, LatencyUS: l.LatencyUS, GBPerS: l.GBPerS})
		}
	}
	var all []sim.Node
	for _, n := range f.Nodes {
		if n.Count < 0 || n.Count > sim.MaxNodes-len(all) {
			return nil, nil, fmt.Errorf("cluster: there are more than %d nodes", sim.MaxNodes)
		}
		for i := range max(n.Count, 1) {
			name := n.Name
			if n.Count > 1 {
				name += strconv.Itoa(i)
			}
			all = append(all, sim.Node{Name: name, Location: n.Location, GPUs: n.GPUs, Type: n.Type, CPUs: n.CPUs, MemoryGB: n.MemoryGB, NICs: n.NICs, Links: n.Links})
		}
	}
	c, err := sim.New(levels, all)
	if err != nil {
		return nil, nil, err
	}
	var changes []sim.Change
	for i, x := range f.Changes {
		ch := sim.Change{At: x.At, Node: x.Node, GPU: -1, Up: x.Up}
		if x.GPU != nil {
			ch.GPU = *x.GPU
		}
		if x.Job != nil {
			ch.Job = *x.Job
		}
		if (x.Node == "") != (x.Job != nil) || x.At < 0 || x.GPU != nil && *x.GPU < 0 {
			return nil, nil, fmt.Errorf("cluster: change %d: give a node or a job, a time from 0, and a GPU from 0 if it is not all of them", i+1)
		}
		changes = append(changes, ch)
	}
	return c, changes, nil
}

// ParseSize reads "32x4", which is 32 nodes of 4 GPUs. False: text is something else, such as a file's name.
func ParseSize(text string) (nodes, gpus int, ok bool) {
	left, right, found := strings.Cut(text, "x")
	nodes, err := strconv.Atoi(left)
	gpus, gpusErr := strconv.Atoi(right)
	return nodes, gpus, found && err == nil && gpusErr == nil
}
