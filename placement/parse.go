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

	"github.com/ringo-ccl/ringo/internal/hostlist"
)

// ParseOptions configures how [Parse] interprets Kubernetes and Slurm input.
type ParseOptions struct {
	// Slots is the number of ranks per node. For Kubernetes, the default is derived from each
	// node's GPUs, or from its CPUs if no node has a GPU. For Slurm, the default is 1.
	Slots int
	// GPUs is the number of GPUs per rank. The default is 1.
	GPUs int
	// Levels gives the name and Kubernetes label of each level between node and cluster, innermost
	// first. If it is nil, the levels are inferred from well-known labels.
	Levels []Level
}

// Parse decodes a topology from this package's JSON format, the output of "kubectl get nodes -o
// json", or Slurm's topology.conf. The last two contain no link costs, so their levels get default
// costs and are marked Assumed.
func Parse(text []byte, opts ParseOptions) (*Topology, error) {
	if !bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) {
		return parseSlurm(string(text), opts.Slots)
	}
	var kind struct {
		Kind  string            `json:"kind"`
		Items []json.RawMessage `json:"items"`
	}
	if err := json.Unmarshal(text, &kind); err != nil {
		return nil, fmt.Errorf("placement: parse topology: %w", err)
	}
	if kind.Kind != "" {
		return parseNodes(kind.Items, opts)
	}
	t := &Topology{}
	return t, json.Unmarshal(text, t)
}

// setDefaultCosts assumes 10 GB/s within a node and a 10 Gbit/s NIC. Each further level adds 10 µs
// and halves the bandwidth.
func setDefaultCosts(levels []Level) {
	for i := range levels {
		l := &levels[i]
		l.Assumed, l.LatencyUS, l.GBPerS = true, 5, 10
		if i > 0 {
			l.LatencyUS, l.GBPerS = 10+10*float64(i), 1.25/math.Pow(2, float64(i-1))
		}
	}
}

// newWithDefaultCosts builds a Topology with default costs from the levels between node and
// cluster. It drops outer levels that have only one domain, but retains the first keep levels.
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

// kubeNode is the subset of a Kubernetes Node that Parse uses.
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

// unschedulable reports whether the node is cordoned, evicts pods or belongs to the control plane.
func (n *kubeNode) unschedulable() bool {
	for _, t := range n.Spec.Taints {
		if t.Effect == "NoExecute" || strings.HasPrefix(t.Key, "node-role.kubernetes.io/control-plane") {
			return true
		}
	}
	return n.Spec.Unschedulable
}

// parseNodes parses a Kubernetes node list. It skips unschedulable nodes and, if any node has GPUs,
// the nodes without GPUs.
func parseNodes(items []json.RawMessage, opts ParseOptions) (*Topology, error) {
	var found []kubeNode
	gpus := false
	for _, raw := range items {
		var n kubeNode
		if err := json.Unmarshal(raw, &n); err != nil {
			return nil, fmt.Errorf("placement: parse Kubernetes node: %w", err)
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
		return nil, errors.New("placement: no node in the list can run a rank; check the output of kubectl get nodes -o json")
	}
	between := opts.Levels
	if between == nil {
		between = knownLevels(labels)
	}
	for i := range nodes {
		var location []string
		for _, l := range slices.Backward(between) {
			domain := labels[i][l.Label]
			if domain == "" { // an unlabeled node shares a domain with no other node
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

// gpus returns the number of allocatable GPUs of any vendor, such as "nvidia.com/gpu".
func (n *kubeNode) gpus() (count int) {
	for name, quantity := range n.Status.Allocatable {
		if strings.HasSuffix(name, "/gpu") {
			c, _ := strconv.Atoi(quantity) // device counts are always integers
			count += c
		}
	}
	return count
}

// cpus returns the number of whole allocatable CPUs. The quantity has the form "8" or "7910m".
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

// parseSlurm parses the switch definitions in topology.conf
// (https://slurm.schedmd.com/topology.conf.html). If leaf switches are at different depths, shorter
// paths are padded by repeating their top switch.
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
			names, err := hostlist.Expand(field[2])
			switch {
			case err != nil:
				return nil, fmt.Errorf("placement: %w", err)
			case strings.EqualFold(field[1], "SwitchName"):
				s.name = field[2]
			case strings.EqualFold(field[1], "Nodes"):
				s.nodes = names
			default:
				s.switches = names
			}
		}
		if s.name == "" || switches[s.name] != nil {
			return nil, fmt.Errorf("placement: topology.conf: invalid or duplicate switch in %q; "+
				"want SwitchName=NAME with Nodes=LIST or Switches=LIST", strings.TrimSpace(line))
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
		for name := leaf.name; name != ""; name = parent[name] {
			if locations[i] = append(locations[i], name); len(locations[i]) > 16 {
				return nil, fmt.Errorf("placement: topology.conf: switch %s is part of a cycle", name)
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
		return nil, errors.New("placement: topology.conf lists no nodes")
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

// switchLevel returns the level name for switches at the given height. Leaf switches have height 0.
func switchLevel(height int) string {
	if height > 2 {
		return fmt.Sprintf("core%d", height-1)
	}
	return [...]string{"rack", "block", "core"}[height]
}

// LocationFromSwitches returns the location for a path of switch names, outermost first, followed
// by a node name. For "spine", "leaf2", "n7" it returns "block=spine/rack=leaf2/node=n7".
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
