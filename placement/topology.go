package placement

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
)

// Version is the version of the JSON encodings of Topology, Job and Hint. An encoding without a
// version has version 1.
const Version = 1

// Level is one tier of a topology, such as the rack. Its costs describe the links between the next
// smaller domains, such as the nodes of a rack.
type Level struct {
	// Name identifies the level, for example "node", "rack" or "zone".
	Name string `json:"name"`
	// Label is the optional Kubernetes node label whose value names a node's domain at this level.
	Label string `json:"label,omitempty"`
	// LatencyUS is the fixed cost of a message in microseconds.
	LatencyUS float64 `json:"latency_us"`
	// GBPerS is the bandwidth in 10^9 bytes per second in each direction. It applies per connection
	// at the node level, per NIC at the next level, and per shared uplink at outer levels.
	GBPerS float64 `json:"gb_per_s"`
	// Times holds measurements in order of increasing size. If there are at least two, the model
	// interpolates between them instead of using LatencyUS and GBPerS.
	Times []Sample `json:"times,omitempty"`
	// NVLink marks an NVLink domain of several nodes. Such levels directly follow the node. Their
	// bandwidth is per GPU, and the next other level describes the NICs. See Job.MultiNodeNVLink.
	NVLink bool `json:"nvlink,omitempty"`
	// Assumed marks costs that are only defaults, because nobody has stated or measured them.
	Assumed bool `json:"assumed,omitempty"`
}

// Sample is the measured transfer time of one message size.
type Sample struct {
	Bytes float64 `json:"bytes"`
	US    float64 `json:"us"` // microseconds
}

// seconds returns the transfer time of a message.
func (l *Level) seconds(bytes float64) float64 {
	n := len(l.Times)
	if n < 2 {
		return l.LatencyUS/1e6 + bytes/(l.GBPerS*1e9)
	}

	// Interpolate between the two nearest samples, or extrapolate from the first or last two.
	above, _ := slices.BinarySearchFunc(l.Times, bytes, func(t Sample, b float64) int { return cmp.Compare(t.Bytes, b) })
	above = min(max(above, 1), n-1) // so that both above-1 and above are samples
	a, b := l.Times[above-1], l.Times[above]
	microseconds := a.US + (b.US-a.US)*(bytes-a.Bytes)/(b.Bytes-a.Bytes)
	return max(0, microseconds) / 1e6
}

// Node is one machine of a cluster.
type Node struct {
	Name string `json:"name"`
	// Location is the slash-separated path of domains that contain the node, outermost first, such
	// as "spine0/rack7". It omits level names, the cluster and the node itself.
	Location string `json:"location,omitempty"`
	// Slots is the number of ranks that the node can run.
	Slots int `json:"slots"`
	// NICs is the number of network interfaces that share the node's traffic. The default is 1.
	NICs int `json:"nics,omitempty"`
}

// Topology describes a cluster's nodes, their nested domains and the cost of the links between
// them. Create one with [NewTopology] or from JSON. It is immutable and safe for concurrent use.
type Topology struct {
	levels   []Level
	nodes    []Node
	domains  [][]int32 // domain index by level and node
	counts   []int     // number of domains by level
	maxSlots []int     // slots in the largest domain, by level
	cache    *planCache
}

// validName restricts names to characters that need no quoting in generated scripts and host files.
func validName(name string) bool {
	const maxLength = 253 // as in DNS
	return len(name) <= maxLength && namePattern.MatchString(name)
}

// namePattern does not limit the length, which validName checks separately. A pattern such as {1,253} would
// take a millisecond to compile, at the start of every rank.
var namePattern = regexp.MustCompile(`^[\w.-]+$`)

