package placement

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// ParseOptions is how Parse reads a cluster.
type ParseOptions struct {
	// Slots is how many ranks a node takes. 0: as many as it has GPUs for or, where no node has any, processors; below Slurm's
	// switches, one.
	Slots int
	// GPUs is how many a rank needs; 0 is 1.
	GPUs int
	// Levels are the levels between the node and the whole with the labels that tell a node's domains, from the inside out. Nil:
	// those of well-known labels.
	Levels []Level
}

// Parse reads a cluster's topology: this package's JSON, the output of "kubectl get nodes -o json", or Slurm's
// topology.conf.
func Parse(text []byte, opts ParseOptions) (*Topology, error) {
	if !bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) {
		return parseSlurm(string(text), opts.Slots)
	}
	var kind struct {
		Kind  string            `json:"kind"`
		Items []json.RawMessage `json:"items"`
	}
	if err := json.Unmarshal(text, &kind); err != nil {
		return nil, fmt.Errorf("placement: the topology is no JSON: %w", err)
	}
	if kind.Kind != "" {
		return parseNodes(kind.Items, opts)
	}
	t := &Topology{}
	return t, json.Unmarshal(text, t)
}

// setDefaultCosts are the costs of levels of which nobody has measured any: a node has 10 GB/s inside and a card of 10 Gbit/s,
// and each level further out adds 10 µs and halves the bandwidth.
func setDefaultCosts(levels []Level) {
	for i := range levels {
		l := &levels[i]
		l.Assumed, l.LatencyUS, l.GBPerS = true, 5, 10
		if i > 0 {
			l.LatencyUS, l.GBPerS = 10+10*float64(i), 1.25/math.Pow(2, float64(i-1))
		}
	}
}

// newWithDefaultCosts makes a Topology with levels between the node and the whole, whose costs are assumed. Beyond the first so many,
// outer levels of which there is one domain are left out: they are the whole.
func newWithDefaultCosts(between []Level, nodes []Node, keep int) (*Topology, error) {
	for len(between) > keep {
		outermost, _, _ := strings.Cut(nodes[0].Location, "/")
		if slices.ContainsFunc(nodes, func(n Node) bool { first, _, _ := strings.Cut(n.Location, "/"); return first != outermost }) {
			break
		}
		between = between[:len(between)-1]
		for i := range nodes {
			_, nodes[i].Location, _ = strings.Cut(nodes[i].Location, "/")
		}
	}
	levels := append([]Level{{Name: "node", Label: "kubernetes.io/hostname"}}, between...)
	levels = append(levels, Level{Name: "cluster"})
	setDefaultCosts(levels)
	return NewTopology(levels, nodes)
}

// kubeNode is what counts of a Kubernetes node.
type kubeNode struct {
	Metadata struct {
		Name   string            `json:"name"`
		Labels map[string]string `json:"labels"`
	} `json:"metadata"`
	Spec struct {
		Unschedulable bool `json:"unschedulable"`
		Taints        []struct {
			Key    string `json:"key"`
			Effect string `json:"effect"`
		} `json:"taints"`
	} `json:"spec"`
	Status struct {
		Allocatable map[string]string `json:"allocatable"`
	} `json:"status"`
}

// unschedulable says that the node takes no pods: it is drained, or belongs to the control plane.
func (n *kubeNode) unschedulable() bool {
	for _, t := range n.Spec.Taints {
		if t.Effect == "NoExecute" || strings.HasPrefix(t.Key, "node-role.kubernetes.io/control-plane") {
			return true
		}
	}
	return n.Spec.Unschedulable
}

// parseNodes reads a list of Kubernetes nodes. Those that take no pods are left out, and if some have GPUs, those that have
// none.
func parseNodes(items []json.RawMessage, opts ParseOptions) (*Topology, error) {
	var found []kubeNode
	gpus := false
	for _, raw := range items {
		var n kubeNode
		if err := json.Unmarshal(raw, &n); err != nil {
			return nil, fmt.Errorf("placement: a node of the list: %w", err)
		}
		if !n.unschedulable() {
			found = append(found, n)
			gpus = gpus || n.gpus() > 0
		}
	}
	var nodes []Node
	var labels []map[string]string
	for _, n := range found {
		slots := n.cpus()
		if gpus {
			slots = n.gpus() / max(opts.GPUs, 1)
		}
		if slots > 0 && opts.Slots > 0 {
			slots = opts.Slots
		}
		if slots > 0 {
			nodes, labels = append(nodes, Node{Name: n.Metadata.Name, Slots: slots}), append(labels, n.Metadata.Labels)
		}
	}
	if len(nodes) == 0 {
		return nil, errors.New("placement: the list has no node that takes a rank; make it by: kubectl get nodes -o json")
	}
	between := opts.Levels
	if between == nil {
		between = knownLevels(labels)
	}
	for i := range nodes {
		var location []string
		for _, l := range slices.Backward(between) {
			domain := labels[i][l.Label]
			if domain == "" { // for schedulers, the node is in none
				domain = "none-" + nodes[i].Name
			}
			location = append(location, domain)
		}
		nodes[i].Location = strings.Join(location, "/")
	}
	keep := slices.IndexFunc(between, func(l Level) bool { return opts.Levels == nil && (l.Name == "zone" || l.Name == "region") })
	if keep < 0 {
		keep = len(between)
	}
	return newWithDefaultCosts(between, nodes, keep)
}

// gpus counts the node's devices of every vendor, as in "nvidia.com/gpu".
func (n *kubeNode) gpus() (count int) {
	for name, quantity := range n.Status.Allocatable {
		if strings.HasSuffix(name, "/gpu") {
			c, _ := strconv.Atoi(quantity) // devices are whole numbers
			count += c
		}
	}
	return count
}

