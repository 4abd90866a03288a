package sim

import (
	"slices"

	"github.com/ringo-ccl/ringo/placement"
)

// Ring is a cost model based on package placement. Each step consists of computation and the
// AllReduce that the library would run, usually a ring of hosts. Jobs that use the same NIC or uplink
// contend for it, each weighted by the fraction of time it would spend communicating without
// contention.
type Ring struct {
	cluster    *Cluster
	traffic    *placement.Traffic   // the sum of rings
	rings      map[*JobState]*ring  // of the running jobs that communicate
	jobsByLink map[int][]*JobState  // see placement.Cost.Links
	ideal      map[idealKey]float64 // cache of idealAllReduce
	changed    []*JobState          // result of Update
	links      linkModel
}

// ring describes the traffic of one running job.
type ring struct {
	cost      *placement.Cost
	dutyCycle float64 // fraction of time spent communicating
	ideal     float64 // AllReduce time with the ideal placement, in seconds
}

// idealKey holds what the AllReduce time with the ideal placement depends on.
type idealKey struct {
	gpus, perPod int
	bytes        float64
	traffic      *placement.Job
}

// NewRing returns a cost model for one simulation of c.
func NewRing(c *Cluster) *Ring {
	return &Ring{
		cluster:    c,
		traffic:    c.Topology.NewTraffic(),
		rings:      map[*JobState]*ring{},
		jobsByLink: map[int][]*JobState{},
		ideal:      map[idealKey]float64{},
		links:      linkModel{cluster: c},
	}
}

// Hint returns the description of j on the given number of GPUs for package placement. It reveals
// nothing about the job's duration.
func (j *Job) Hint(gpus int) *placement.Job {
	hint := j.hint(gpus)
	return &hint
}

// hint is like Hint but does not allocate.
func (j *Job) hint(gpus int) placement.Job {
	hint := placement.Job{Ranks: gpus, StepS: j.Step.Seconds(), RanksPerPod: j.GPUsPerPod}
	if j.hasGroups(gpus) {
		hint.Groups = j.traffic.Groups
		hint.Mesh = j.traffic.Mesh
	} else {
		hint.Bytes = j.Bytes
		hint.Overlap = j.Overlap
	}
	return hint
}

// hasGroups reports whether j has a detailed description that holds for the given number of GPUs.
func (j *Job) hasGroups(gpus int) bool {
	return j.traffic != nil && (j.traffic.Ranks == gpus || !j.traffic.FixedSize())
}

// Progress implements [CostModel].
func (r *Ring) Progress(*Job) Progress { return nil }

// Speedup implements [CostModel].
func (r *Ring) Speedup(j *Job, gpus int) float64 {
	linear := float64(gpus) / float64(j.GPUs)
	if j.Bytes == 0 {
		return linear
	}
	return linear * r.idealStep(j, j.GPUs) / r.idealStep(j, gpus)
}

// SpreadSlowdown returns how many times as long as with the ideal placement j runs if it is spread evenly over
// the given number of nodes, which are as close as the idle cluster allows. It returns 1 if j does not
// communicate or if there are no such nodes.
func (r *Ring) SpreadSlowdown(j *Job, nodes int) float64 {
	if j.Bytes == 0 || nodes < 2 {
		return 1
	}

	perNode := (j.GPUs + nodes - 1) / nodes
	free := make([]int, len(r.cluster.Nodes))
	for n, node := range r.cluster.Nodes {
		if node.GPUs >= perNode {
			free[n] = perNode
		}
	}

	candidates, _ := placement.Candidates(r.cluster.Topology, free, &placement.Job{Ranks: j.GPUs}) // nil if j does not fit
	var steps []float64
	for _, p := range candidates {
		steps = append(steps, stepTime(j, r.newRing(j, p).cost.Seconds))
	}
	if steps == nil {
		return 1
	}
	return max(1, slices.Min(steps)/r.idealStep(j, j.GPUs))
}

// idealStep returns j's step time in seconds with the ideal placement of gpus.
func (r *Ring) idealStep(j *Job, gpus int) float64 {
	return stepTime(j, r.idealAllReduce(j, gpus))
}

// idealAllReduce returns j's AllReduce time in seconds with the ideal placement of gpus.
func (r *Ring) idealAllReduce(j *Job, gpus int) float64 {
	key := idealKey{gpus: gpus, perPod: j.GPUsPerPod, bytes: j.Bytes, traffic: j.traffic}
	allReduce, ok := r.ideal[key]
	if !ok {
		allReduce = r.cluster.Topology.MinAllReduce(j.Hint(gpus))
		r.ideal[key] = allReduce
	}
	return allReduce
}

// newRing describes the traffic of j on nodes, without adding it to r.
func (r *Ring) newRing(j *Job, nodes placement.Placement) *ring {
	cost := r.cluster.Topology.AllReduce(nodes, j.Hint(len(nodes)))
	return &ring{
		cost:      cost,
		dutyCycle: min(1, cost.Seconds/stepTime(j, cost.Seconds)),
		ideal:     r.idealAllReduce(j, j.GPUs),
	}
}

// Update implements [CostModel].
func (r *Ring) Update(jobs []*JobState) []*JobState {
	r.changed = append(r.changed[:0], jobs...)
	for _, j := range jobs {
		r.removeRing(j)
		communicates := len(j.Alloc) >= 2 && j.Bytes != 0
		if communicates {
			r.addRing(j)
		}
	}
	r.changed = distinct(r.changed)
	return r.changed
}

