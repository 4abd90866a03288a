package placement

import (
	"slices"
	"strings"
)

// wellKnownLabels are the keys of node labels that are known to hold places in a network, with the names of their levels, from the
// inside out. Clouds and tools have keys of their own, and rename them.
var wellKnownLabels = []struct{ key, level string }{
	// NVIDIA's topograph: version 1 and on, and before.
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
	// Amazon numbers from the outside in: https://docs.aws.amazon.com/eks/latest/userguide/node-topology-labels.html
	{"topology.k8s.aws/network-node-layer-4", "rack"},
	{"topology.k8s.aws/network-node-layer-3", "rack"},
	{"topology.k8s.aws/network-node-layer-2", "block"},
	{"topology.k8s.aws/network-node-layer-1", "core"},
	// Alibaba: the access switch, and the point of delivery.
	{"alibabacloud.com/asw-id", "rack"},
	{"alibabacloud.com/point-of-delivery", "block"},
	// Kubernetes itself.
	{"topology.kubernetes.io/zone", "zone"},
	{"topology.kubernetes.io/region", "region"},
}

// knownLevels are the levels that these nodes have between the node and the whole, from the inside out. A level counts if most
// nodes have its label; of two labels for one level, the one that more have.
func knownLevels(nodes []map[string]string) (levels []Level) {
	has := func(key string) (n int) {
		for _, l := range nodes {
			if l[key] != "" {
				n++
			}
		}
		return n
	}
	for _, l := range wellKnownLabels {
		if 2*has(l.key) <= len(nodes) {
			continue
		}
		at := slices.IndexFunc(levels, func(o Level) bool { return o.Name == l.level })
		switch {
		case at < 0:
			levels = append(levels, Level{Name: l.level, Label: l.key})
		case has(l.key) > has(levels[at].Label):
			levels[at].Label = l.key
		}
	}
	return levels
}

// LocationFromLabels is the place of a Kubernetes node with these labels, as ranks tell it each other: "block=b1/rack=r7/node=n3". It has the
// domains at the levels of h or, without a hint, those that well-known labels tell. A domain that no label tells is left out.
func LocationFromLabels(node string, labels map[string]string, h *Hint) string {
	var levels []Level
	if h != nil && slices.ContainsFunc(h.Levels[1:], func(w Preference) bool { return w.Label != "" }) {
		levels = h.levels()[1 : len(h.Levels)-1]
	} else {
		levels = knownLevels([]map[string]string{labels})
	}
	var location []string
	for _, l := range slices.Backward(levels) {
		if domain := labels[l.Label]; domain != "" {
			location = append(location, l.Name+"="+domain)
		}
	}
	return strings.Join(append(location, "node="+node), "/")
}

// Domain is the part of a place that all have in common who are in the same domain of that level, as in "block=b1/rack=r7". It
// is "" if the place does not tell that domain.
func Domain(location, level string) string {
	end := 0
	for part := range strings.SplitSeq(location, "/") {
		end += len(part)
		if name, domain, _ := strings.Cut(part, "="); name == level && domain != "" {
			return location[:end]
		}
		end++
	}
	return ""
}