// NewTopology validates its arguments and returns a Topology that retains both slices. The first
// level must be named "node", and the last is the whole cluster. Each node's Location must name one
// domain for every level in between. Intra-node links must be at least as fast as a NIC.
func NewTopology(levels []Level, nodes []Node) (*Topology, error) {
	t := &Topology{levels: levels, nodes: nodes, cache: &planCache{}}
	if err := t.checkLevels(); err != nil {
		return nil, err
	}
	if err := t.checkNodes(); err != nil {
		return nil, err
	}

	t.indexDomains()
	return t, nil
}

func (t *Topology) checkNodes() error {
	if len(t.nodes) == 0 {
		return errors.New("placement: the topology has no nodes")
	}

	invalidName := func(name string) bool { return !validName(name) }
	known := map[string]bool{}
	for _, n := range t.nodes {
		location := splitLocation(n.Location)
		switch {
		case invalidName(n.Name) || slices.ContainsFunc(location, invalidName):
			return fmt.Errorf("placement: invalid node name %q or location %q; "+
				"use only letters, digits, dots, dashes and underscores", n.Name, n.Location)
		case known[n.Name]:
			return fmt.Errorf("placement: duplicate node %s", n.Name)
		case n.Slots < 0 || n.NICs < 0:
			return fmt.Errorf("placement: node %s has %d slots and %d NICs; neither may be negative", n.Name, n.Slots, n.NICs)
		case len(location) != len(t.levels)-2:
			return fmt.Errorf("placement: node %s has location %q, want the form %q",
				n.Name, n.Location, strings.Join(t.intermediateLevels(), "/"))
		}
		known[n.Name] = true
	}
	return nil
}

func (t *Topology) checkLevels() error {
	if len(t.levels) < 2 {
		return fmt.Errorf("placement: topology has %d levels, want at least 2 (node and cluster)", len(t.levels))
	}
	if t.levels[0].Name != "node" {
		return fmt.Errorf("placement: first level is named %q, want \"node\"", t.levels[0].Name)
	}

	for i := range t.levels {
		if err := t.checkLevel(i); err != nil {
			return err
		}
	}
	return nil
}

func (t *Topology) checkLevel(i int) error {
	l := t.levels[i]
	duplicate := slices.ContainsFunc(t.levels[:i], func(o Level) bool { return o.Name == l.Name })
	if !validName(l.Name) || duplicate {
		return fmt.Errorf("placement: level %d has invalid or duplicate name %q; "+
			"use only letters, digits, dots, dashes and underscores", i, l.Name)
	}

	// Both are false for NaN.
	validLatency := l.LatencyUS >= 0 && l.LatencyUS < 1e12
	validBandwidth := l.GBPerS > 0 && l.GBPerS < 1e9
	if !validLatency || !validBandwidth {
		return fmt.Errorf("placement: level %s has latency_us %v and gb_per_s %v, want latency_us >= 0 and gb_per_s > 0",
			l.Name, l.LatencyUS, l.GBPerS)
	}

	if l.NVLink && (i == 0 || i >= t.nicLevel()) {
		return fmt.Errorf("placement: level %s: nvlink is valid only between the node and the level of the NICs", l.Name)
	}
	for k := 1; k < len(l.Times); k++ {
		if !(l.Times[k].Bytes > l.Times[k-1].Bytes) {
			return fmt.Errorf("placement: level %s: times must be sorted by increasing bytes", l.Name)
		}
	}

	// An uplink serves many nodes, so only the NIC's bandwidth is compared.
	node := t.levels[0]
	fasterThanNode := l.LatencyUS < node.LatencyUS || (i == t.nicLevel() && l.GBPerS > node.GBPerS)
	if !l.NVLink && fasterThanNode {
		return fmt.Errorf("placement: level %s is faster than level %s; "+
			"the cost model requires intra-node links to be at least as fast", l.Name, node.Name)
	}
	return nil
}

// intermediateLevels returns the names of the levels in Node.Location, outermost first.
func (t *Topology) intermediateLevels() (names []string) {
	for _, l := range slices.Backward(t.levels[1 : len(t.levels)-1]) {
		names = append(names, l.Name)
	}
	return names
}