// cpus counts the node's, given as "8" or "7910m".
func (n *kubeNode) cpus() int {
	cpu := n.Status.Allocatable["cpu"]
	if milli, ok := strings.CutSuffix(cpu, "m"); ok {
		c, _ := strconv.Atoi(milli)
		return c / 1000
	}
	c, _ := strconv.Atoi(cpu)
	return c
}

// slurmSwitch is a line of topology.conf.
type slurmSwitch struct {
	name            string
	nodes, switches []string
}

var slurmField = regexp.MustCompile(`(?i)(SwitchName|Nodes|Switches)=(\S+)`)

// parseSlurm reads the lines of switches in topology.conf: https://slurm.schedmd.com/topology.conf.html. The
// domains of leaf switches are called racks, those above them blocks and so on, as elsewhere. Where leaves lie at different depths, missing switches are called as the one below.
func parseSlurm(text string, slots int) (*Topology, error) {
	switches, parent := map[string]*slurmSwitch{}, map[string]string{}
	var leaves []*slurmSwitch
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		if strings.TrimSpace(line) == "" {
			continue
		}
		s := &slurmSwitch{}
		for _, field := range slurmField.FindAllStringSubmatch(line, -1) {
			names, err := expandHosts(field[2])
			switch {
			case err != nil:
				return nil, err
			case strings.EqualFold(field[1], "SwitchName"):
				s.name = field[2]
			case strings.EqualFold(field[1], "Nodes"):
				s.nodes = names
			default:
				s.switches = names
			}
		}
		if s.name == "" || switches[s.name] != nil {
			return nil, fmt.Errorf("placement: topology.conf: want a line for each switch, SwitchName=NAME Nodes=… or Switches=…, and found %q", strings.TrimSpace(line))
		}
		switches[s.name] = s
		for _, inner := range s.switches {
			parent[inner] = s.name
		}
		if len(s.nodes) > 0 {
			leaves = append(leaves, s)
		}
	}
	locations, depth := make([][]string, len(leaves)), 0
	for i, leaf := range leaves {
		for name := leaf.name; name != ""; name = parent[name] { // outwards
			if locations[i] = append(locations[i], name); len(locations[i]) > 16 {
				return nil, fmt.Errorf("placement: topology.conf: switch %s is above itself", name)
			}
		}
		depth = max(depth, len(locations[i]))
	}
	var nodes []Node
	for i, leaf := range leaves {
		location := ""
		for level := range depth {
			location = locations[i][min(level, len(locations[i])-1)] + "/" + location
		}
		for _, n := range leaf.nodes {
			nodes = append(nodes, Node{Name: n, Location: strings.TrimSuffix(location, "/"), Slots: max(slots, 1)})
		}
	}
	if len(nodes) == 0 {
		return nil, errors.New("placement: topology.conf names no nodes")
	}
	var between []Level
	for level := range depth {
		between = append(between, Level{Name: switchLevel(level)})
	}
	t, err := newWithDefaultCosts(between, nodes, 1)
	if err == nil {
		t.levels[0].Label = ""
	}
	return t, err
}

// switchLevel is the name of the domains of switches that are so many above the leaves.
func switchLevel(height int) string {
	if height > 2 {
		return fmt.Sprintf("core%d", height-1)
	}
	return [...]string{"rack", "block", "core"}[height]
}

// LocationFromSwitches is the place of a node below switches, from the outermost to the node's own: "block=spine/rack=leaf2/node=n7" of "spine",
// "leaf2", "n7".
func LocationFromSwitches(switches ...string) string {
	location := make([]string, len(switches))
	for i, name := range switches {
		if height := len(switches) - 2 - i; height >= 0 {
			location[i] = switchLevel(height) + "=" + name
		} else {
			location[i] = "node=" + name
		}
	}
	return strings.Join(location, "/")
}

// maxHosts bounds how many hosts a list may name.
const maxHosts = 1 << 20

var hostRange = regexp.MustCompile(`^([^\[\]]*)\[([0-9,-]+)\](.*)$`)

// expandHosts lists the hosts of a Slurm host list, as in "n[1-3,7],login".
func expandHosts(list string) (hosts []string, err error) {
	depth, start := 0, 0
	for i, c := range list + "," {
		switch {
		case c == '[':
			depth++
		case c == ']':
			depth--
		case c == ',' && depth == 0:
			if hosts, err = appendHosts(hosts, list[start:i]); err != nil {
				return nil, err
			}
			start = i + 1
		}
	}
	if depth != 0 {
		return nil, fmt.Errorf("placement: host list %q: its brackets do not match", list)
	}
	return hosts, nil
}

// appendHosts appends the hosts of one word, which may have several brackets.
func appendHosts(hosts []string, word string) ([]string, error) {
	m := hostRange.FindStringSubmatch(word)
	if m == nil {
		if word == "" || strings.ContainsAny(word, "[]") {
			return nil, fmt.Errorf("placement: %q is no host", word)
		}
		return append(hosts, word), nil
	}
	for part := range strings.SplitSeq(m[2], ",") {
		lo, hi, many := strings.Cut(part, "-")
		if !many {
			hi = lo
		}
		first, err1 := strconv.Atoi(lo)
		last, err2 := strconv.Atoi(hi)
		if err1 != nil || err2 != nil || first > last || last-first >= maxHosts-len(hosts) {
			return nil, fmt.Errorf("placement: %q in the host list %q: want a range such as 01-16", part, word)
		}
		for n := first; n <= last; n++ {
			var err error
			if hosts, err = appendHosts(hosts, fmt.Sprintf("%s%0*d%s", m[1], len(lo), n, m[3])); err != nil {
				return nil, err
			}
		}
	}
	return hosts, nil
}
