package inventory

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/placement"
)

const hostnameLabel = "kubernetes.io/hostname"

// kubeObject holds the relevant fields of a Node or a Pod.
type kubeObject struct {
	Kind     string // empty in a NodeList or PodList from the API server
	Metadata struct {
		Name   string
		Labels map[string]string
	}
	Spec struct {
		PodSpec
		Unschedulable bool
		Taints        []Taint
	}
	Status struct {
		Phase                 string
		Allocatable, Capacity Resources
		Conditions            []struct{ Type, Status string }
		NodeInfo              struct{ KubeletVersion string }
	}
}

// isNode reports whether o is a Node. Without a kind, the containers give away a Pod.
func (o *kubeObject) isNode() bool {
	return (o.Kind == "Node" || o.Kind == "") && o.Spec.Containers == nil
}

// node converts a Node object.
func (o *kubeObject) node() *Node {
	labels := o.Metadata.Labels
	n := &Node{
		Name:      o.Metadata.Name,
		Labels:    labels,
		Taints:    o.Spec.Taints,
		Resources: Resources{},
		Used:      Resources{},
	}

	maps.Copy(n.Resources, o.Status.Allocatable)
	if len(n.Resources) == 0 {
		maps.Copy(n.Resources, o.Status.Capacity)
	}
	n.Resources[GPU] = float64(n.Resources.GPUs())
	n.GPUType = cmp.Or(
		labels["nvidia.com/gpu.product"],
		labels["amd.com/gpu.product-name"],
		labels["cloud.google.com/gke-accelerator"],
		labels["k8s.amazonaws.com/accelerator"],
	)

	for _, condition := range o.Status.Conditions {
		if condition.Type == "Ready" && condition.Status != "True" {
			n.Unavailable = "not ready"
		}
	}
	if o.Spec.Unschedulable {
		n.Unavailable = "cordoned"
	}
	return n
}

// addKubernetes adds a JSON array of objects.
func (in *contents) addKubernetes(list []byte) error {
	var items []json.RawMessage
	if err := json.Unmarshal(list, &items); err != nil {
		return fmt.Errorf("want a list of nodes: %w", err)
	}

	for i, item := range items {
		var o kubeObject
		if err := input.UnmarshalJSON(item, &o); err != nil {
			return fmt.Errorf("item %d (%s): %w", i+1, o.Metadata.Name, err)
		}
		in.kube = append(in.kube, o)
	}
	return nil
}

// fromKubernetes returns the cluster of the nodes among objects. The pods among them count as Used.
func fromKubernetes(objects []kubeObject, levels []placement.Level) (*Cluster, error) {
	c := &Cluster{Format: Kubernetes, levels: levels}
	byName := map[string]*Node{}
	for _, o := range objects {
		if !o.isNode() {
			continue
		}
		n := o.node()
		c.Nodes = append(c.Nodes, n)
		byName[n.Name] = n

		var minor int
		if _, err := fmt.Sscanf(o.Status.NodeInfo.KubeletVersion, "v1.%d", &minor); err == nil {
			c.Minor = max(c.Minor, minor)
		}
	}
	if len(c.Nodes) == 0 {
		return nil, errors.New("the list has no nodes; check the output of kubectl get nodes -o json")
	}

	for _, o := range objects {
		n := byName[o.Spec.NodeName] // nil unless o is a pod on one of the nodes
		finished := o.Status.Phase == "Succeeded" || o.Status.Phase == "Failed"
		if n != nil && !finished {
			n.Used.Add(o.Spec.Requests(), 1)
			n.Used[GPU] = float64(n.Used.GPUs())
		}
	}

	for _, l := range levels {
		if err := c.CheckLabel(l.Label); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// CheckLabel returns an error if no node has the given label.
func (c *Cluster) CheckLabel(key string) error {
	all := map[string]string{}
	for _, n := range c.Nodes {
		if n.Labels[key] != "" {
			return nil
		}
		maps.Copy(all, n.Labels)
	}

	available := slices.Sorted(maps.Keys(all))
	return fmt.Errorf("no node has the label %s; available labels: %s", key, strings.Join(available, ", "))
}

// labelHierarchy returns the levels, which it infers if they are nil, and each node's domains.
func labelHierarchy(nodes []*Node, levels []placement.Level) ([]placement.Level, [][]string) {
	if levels == nil {
		var labels []map[string]string
		for _, n := range nodes {
			labels = append(labels, n.Labels)
		}
		levels = placement.LevelsFromLabels(labels)
	}

	domains := make([][]string, len(nodes))
	for i, n := range nodes {
		domains[i] = labelDomains(n, levels)
	}
	return levels, domains
}

// labelDomains returns the domain of n at each level. If a label is missing, the next inner domain is
// alone at that level.
func labelDomains(n *Node, levels []placement.Level) (domains []string) {
	domain := n.Name
	for _, l := range levels {
		if label := n.Labels[l.Label]; label != "" {
			domain = label
		} else {
			domain = "none-" + domain
		}
		domains = append(domains, domain)
	}
	return domains
}

// ParseLevels parses a value for [Options.Levels], such as "rack=example.com/rack,hall=example.com/hall".
func ParseLevels(text string) ([]placement.Level, error) {
	var levels []placement.Level
	for word := range strings.SplitSeq(text, ",") {
		name, label, found := strings.Cut(word, "=")
		if !found || name == "" || label == "" {
			return nil, fmt.Errorf("invalid level %q: want LEVEL=LABEL, as in rack=example.com/rack", word)
		}
		levels = append(levels, placement.Level{Name: name, Label: label})
	}
	return levels, nil
}
