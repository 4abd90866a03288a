package kube

import (
	v1 "k8s.io/api/core/v1"
	schedulingv1beta1 "k8s.io/api/scheduling/v1beta1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/remote"
)

// hints translates placement hints into pod group constraints.
type hints struct {
	topology *placement.Topology // includes node label keys
	remote.Options
	forecast sim.Forecast
}

func newHints(c *sim.Cluster, o remote.Options) (*hints, error) {
	t, err := withLabels(c.Topology)
	return &hints{topology: t, Options: o}, err
}

// reset computes g's hint and the topology levels to try. Jobs that use one GPU, do not communicate
// or exceed the cluster size get no hint.
func (h *hints) reset(v *sim.View, g *gang) {
	g.hint = nil
	g.levels = nil
	g.deadline = sim.Never

	enabled := h.Hints != "" && h.Hints != "none"
	if !enabled || g.GPUs < 2 || g.Bytes == 0 {
		return
	}

	job := g.Hint(g.GPUs)
	job.RanksPerPod = g.podSize()
	job.RemainingS = h.forecast.Remaining(v, g.JobState).Seconds()
	hint, err := placement.Advise(h.topology, nil, job)
	if err != nil {
		return
	}

	g.hint = hint
	g.levels = hint.FeasibleLevels()
}

// constrain restricts g's pod group to its current topology level and sets the deadline for falling
// back to the next one.
func (h *hints) constrain(g *gang, now sim.Time) {
	if g.hint == nil {
		return
	}

	level := g.levels[0]
	g.confine(level)

	switch {
	case len(g.levels) == 1 || h.Hints == "require":
		g.deadline = sim.Never
	case h.Hints == "wait":
		const maxWaitS = 1e9 // keeps the nanoseconds from overflowing
		g.deadline = now + sim.Time(min(level.WaitS, maxWaitS)*1e9)
	default: // "place" tries each level once, without waiting
		g.deadline = now
	}
}

// confine requires one domain of outer, and attracts the pods to each other at the levels inside it. So
// does "ringo hint --for podgroup", which also prefers particular nodes.
func (g *gang) confine(outer placement.Preference) {
	const maxWeight = 100

	if outer.Label != "" {
		g.group.Spec.SchedulingConstraints = &schedulingv1beta1.PodGroupSchedulingConstraints{
			Topology: []schedulingv1beta1.TopologyConstraint{{Key: outer.Label}},
		}
	}

	labels := map[string]string{"group": g.group.Name}
	var terms []v1.WeightedPodAffinityTerm
	for _, inner := range g.hint.Levels {
		if inner.Name == outer.Name {
			break
		}
		term := v1.PodAffinityTerm{TopologyKey: inner.Label, LabelSelector: &metav1.LabelSelector{MatchLabels: labels}}
		terms = append(terms, v1.WeightedPodAffinityTerm{Weight: maxWeight, PodAffinityTerm: term})
	}

	for _, p := range g.pods {
		p.Labels = labels
		p.Spec.Affinity = &v1.Affinity{PodAffinity: &v1.PodAffinity{PreferredDuringSchedulingIgnoredDuringExecution: terms}}
	}
}
