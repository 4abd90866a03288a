package placement

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Version is the version of the JSON forms of Topology, Job and Hint.
const Version = 1

// Level is a kind of domain, such as a rack, and the links on the way into and out of the next smaller domains in it.
type Level struct {
	// Name is the level's name, as in "node", "rack" or "zone".
	Name string `json:"name"`
	// Label is the key of the Kubernetes node label that holds a node's domain at this level, if there is one.
	Label string `json:"label,omitempty"`
	// LatencyUS is the time in microseconds that a message takes whatever its length.
	LatencyUS float64 `json:"latency_us"`
	// GBPerS is the bandwidth in 10^9 bytes per second and direction: within a node of each connection, at the next level
	// of each network card, and from there on of the uplink that the nodes of a domain share.
	GBPerS float64 `json:"gb_per_s"`
	// Times are measured times, which take the place of latency and bandwidth. They are ordered by their bytes.
	Times []Sample `json:"times,omitempty"`
	// Assumed says that nobody has measured the costs.
	Assumed bool `json:"assumed,omitempty"`
}

// Sample is how long a message took.
type Sample struct {
	Bytes float64 `json:"bytes"`
	US    float64 `json:"us"` // microseconds
}

// seconds is the time of a message of that many bytes.
func (l *Level) seconds(bytes float64) float64 {
	n := len(l.Times)
	if n < 2 {
		return l.LatencyUS/1e6 + bytes/(l.GBPerS*1e9)
	}
	above, _ := slices.BinarySearchFunc(l.Times, bytes, func(t Sample, b float64) int {
		if t.Bytes < b {
			return -1
		}
		return 1
	})
	above = min(max(above, 1), n-1) // the first and the last line go on beyond their ends
	a, b := l.Times[above-1], l.Times[above]
	return max(0, a.US+(b.US-a.US)*(bytes-a.Bytes)/(b.Bytes-a.Bytes)) / 1e6
}

// Node is a machine.
type Node struct {
	Name string `json:"name"`
	// Location is the domains that the node is in, from the outermost to the innermost, separated by slashes, as in
	// "spine0/rack7". The node itself and the whole cluster are not in it.
	Location string `json:"place,omitempty"`
	// Slots is how many ranks the node takes.
	Slots int `json:"slots"`
	// NICs is how many network cards share the node's messages. 0 is 1.
	NICs int `json:"cards,omitempty"`
}

// Topology is a cluster: nodes in domains that lie within each other, and what messages between them cost. It does
// not change. Make one with [NewTopology] or [Parse].
type Topology struct {
	levels   []Level
	nodes    []Node
	domains  [][]int32 // by level and node: the number of the domain. Nodes are their own, and all are in the last
	counts   []int     // of the domains of each level
	maxSlots []int     // slots that a domain of each level has
}

// validName are what nodes, levels and domains may be called: as labels and host names are, so that they fit into any text.
var validName = regexp.MustCompile(`^[\w.-]{1,253}$`)

// NewTopology makes a Topology. levels go from the node outwards; the last one is the whole cluster. Each node's
// Place names a domain of each level between these two. Messages within a node must not be slower than others.
func NewTopology(levels []Level, nodes []Node) (*Topology, error) {
	t := &Topology{levels: levels, nodes: nodes}
	if err := t.checkLevels(); err != nil {
		return nil, err
	}
	if len(nodes) == 0 {
		return nil, errors.New("placement: the topology has no nodes")
	}
	known := map[string]bool{}
	for _, n := range nodes {
		switch location := splitLocation(n.Location); {
		case !validName.MatchString(n.Name) || slices.ContainsFunc(location, func(d string) bool { return !validName.MatchString(d) }):
			return nil, fmt.Errorf("placement: node %q in %q: names have letters, digits, dots, dashes and underscores", n.Name, n.Location)
		case known[n.Name]:
			return nil, fmt.Errorf("placement: node %s is there twice", n.Name)
		case n.Slots < 0 || n.NICs < 0:
			return nil, fmt.Errorf("placement: node %s has %d slots and %d cards", n.Name, n.Slots, n.NICs)
		case len(location) != len(levels)-2:
			return nil, fmt.Errorf("placement: node %s is in %q; name a domain for each level between the node and the whole: %s", n.Name, n.Location, strings.Join(t.intermediateLevels(), "/"))
		}
		known[n.Name] = true
	}
	t.indexDomains()
	return t, nil
}

func (t *Topology) checkLevels() error {
	if len(t.levels) < 2 {
		return errors.New("placement: the topology has no levels, or one; it needs the node, all nodes, and what there is between them")
	}
	if t.levels[0].Name != "node" {
		return fmt.Errorf("placement: the first level is called %q; it is the node", t.levels[0].Name)
	}
	for i, l := range t.levels {
		if !validName.MatchString(l.Name) || slices.ContainsFunc(t.levels[:i], func(o Level) bool { return o.Name == l.Name }) {
			return fmt.Errorf("placement: level %d is called %q; each needs a name of its own, of letters, digits, dots, dashes and underscores", i, l.Name)
		}
		if !(l.LatencyUS >= 0 && l.LatencyUS < 1e12 && l.GBPerS > 0 && l.GBPerS < 1e9) { // also if one is no number
			return fmt.Errorf("placement: level %s has latency_us %v and gb_per_s %v; want a latency from 0 and a bandwidth above it", l.Name, l.LatencyUS, l.GBPerS)
		}
		for k := 1; k < len(l.Times); k++ {
			if !(l.Times[k].Bytes > l.Times[k-1].Bytes) {
				return fmt.Errorf("placement: level %s: its times are not ordered by bytes", l.Name)
			}
		}
		if node := t.levels[0]; i > 0 && (l.LatencyUS < node.LatencyUS || l.GBPerS > node.GBPerS && i == 1) {
			return fmt.Errorf("placement: messages to another %s are faster than within a %s; make the %[2]s at least as fast: the best ring would not stay in it otherwise", l.Name, node.Name)
		}
	}
	return nil
}

