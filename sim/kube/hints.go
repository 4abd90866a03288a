package kube

import (
	"slices"

	schedulingv1beta1 "k8s.io/api/scheduling/v1beta1"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/render"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/remote"
)

// hints is how jobs use their placement hints.
type hints struct {
	topology  *placement.Topology // with labels
	ringsched bool                // the scheduler reads them, and tries all levels in one pass
	level     int                 // of remote.Hints
}

// What the scheduler asks hints.level for: places in remote.Hints.
const (
	ordered   = 2
	waiting   = 3
	requiring = 4
)

func newHints(c *sim.Cluster, o remote.Options) (*hints, error) {
	t, err := label(c.Topology)
	return &hints{topology: t, ringsched: o.Ringsched, level: max(0, slices.Index(remote.Hints, o.Hints))}, err
}

// begin gives g its hint for a submission. Jobs on one GPU, those that do not communicate and those that are too large for the cluster
// have none.
func (h *hints) begin(g *gang) {
	g.hint, g.tries, g.until = nil, nil, sim.Never
	if h.level == 0 || g.GPUs < 2 || g.Bytes == 0 {
		return
	}
	hint, err := placement.Advise(h.topology, nil, &placement.Job{Version: placement.Version, Ranks: g.GPUs, Bytes: g.Bytes,
		StepS: g.Step.Seconds(), Overlap: g.Overlap, RemainingS: g.Remaining().Seconds()})
	if err != nil {
		return
	}
	g.hint, g.tries = hint, hint.FeasibleLevels()
	if h.ringsched && h.level < waiting {
		g.tries = g.tries[len(g.tries)-1:]
	}
}

// write puts the level that g tries now into its pod group, and says until when it does.
func (h *hints) write(g *gang, now sim.Time) {
	if g.hint == nil {
		return
	}
	level := g.tries[0]
	if h.ringsched {
		asks := *g.hint
		asks.Levels = slices.Clone(asks.Levels)
		for i := range asks.Levels {
			asks.Levels[i].Required = asks.Levels[i].Name == level.Name && level.Label != ""
		}
		g.group.Annotations = map[string]string{render.HintAnnotation: asks.Compact()}
	} else if level.Label != "" {
		g.group.Spec.SchedulingConstraints = &schedulingv1beta1.PodGroupSchedulingConstraints{
			Topology: []schedulingv1beta1.TopologyConstraint{{Key: level.Label}}}
	}
	switch {
	case len(g.tries) == 1 || h.level >= requiring:
		g.until = sim.Never
	case h.level == waiting:
		g.until = now + sim.Time(min(level.WaitS, 1e9)*1e9)
	default:
		g.until = now
	}
}

// order puts the nodes of g's ranks in the order of the ring, if its hint is followed so far.
func (h *hints) order(g *gang, nodes placement.Placement) placement.Placement {
	if g.hint == nil || h.level < ordered {
		return nodes
	}
	ring := make(placement.Placement, len(nodes))
	for i, rank := range placement.Order(h.topology, nodes) {
		ring[i] = nodes[rank]
	}
	return ring
}
