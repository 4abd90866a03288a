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
	"none",       // use the policy's own placement
	"place",      // take the placement that wastes the least GPU time
	"wait",       // if it wastes too much, wait for a better one
	"defragment", // migrate single-GPU jobs to consolidate multi-node jobs
}

// Indexes of HintLevels.
const (
	hintsNone = iota
	hintsPlace
	hintsWait
	hintsDefragment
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
		declined: map[*sim.JobState]refusal{},
	}
	p.Placement = Placement{Name: "hinted", Find: h.find}

	if level >= hintsDefragment {
		// Defragmentation plans from the current allocations, so it runs only in passes in which
		// the policy changes none of them.
		schedule := p.Preemption.Run
		p.Preemption.Run = func(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
			decisions := schedule(p, v, claims)
			if len(decisions) > 0 {
				return decisions
			}
			return h.defragment(v, claims)
		}
	}
	return nil
}

// hintPlacer places jobs by the GPU time that their communication wastes.
type hintPlacer struct {
	policy   *Policy
	unhinted Placement // for jobs that do not communicate
	waits    bool      // jobs may decline a placement
	forecast sim.Forecast
	declined map[*sim.JobState]refusal
}

// A refusal records that a queued job has declined a placement.
type refusal struct {
	since sim.Time
	// unavoidable is the job's waste even on an idle cluster, where failures or its memory needs may
	// rule out the ideal placement.
	unavoidable float64
}

// find implements [Placement.Find].
func (h *hintPlacer) find(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
	if c.GPUs < 2 || c.Bytes == 0 {
		return h.unhinted.Find(v, pool, c)
	}

	// Best fit finds a single node if there is one. Only otherwise does the network matter.
	alloc := BestFit.Find(v, pool, c)
	if nodes := nodesSpanned(v, alloc); nodes > 1 {
		pool.Release(alloc)
		alloc = h.findAcrossNodes(v, pool, c, nodes)
	}

	if len(alloc) > 0 {
		delete(h.declined, c.JobState)
	}
	return alloc
}

// findAcrossNodes is like find for a job that currently needs the given number of nodes.
func (h *hintPlacer) findAcrossNodes(v *sim.View, pool *sim.Pool, c Claim, nodes int) []sim.GPU {
	if h.waits && h.crowdsOut(v, pool, c) && nodes > fewestNodes(v, c) {
		v.Explain(c.JobState, "leaving the last scattered GPUs to smaller jobs")
		return waitForBetter()
	}

	best, waste := leastWaste(v.Network(), c, candidates(v, c, freeGPUs(v, pool, c)))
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
	if r, ok := h.declined[c.JobState]; ok {
		return r
	}

	idleNetwork := sim.NewRing(v.Cluster())
	_, unavoidable := leastWaste(idleNetwork, c, candidates(v, c, idleGPUs(v, c)))
	r := refusal{since: v.Now(), unavoidable: unavoidable}
	h.declined[c.JobState] = r
	return r
}

const (
	// minMigrationDelay is the minimum overhead of a defragmentation move.
	minMigrationDelay = 30 * time.Second
	// minSlowdown is the slowdown from which a job is considered for defragmentation.
	minSlowdown = 1.05
)

// migrationDelay returns the overhead of moving one job.
func (h *hintPlacer) migrationDelay() sim.Time {
	return max(h.policy.Launch.Restart, minMigrationDelay)
}

// defragment consolidates at most one slowed job on a single node by migrating single-GPU jobs
// away, provided that the time saved exceeds the total migration overhead.
func (h *hintPlacer) defragment(v *sim.View, claims []Claim) []sim.Decision {
	for _, c := range claims {
		runsAtClaimedSize := !c.Waiting() && len(c.Alloc) == c.GPUs
		if !runsAtClaimedSize || c.GPUs < 2 || c.Slowdown() < minSlowdown {
			continue
		}

		remaining := h.forecast.Remaining(v, c.JobState)
		saved := sim.Time(float64(remaining) * (c.Slowdown() - 1))
		for n := range v.Cluster().Nodes {
			if v.Cluster().Nodes[n].GPUs < c.GPUs {
				continue
			}
			moves := h.planMoves(v, c, n)
			overhead := h.migrationDelay() * sim.Time(len(moves))
			if moves != nil && overhead < saved {
				return moves
			}
		}
	}
	return nil
}

// planMoves returns decisions that move c to a node and enough single-GPU jobs off it, or nil if c
// cannot be made to fit.
func (h *hintPlacer) planMoves(v *sim.View, c Claim, node int) []sim.Decision {
	pool := v.Free().For(c.Job)
	pool.Release(c.Alloc)

	var evicted []*sim.JobState
	for _, j := range v.Running() {
		if pool.OnNode(node) >= c.GPUs {
			break
		}
		singleGPUOnNode := len(j.Alloc) == 1 && v.Cluster().NodeOf(j.Alloc[0]) == node
		justPlaced := j.Since >= v.Now()
		if singleGPUOnNode && !justPlaced {
			evicted = append(evicted, j)
			pool.Release(j.Alloc)
		}
	}
	if pool.OnNode(node) < c.GPUs {
		return nil
	}

	delay := h.migrationDelay()
	consolidated := pool.Pick(nil, node, c.GPUs)
	moves := []sim.Decision{{Job: c.JobState, Alloc: consolidated, Delay: delay}}

	// The evicted jobs can use the GPUs that c has left on its other nodes.
	for _, j := range evicted {
		alloc := BestFit.Find(v, pool.For(j.Job), Claim{JobState: j, GPUs: 1})
		if alloc == nil {
			return nil
		}
		if alloc[0] != j.Alloc[0] { // the job may get its own GPU back if c did not take it
			moves = append(moves, sim.Decision{Job: j, Alloc: alloc, Delay: delay})
		}
	}
	return moves
}
