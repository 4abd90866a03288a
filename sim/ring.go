package sim

import (
	"slices"

	"github.com/ringo-ccl/ringo/placement"
)

// Ring is costs by the model of package placement, which the library's tuner and its placement hints use, too: a step takes its
// computation and an AllReduce on a ring of the job's ranks, in their order. Rings that pass the same card or uplink share it, each for the
// part of its time in which it communicates when it is alone.
type Ring struct {
	c       *Cluster
	traffic *placement.Traffic
	rings   map[*Active]*ring
	passing map[int][]*Active // by way, see placement.Topology.Ways
	changed []*Active
}

// ring is a job's.
type ring struct {
	nodes placement.Placement
	ways  []int
	share float64 // of the job's time that it communicates
	best  float64 // seconds of a step in the best place
}

// NewRing makes the costs of a cluster.
func NewRing(c *Cluster) *Ring {
	return &Ring{c: c, traffic: c.Topology.NewTraffic(), rings: map[*Active]*ring{}, passing: map[int][]*Active{}}
}

// Course implements [Costs].
func (r *Ring) Course(*Job) Course { return nil }

// Rate implements [Costs].
func (r *Ring) Rate(j *Job, gpus int) float64 {
	rate := float64(gpus) / float64(j.GPUs)
	if j.Bytes == 0 {
		return rate
	}
	return rate * stepWith(j, r.c.Topology.MinAllReduce(j.GPUs, j.Bytes)) / stepWith(j, r.c.Topology.MinAllReduce(gpus, j.Bytes))
}

// Moved implements [Costs].
func (r *Ring) Moved(jobs []*Active) []*Active {
	r.changed = append(r.changed[:0], jobs...)
	for _, a := range jobs {
		if old := r.rings[a]; old != nil {
			delete(r.rings, a)
			r.traffic.Add(old.nodes, nil, -old.share)
			for _, way := range old.ways {
				r.passing[way] = slices.DeleteFunc(r.passing[way], func(b *Active) bool { return b == a })
				r.changed = append(r.changed, r.passing[way]...)
			}
		}
		if len(a.On) < 2 || a.Bytes == 0 {
			continue
		}
		now := &ring{nodes: r.c.placementOf(nil, a.On)}
		alone := r.c.Topology.AllReduce(now.nodes, nil, a.Bytes)
		now.best = stepWith(a.Job, r.c.Topology.MinAllReduce(a.GPUs, a.Bytes))
		now.share = min(1, alone/stepWith(a.Job, alone))
		now.ways = r.c.Topology.Uplinks(now.nodes, nil)
		r.rings[a] = now
		r.traffic.Add(now.nodes, nil, now.share)
		for _, way := range now.ways {
			r.changed = append(r.changed, r.passing[way]...)
			r.passing[way] = append(r.passing[way], a)
		}
	}
	slices.SortFunc(r.changed, func(a, b *Active) int { return a.number - b.number })
	r.changed = slices.Compact(r.changed)
	return r.changed
}

// stepWith is how many seconds a step of j's takes with an AllReduce that takes that long.
func stepWith(j *Job, allReduce float64) float64 {
	p := placement.Job{StepS: j.Step.Seconds(), Overlap: j.Overlap}
	return p.StepTime(allReduce)
}

// Pace implements [Costs].
func (r *Ring) Pace(a *Active) Pace {
	work, time := int64(len(a.On)), int64(a.GPUs)
	n := r.rings[a]
	if n == nil {
		return Pace{work, time}
	}
	step := stepWith(a.Job, r.traffic.AllReduce(n.nodes, nil, a.Bytes, n.share))
	if work >= time {
		step = max(step, n.best)
	}
	return Pace{work * nanoseconds(n.best), time * nanoseconds(step)}
}

// nanoseconds is at least 1.
func nanoseconds(seconds float64) int64 { return max(1, int64(seconds*1e9)) }