// intermediateLevels names the levels of a node's Place.
func (t *Topology) intermediateLevels() (names []string) {
	for _, l := range slices.Backward(t.levels[1 : len(t.levels)-1]) {
		names = append(names, l.Name)
	}
	return names
}

// splitLocation lists the domains of a place.
func splitLocation(location string) []string {
	if location == "" {
		return nil
	}
	return strings.Split(location, "/")
}

// locationPrefix is the first so many domains of a place, or all of it.
func locationPrefix(location string, domains int) string {
	end := -1
	for range domains {
		next := strings.IndexByte(location[end+1:], '/')
		if next < 0 {
			return location
		}
		end += 1 + next
	}
	return location[:end]
}

// indexDomains gives each domain a number within its level. A domain is its whole place: racks that are called 1 in two
// rooms are two.
func (t *Topology) indexDomains() {
	outer := len(t.levels) - 1
	t.domains = make([][]int32, len(t.levels))
	for i := range t.levels {
		t.domains[i] = make([]int32, len(t.nodes))
	}
	t.counts = make([]int, len(t.levels))
	t.counts[0], t.counts[outer] = len(t.nodes), 1
	known := make([]map[string]int32, len(t.levels))
	for i := range known {
		known[i] = map[string]int32{}
	}
	for n, node := range t.nodes {
		t.domains[0][n] = int32(n)
		for level := 1; level < outer; level++ {
			domain := locationPrefix(node.Location, outer-level)
			id, ok := known[level][domain]
			if !ok {
				id = int32(len(known[level]))
				known[level][domain] = id
			}
			t.domains[level][n] = id
		}
	}
	for level := 1; level < outer; level++ {
		t.counts[level] = len(known[level])
	}
	for level := range t.levels {
		slots := make([]int, t.counts[level])
		for n, node := range t.nodes {
			slots[t.domains[level][n]] += node.Slots
		}
		t.maxSlots = append(t.maxSlots, slices.Max(slots))
	}
}

// Levels are the levels, from the node outwards. The caller must not change them.
func (t *Topology) Levels() []Level { return t.levels }

// Nodes are the nodes. The caller must not change them.
func (t *Topology) Nodes() []Node { return t.nodes }

// Location is where a node is, as ranks tell it each other: "block=b1/rack=r7/node=n3".
func (t *Topology) Location(n Node) string {
	location := splitLocation(n.Location)
	for i, domain := range location {
		location[i] = t.levels[len(location)-i].Name + "=" + domain
	}
	return strings.Join(append(location, "node="+n.Name), "/")
}

// Level is the index of the level of that name.
func (t *Topology) Level(name string) (int, error) {
	at := slices.IndexFunc(t.levels, func(l Level) bool { return l.Name == name })
	if at < 0 {
		var names []string
		for _, l := range t.levels {
			names = append(names, l.Name)
		}
		return 0, fmt.Errorf("placement: no level is called %q; there are %s", name, strings.Join(names, ", "))
	}
	return at, nil
}

// WithCosts is t with the costs of links that were measured elsewhere, from the node outwards: nodes and their cards have those of the
// first two levels, and further levels those of the level of their name. Where there is none they cost what leaving the next inner
// one does, which is then Assumed.
func (t *Topology) WithCosts(links []Level) (*Topology, error) {
	if len(links) < 2 {
		return nil, errors.New("placement: costs of a node and of what leaves it are needed")
	}
	levels := slices.Clone(t.levels)
	for i := range levels {
		costs := links[min(i, 1)]
		if i > 1 {
			costs = levels[i-1]
			costs.Assumed = true
			if at := slices.IndexFunc(links, func(o Level) bool { return o.Name == levels[i].Name }); at > 1 {
				costs = links[at]
			}
		}
		costs.Name, costs.Label = levels[i].Name, levels[i].Label
		levels[i] = costs
	}
	return NewTopology(levels, t.nodes)
}

// topologyJSON is a Topology's JSON form.
type topologyJSON struct {
	Version int     `json:"version"`
	Levels  []Level `json:"levels"`
	Nodes   []Node  `json:"nodes"`
}

// MarshalJSON implements json.Marshaler.
func (t *Topology) MarshalJSON() ([]byte, error) {
	return json.Marshal(topologyJSON{Version, t.levels, t.nodes})
}

// UnmarshalJSON implements json.Unmarshaler. It refuses what NewTopology refuses.
func (t *Topology) UnmarshalJSON(b []byte) error {
	var d topologyJSON
	if err := json.Unmarshal(b, &d); err != nil {
		return err
	}
	if d.Version != Version {
		return fmt.Errorf("placement: the topology has version %d; this program reads version %d", d.Version, Version)
	}
	parsed, err := NewTopology(d.Levels, d.Nodes)
	if err != nil {
		return err
	}
	*t = *parsed
	return nil
}