// removeRing removes j's traffic, if any, and adds the jobs that shared a link with it to r.changed.
func (r *Ring) removeRing(j *JobState) {
	old := r.rings[j]
	if old == nil {
		return
	}
	delete(r.rings, j)
	r.traffic.Add(old.cost, -old.dutyCycle)
	for _, link := range old.cost.Links() {
		r.jobsByLink[link] = without(r.jobsByLink[link], j)
		r.changed = append(r.changed, r.jobsByLink[link]...)
	}
}

// addRing adds the traffic of j's allocation, and adds the jobs that share a link with it to r.changed.
func (r *Ring) addRing(j *JobState) {
	added := r.newRing(j.Job, r.cluster.placementOf(nil, j.Alloc))
	r.rings[j] = added
	r.traffic.Add(added.cost, added.dutyCycle)
	for _, link := range added.cost.Links() {
		r.changed = append(r.changed, r.jobsByLink[link]...)
		r.jobsByLink[link] = append(r.jobsByLink[link], j)
	}
}

// without deletes j from jobs, which need not be sorted.
func without(jobs []*JobState, j *JobState) []*JobState {
	return slices.DeleteFunc(jobs, func(other *JobState) bool { return other == j })
}

// distinct sorts jobs in submission order and removes duplicates.
func distinct(jobs []*JobState) []*JobState {
	slices.SortFunc(jobs, bySubmission)
	return slices.Compact(jobs)
}

// stepTime returns j's step time for a given AllReduce time, both in seconds.
func stepTime(j *Job, allReduce float64) float64 { return j.Hint(j.GPUs).StepTime(allReduce) }

// step returns the step time of a job whose ring has been added to the traffic.
func (r *Ring) step(j *Job, own *ring) float64 {
	return stepTime(j, r.traffic.AllReduce(own.cost, own.dutyCycle))
}

// Rate implements [CostModel].
func (r *Ring) Rate(j *JobState) Rate {
	allocated := int64(len(j.Alloc))
	requested := int64(j.GPUs)
	own := r.rings[j]
	if own == nil {
		return Rate{Work: allocated, Time: requested}
	}

	contended := r.traffic.AllReduce(own.cost, own.dutyCycle)
	ideal, actual := r.links.adjust(j, own.ideal, contended)
	idealStep := stepTime(j.Job, ideal)
	step := stepTime(j.Job, actual)
	if allocated >= requested {
		// idealStep applies to the requested GPUs. Only a smaller ring may be faster.
		step = max(step, idealStep)
	}
	return Rate{Work: allocated * nanoseconds(idealStep), Time: requested * nanoseconds(step)}
}

// Waste predicts the GPU time that would be lost if j ran on nodes, relative to the GPU time that j
// needs with the ideal placement. It includes the loss of the running jobs that j would slow down.
// j must communicate.
func (r *Ring) Waste(j *JobState, nodes placement.Placement) float64 {
	// The candidate replaces j's current ring in r.traffic until Waste returns.
	if old := r.rings[j]; old != nil {
		r.traffic.Add(old.cost, -old.dutyCycle)
		defer r.traffic.Add(old.cost, old.dutyCycle)
	}
	candidate := r.newRing(j.Job, nodes)
	neighbors := without(r.jobsSharingLinks(candidate), j)
	usefulBefore := r.usefulGPUs(neighbors)
	r.traffic.Add(candidate.cost, candidate.dutyCycle)
	defer r.traffic.Add(candidate.cost, -candidate.dutyCycle)

	// j would run slowdown times as long as it needs to, and the neighbors would lose the work of
	// lostByNeighbors GPUs for all of that time.
	slowdown := max(1, r.step(j.Job, candidate)/r.idealStep(j.Job, len(nodes)))
	lostByNeighbors := usefulBefore - r.usefulGPUs(neighbors)
	return slowdown - 1 + slowdown*lostByNeighbors/float64(len(nodes))
}

// Candidates returns the result of [placement.Traffic.Candidates] for a job of the given size, or nil if
// it does not fit. free holds the usable GPUs of each node.
func (r *Ring) Candidates(free []int, gpus int) []placement.Placement {
	all, _ := r.traffic.Candidates(free, &placement.Job{Ranks: gpus})
	return all
}

// jobsSharingLinks returns the running jobs that use any link of candidate, in submission order.
func (r *Ring) jobsSharingLinks(candidate *ring) []*JobState {
	var jobs []*JobState
	for _, link := range candidate.cost.Links() {
		jobs = append(jobs, r.jobsByLink[link]...)
	}
	return distinct(jobs)
}

// usefulGPUs returns the number of ideally placed GPUs that would match the throughput of jobs.
func (r *Ring) usefulGPUs(jobs []*JobState) (gpus float64) {
	for _, j := range jobs {
		own := r.rings[j]
		gpus += float64(len(j.Alloc)) * stepTime(j.Job, own.ideal) / r.step(j.Job, own)
	}
	return gpus
}

// Network returns the model of the running jobs' traffic, which a scheduler can derive from their
// hints. If the simulation uses another cost model, it returns the model of an idle network.
func (v *View) Network() *Ring {
	if r, ok := v.s.config.Costs.(*Ring); ok {
		return r
	}
	return NewRing(v.Cluster())
}

// nanoseconds converts seconds to nanoseconds, with a minimum of 1.
func nanoseconds(seconds float64) int64 { return max(1, int64(seconds*1e9)) }
