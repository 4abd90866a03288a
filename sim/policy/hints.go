package policy

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

// HintLevels lists how much of a job's placement hint a policy can apply. Each level includes the
// previous ones.
var HintLevels = []string{
	"none",  // use the policy's own placement
	"place", // take the placement that wastes the least GPU time
	"wait",  // if it wastes too much, wait for a better one
}

// Indexes of HintLevels.
const (
	hintsNone = iota
	hintsPlace
	hintsWait
)

// applyHints makes p place multi-GPU jobs according to the named hint level.
func (p *Policy) applyHints(name string) error {
	level := slices.Index(HintLevels, name)
	if level < 0 {
		return fmt.Errorf("unknown hint level %q; available: %s", name, strings.Join(HintLevels, ", "))
	}
	if level == hintsNone {
		return nil
	}

	h := &hintPlacer{
		policy:   p,
		unhinted: p.Placement,
		waits:    level >= hintsWait,
	}
	p.Placement = Placement{Name: "hinted", Find: h.find}
	return nil
}

// hintPlacer places jobs by the GPU time that their communication wastes.
type hintPlacer struct {
	policy   *Policy
	unhinted Placement // for jobs that do not communicate
	waits    bool      // jobs may decline a placement
	forecast sim.Forecast
	declined jobMap[refusal]
}

// A refusal records that a queued job has declined a placement.
type refusal struct {
	since sim.Time
	// queued is the job's Since at that time. It tells whether the job has run in the meantime, which
	// find cannot know, because a policy may discard its result.
	queued sim.Time
	// unavoidable is the job's waste even on an idle cluster, where failures or its memory needs may
	// rule out the ideal placement.
	unavoidable float64
}

// find implements [Placement.Find].
func (h *hintPlacer) find(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if c.GPUs < 2 || c.Bytes == 0 {
		return h.unhinted.Find(v, pool, c)
	}

	network := v.Network()
	candidates := network.Candidates(freeGPUs(v, pool, c), c.GPUs)
	if candidates == nil {
		return nil
	}

	// The first candidate has the fewest nodes. On one node, the network does not matter.
	nodes := countNodes(candidates[0])
	if nodes == 1 {
		return pick(pool, candidates[0])
	}
	if h.waits && h.crowdsOut(v, pool, c) && nodes > fewestNodes(v, c) {
		v.Explain(c.JobState, "leaving the last scattered GPUs to smaller jobs")
		return waitForBetter()
	}

	best, waste := leastWaste(network, c, candidates)
	if h.waits {
		if declined := h.decline(v, c, waste); declined {
			return waitForBetter()
		}
	}
	return pick(pool, best)
}

// headroom is the fraction of the cluster that jobs on more nodes than necessary leave free.
const headroom = 0.1

// crowdsOut reports whether c would take the last free GPUs from later jobs, which could start on
// them but cannot preempt c.
func (h *hintPlacer) crowdsOut(v *sim.View, pool *sim.Pool, c Claim) bool {
	backfills := !h.policy.Launch.Strict
	preempts := h.policy.Preemption.Name != NoPreemption.Name
	freeAfter := pool.Total() - c.GPUs
	return backfills && !preempts && float64(freeAfter) < headroom*float64(v.GPUs())
}

// wasteTolerance is the difference in waste up to which two placements count as equally good.
const wasteTolerance = 0.01

// leastWaste returns the candidate that wastes the least GPU time; see [sim.Ring.Waste]. Within
// wasteTolerance, it prefers the earlier one, which fragments fewer nodes.
func leastWaste(network *sim.Ring, c Claim, candidates []placement.Placement) (placement.Placement, float64) {
	var best placement.Placement
	var least float64
	for _, candidate := range candidates {
		waste := network.Waste(c.JobState, candidate)
		if best == nil || waste < least-wasteTolerance {
			best = candidate
			least = waste
		}
	}
	return best, least
}

const (
	// maxLoad keeps the wait finite while jobs request more GPUs than the cluster has.
	maxLoad = 0.99
	// maxWaitSeconds keeps the end of a wait within the range of [sim.Time].
	maxWaitSeconds = 1e9
)

// decline reports whether c declines a placement with the given waste, and if so schedules a retry.
// The time limit of [placement.Job.MaxWait] runs from c's first refusal.
func (h *hintPlacer) decline(v *sim.View, c Claim, waste float64) bool {
	hint := c.Hint(c.GPUs)
	hint.RemainingS = h.forecast.Remaining(v, c.JobState).Seconds()
	hint.ClusterLoad = min(float64(h.policy.demand)/float64(v.GPUs()), maxLoad)
	hint.StrictQueue = h.policy.Launch.Strict
	if hint.MaxWait(waste) == 0 { // nothing to wait for, so this does not count as a first refusal
		return false
	}

	first := h.firstRefusal(v, c)
	waitSeconds := min(hint.MaxWait(waste-first.unavoidable), maxWaitSeconds)
	until := first.since + sim.Time(waitSeconds)*time.Second
	if until <= v.Now() {
		return false
	}

	h.policy.retryBy(until)
	if v.Explaining(c.JobState) {
		v.Explain(c.JobState, fmt.Sprintf(
			"waiting until %v for a better placement; the available one costs %.0f%% more GPU time", until, 100*waste))
	}
	return true
}

// firstRefusal returns c's first refusal since it was last placed. If there is none, it records one.
func (h *hintPlacer) firstRefusal(v *sim.View, c Claim) refusal {
	if r, ok := h.declined.lookup(c.JobState); ok && r.queued == c.Since {
		return r
	}

	idleNetwork := sim.NewRing(v.Cluster())
	_, unavoidable := leastWaste(idleNetwork, c, candidates(v, c, idleGPUs(v, c)))
	r := refusal{since: v.Now(), queued: c.Since, unavoidable: unavoidable}
	h.declined.put(c.JobState, r)
	return r
}
