package placement

import (
	"fmt"
	"slices"
	"strings"
)

// wellKnownLabels maps the node labels of common cloud providers and tools to level names,
// innermost first.
var wellKnownLabels = []struct{ key, level string }{
	// NVIDIA Topograph, current and pre-1.0 labels.
	{"accelerator.topograph.run/sub-domain", "accelerator"},
	{"accelerator.topograph.run/domain", "accelerator-domain"},
	{"network.topology.nvidia.com/accelerator", "accelerator"},
	{"nvidia.com/gpu.clique", "accelerator"}, // GPU operator: <cluster UUID>.<clique>
	{"fabric.topograph.run/tier-0", "rack"},
	{"fabric.topograph.run/tier-1", "block"},
	{"fabric.topograph.run/tier-2", "core"},
	{"network.topology.nvidia.com/leaf", "rack"},
	{"network.topology.nvidia.com/block", "rack"},
	{"network.topology.nvidia.com/spine", "block"},
	{"network.topology.nvidia.com/core", "core"},
	{"network.topology.nvidia.com/datacenter", "core"},
	// Google: https://cloud.google.com/ai-hypercomputer/docs/workloads/schedule-gke-workloads-tas
	{"cloud.google.com/gce-topology-subblock", "rack"},
	{"cloud.google.com/gce-topology-block", "block"},
	// Amazon numbers layers from the outermost:
	// https://docs.aws.amazon.com/eks/latest/userguide/node-topology-labels.html
	{"topology.k8s.aws/network-node-layer-4", "rack"},
	{"topology.k8s.aws/network-node-layer-3", "rack"},
	{"topology.k8s.aws/network-node-layer-2", "block"},
	{"topology.k8s.aws/network-node-layer-1", "core"},
	// Alibaba: access switch and point of delivery.
	{"alibabacloud.com/asw-id", "rack"},
	{"alibabacloud.com/point-of-delivery", "block"},
	// Standard Kubernetes labels.
	{"topology.kubernetes.io/zone", "zone"},
	{"topology.kubernetes.io/region", "region"},
}

// LevelsFromLabels infers the levels between node and cluster, innermost first, from the well-known
// Kubernetes labels that any node has. If two labels map to the same level, the more common one wins.
// The levels have no costs; see [Network.SetCosts].
func LevelsFromLabels(nodes []map[string]string) (levels []Level) {
	countLabeled := func(key string) (n int) {
		for _, l := range nodes {
			if l[key] != "" {
				n++
			}
		}
		return n
	}

	for _, l := range wellKnownLabels {
		if countLabeled(l.key) == 0 {
			continue
		}

		index := slices.IndexFunc(levels, func(o Level) bool { return o.Name == l.level })
		switch {
		case index < 0:
			levels = append(levels, Level{Name: l.level, Label: l.key})
		case countLabeled(l.key) > countLabeled(levels[index].Label):
			levels[index].Label = l.key
		}
	}
	return levels
}

// LocationFromLabels returns the location of a Kubernetes node, such as "block=b1/rack=r7/node=n3".
// It uses the label keys in h, or well-known labels if h is nil or has none. Levels whose label is
// missing are omitted.
func LocationFromLabels(node string, labels map[string]string, h *Hint) string {
	var levels []Level
	if h.hasDomainLabels() {
		levels = h.levels()[1 : len(h.Levels)-1] // without the node and the cluster
	} else {
		levels = LevelsFromLabels([]map[string]string{labels})
	}

	var location []string
	for _, l := range slices.Backward(levels) {
		if domain := labels[l.Label]; domain != "" {
			location = append(location, l.Name+"="+domain)
		}
	}
	return strings.Join(append(location, "node="+node), "/")
}

// hasDomainLabels reports whether h, which may be nil, has a label key for a level above the node.
func (h *Hint) hasDomainLabels() bool {
	if h == nil || len(h.Levels) == 0 {
		return false
	}
	return slices.ContainsFunc(h.Levels[nodeLevel+1:], func(pref Preference) bool { return pref.Label != "" })
}

// Domain returns the prefix of location that identifies its domain at level, such as
// "block=b1/rack=r7" for "rack". It returns "" if location has no domain at that level.
func Domain(location, level string) string {
	end := 0
	for part := range strings.SplitSeq(location, "/") {
		end += len(part)
		name, domain, _ := strings.Cut(part, "=")
		if name == level && domain != "" {
			return location[:end]
		}
		end += len("/")
	}
	return ""
}

// SwitchLevel returns the level name for switches at the given height. Leaf switches have height 0.
// The names are "rack", "block", "core", "core2", "core3" and so on.
func SwitchLevel(height int) string {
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
		height := len(switches) - 2 - i // the last name is the node, and the one before it the leaf
		if height >= 0 {
			location[i] = SwitchLevel(height) + "=" + name
		} else {
			location[i] = "node=" + name
		}
	}
	return strings.Join(location, "/")
}