func splitLocation(location string) []string {
	if location == "" {
		return nil
	}
	return strings.Split(location, "/")
}

// locationPrefix truncates location to at most the given number of domains.
func locationPrefix(location string, domains int) string {
	end := -1 // index of the slash after the domains so far
	for range domains {
		next := strings.IndexByte(location[end+1:], '/')
		if next < 0 {
			return location
		}
		end += 1 + next
	}
	return location[:end]
}

// indexDomains numbers the domains of each level. A domain is identified by its full path, so racks
// with the same name in different blocks are distinct.
func (t *Topology) indexDomains() {
	for level := range t.levels {
		ids := map[string]int32{}
		domains := make([]int32, len(t.nodes))
		for n, node := range t.nodes {
			path := t.domainPath(node, level)
			if _, known := ids[path]; !known {
				ids[path] = int32(len(ids))
			}
			domains[n] = ids[path]
		}

		slots := make([]int, len(ids))
		for n, node := range t.nodes {
			slots[domains[n]] += node.Slots
		}

		t.domains = append(t.domains, domains)
		t.counts = append(t.counts, len(ids))
		t.maxSlots = append(t.maxSlots, slices.Max(slots))
	}
}

// domainPath returns a string that identifies the domain of node among those of level.
func (t *Topology) domainPath(node Node, level int) string {
	cluster := len(t.levels) - 1
	switch level {
	case 0:
		return node.Name
	case cluster:
		return ""
	}
	return locationPrefix(node.Location, cluster-level)
}

// Levels returns the levels, innermost first. The caller must not modify the result.
func (t *Topology) Levels() []Level { return t.levels }

// Nodes returns the nodes. The caller must not modify the result.
func (t *Topology) Nodes() []Node { return t.nodes }

// Domain returns the index of the domain that contains a node at a level. level is an index into
// [Topology.Levels], and node an index into [Topology.Nodes]. The result is less than the number of nodes.
func (t *Topology) Domain(level, node int) int { return int(t.domains[level][node]) }

// Location returns the full location of n with level names, such as "block=b1/rack=r7/node=n3".
func (t *Topology) Location(n Node) string {
	location := splitLocation(n.Location)
	for i, domain := range location {
		// location is outermost first and ends at level 1.
		location[i] = t.levels[len(location)-i].Name + "=" + domain
	}
	return strings.Join(append(location, "node="+n.Name), "/")
}

// Level returns the index of the named level, or an error if there is no such level.
func (t *Topology) Level(name string) (int, error) {
	index := slices.IndexFunc(t.levels, func(l Level) bool { return l.Name == name })
	if index < 0 {
		var names []string
		for _, l := range t.levels {
			names = append(names, l.Name)
		}
		return 0, fmt.Errorf("placement: unknown level %q; want one of %s", name, strings.Join(names, ", "))
	}
	return index, nil
}

type topologyJSON[N Node | storedNode] struct {
	Version int     `json:"version"`
	Levels  []Level `json:"levels"`
	Nodes   []N     `json:"nodes"`
}

// MarshalJSON implements json.Marshaler.
func (t *Topology) MarshalJSON() ([]byte, error) {
	return json.Marshal(topologyJSON[Node]{Version, t.levels, t.nodes})
}

// UnmarshalJSON implements json.Unmarshaler. It rejects unknown keys, and validates the topology like
// [NewTopology].
func (t *Topology) UnmarshalJSON(b []byte) error {
	if err := fileversion.CheckJSON("placement: topology", b, Version); err != nil {
		return err
	}

	var stored topologyJSON[storedNode]
	if err := input.DecodeJSON(b, &stored); err != nil {
		return fmt.Errorf("placement: parse topology: %w", err)
	}

	parsed, err := NewTopology(stored.Levels, currentNodes(stored.Nodes))
	if err != nil {
		return err
	}
	*t = *parsed
	return nil
}
