package main

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// kubeOptions validates and converts the options of the kube policy.
func kubeOptions(options map[string]string, hints string) (remote.Options, error) {
	o := remote.Options{
		Pack:  options["pack"] == "yes",
		Hints: hints,
	}

	choices := []struct{ name, first, second string }{
		{"pack", "yes", "no"},
		{"pods", "gpu", "node"},
	}
	for _, choice := range choices {
		value := options[choice.name]
		if value != choice.first && value != choice.second {
			return o, fmt.Errorf("invalid option %s=%s: want %s or %s", choice.name, value, choice.first, choice.second)
		}
	}

	return o, o.Validate()
}

// setPodSizes gives each job a pod per GPU or, if large is set, the largest equal pods that fit a node.
func setPodSizes(trace *workload.Trace, c *sim.Cluster, large bool) {
	for _, j := range trace.Jobs {
		size := 1
		if large {
			for n := range c.Nodes {
				size = max(size, c.Nodes[n].MaxRanks(j.Job))
			}
		}

		// The pods of a job are equal, so their size must divide the job's.
		for j.GPUs%size != 0 {
			size--
		}
		j.GPUsPerPod = size
	}
}
