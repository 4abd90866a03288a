package policy

import (
	"cmp"
	"slices"
	"time"

	"gonum.org/v1/gonum/floats"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/internal/allocate"
)

var gavel = Definition{
	Name:        "gavel",
	Description: "time-shares heterogeneous GPUs according to the solution of a linear program",
	Source:      "D. Narayanan et al., Heterogeneity-Aware Cluster Scheduling Policies for Deep Learning Workloads, 2020",
	Options: []Option{
		{"objective", "fairness", "fairness (max-min), ftf (finish-time fairness), makespan or throughput"},
		{"round", "6m", "scheduling interval"},
	},
	New: newGavel,
}

func newGavel(s *Setup) sim.Scheduler {
	g := &gavelState{
		round: s.round("round"),
		solve: objectives[s.Text("objective")],
		jobs:  map[*sim.JobState]*gavelJob{},
	}
	if g.solve == nil {
		s.invalid("objective", "fairness, ftf, makespan or throughput")
	}
	for _, n := range s.Cluster.Nodes {
		if !slices.Contains(g.types, n.Type) {
			g.types = append(g.types, n.Type)
		}
	}

	return &Policy{
		Order:      Order{Name: "furthest below target share", Sort: g.sort},
		Preemption: Reallocate,
		Trigger:    Rounds(g.round),
	}
}

// A solver returns the shares that optimize an objective, and the objective's value.
type solver func(*allocate.Problem) (allocate.Shares, float64, error)

// objectives maps values of the objective option to solvers.
var objectives = map[string]solver{
	"fairness":   (*allocate.Problem).Fairness,
	"ftf":        (*allocate.Problem).FinishTime,
	"makespan":   (*allocate.Problem).Makespan,
	"throughput": (*allocate.Problem).Throughput,
}

// minSolveInterval is the minimum time between recomputations of the target shares, as in Gavel.
const minSolveInterval = 32 * time.Minute

// gavelState implements Gavel's round-based scheduling, which has two parts:
//
//   - When the jobs or the GPUs have changed, a linear program computes each job's target share: the
//     fraction of the time that it should run on each GPU type.
//   - In every round, each GPU type goes to the jobs with the highest ratio of target share to time
//     received. Over many rounds, the time received approaches the target.
//
// GPU types are identified by their index in types.
type gavelState struct {
	solve solver
	round sim.Time
	types []string

	jobs        map[*sim.JobState]*gavelJob
	accountedAt sim.Time // time of the last call to account

	solvedAt   sim.Time  // time of the last solve
	solvedGPUs []float64 // GPU count per type at the last solve; nil before the first
	solvedJobs int       // job count at the last solve
}

// sort returns the claims of one round.
func (g *gavelState) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	slices.SortFunc(jobs, bySubmission)
	forgetEnded(g.jobs)
	for _, j := range jobs {
		if g.jobs[j] == nil {
			g.jobs[j] = g.newJob(v, j)
		}
	}
	g.account(v, jobs)

	gpus := g.onlineGPUs(v)
	maySolve := g.solvedGPUs == nil || v.Now()-g.solvedAt >= minSolveInterval
	if maySolve && g.changedSinceSolve(jobs, gpus) {
		g.updateShares(v, jobs, gpus)
	}
	return g.claims(jobs, gpus)
}

// newJob returns the initial state for j.
func (g *gavelState) newJob(v *sim.View, j *sim.JobState) *gavelJob {
	numTypes := len(g.types)
	gj := &gavelJob{
		speeds:  make([]float64, numTypes),
		ran:     slices.Repeat([]float64{g.initialRan()}, numTypes),
		deficit: make([]float64, numTypes),
	}

	// The job can use a type only if the nodes of that type can hold all of its ranks.
	ranks := make([]int, numTypes)
	for n := range v.Cluster().Nodes {
		node := &v.Cluster().Nodes[n]
		t := g.typeOf(v, n)
		ranks[t] += node.MaxRanks(j.Job)
		if ranks[t] >= j.GPUs && node.GPUSpeed(j.Job) > 0 {
			gj.speeds[t] = node.GPUSpeed(j.Job)
		}
	}
	return gj
}

// initialRan returns the value from which gavelJob.ran counts: half a round, which keeps the ratio
// of share to run time finite.
func (g *gavelState) initialRan() float64 {
	return g.round.Seconds() / 2
}

func (g *gavelState) typeOf(v *sim.View, node int) int {
	return slices.Index(g.types, v.Cluster().Nodes[node].Type)
}

// account charges running jobs for the time since the previous call.
func (g *gavelState) account(v *sim.View, jobs []*sim.JobState) {
	for _, j := range jobs {
		if j.Waiting() {
			continue
		}
		t := g.typeOf(v, v.Cluster().NodeOf(j.Alloc[0]))
		ran := v.Now() - max(g.accountedAt, j.Since)
		g.jobs[j].ran[t] += ran.Seconds()
	}
	g.accountedAt = v.Now()
}

// onlineGPUs returns the number of online GPUs per type.
func (g *gavelState) onlineGPUs(v *sim.View) []float64 {
	gpus := make([]float64, len(g.types))
	for n := range v.Cluster().Nodes {
		gpus[g.typeOf(v, n)] += float64(v.NodeGPUs(n))
	}
	return gpus
}

// changedSinceSolve reports whether jobs or GPUs have come or gone since the last solve.
func (g *gavelState) changedSinceSolve(jobs []*sim.JobState, gpus []float64) bool {
	if len(jobs) != g.solvedJobs || !slices.Equal(gpus, g.solvedGPUs) {
		return true
	}
	isNew := func(j *sim.JobState) bool { return g.jobs[j].share == nil }
	return slices.ContainsFunc(jobs, isNew)
}

// updateShares recomputes the target shares. A job that is too large for every GPU type gets a zero
// share, as do all jobs if the solver fails.
func (g *gavelState) updateShares(v *sim.View, jobs []*sim.JobState, gpus []float64) {
	elapsed := (v.Now() - g.solvedAt).Seconds()
	g.solvedAt = v.Now()
	g.solvedGPUs = gpus
	g.solvedJobs = len(jobs)

	problem := allocate.Problem{GPUs: gpus}
	var included []*gavelJob // parallel to problem.Jobs
	for _, j := range jobs {
		gj := g.jobs[j]
		g.closeInterval(gj, elapsed, j.Remaining().Seconds())
		demand := g.demand(v, j, gpus)
		if canRun := slices.Max(demand.Rates) > 0; canRun {
			problem.Jobs = append(problem.Jobs, demand)
			included = append(included, gj)
		}
	}
	if len(included) == 0 {
		return
	}

	shares, _, err := g.solve(&problem)
	for i, gj := range included {
		gj.equalRate = problem.EqualRate(&problem.Jobs[i])
		if err == nil {
			gj.share = shares[i]
		}
	}
}

// closeInterval updates a job's deficit and isolated time, and clears its share. elapsed is the
// time since the last solve and workLeft is the job's remaining work.
func (g *gavelState) closeInterval(gj *gavelJob, elapsed, workLeft float64) {
	if gj.equalRate > 0 {
		workDone := gj.workLeft - workLeft
		gj.isolatedTime += workDone / gj.equalRate
	}
	gj.workLeft = workLeft

	// A job that arrived after the last solve has no share, and so gets no deficit.
	for t := range gj.share {
		target := gj.share[t]*elapsed + g.initialRan() // what ran[t] should have reached
		gj.deficit[t] += target - gj.ran[t]
		gj.ran[t] = g.initialRan()
	}
	gj.share = make([]float64, len(g.types))
}

// demand describes j to the solver. A step is one second of work at speed 1, so rates equal speeds.
func (g *gavelState) demand(v *sim.View, j *sim.JobState, gpus []float64) allocate.Job {
	gj := g.jobs[j]
	demand := allocate.Job{
		GPUs:     float64(j.GPUs),
		Rates:    slices.Clone(gj.speeds),
		Weight:   1,
		Steps:    max(1, gj.workLeft),
		Isolated: gj.isolatedTime,
		Elapsed:  (v.Now() - j.Submit).Seconds(),
	}
	if j.Priority > 0 {
		demand.Weight = j.Priority
	}

	for t := range gpus {
		if gpus[t] < demand.GPUs { // too few are online
			demand.Rates[t] = 0
		}
	}
	return demand
}

// claims assigns each GPU type, fastest first, to the jobs furthest below their target shares.
func (g *gavelState) claims(jobs []*sim.JobState, gpus []float64) []Claim {
	claims := make([]Claim, 0, len(jobs))
	states := make([]*gavelJob, len(jobs))
	for i, j := range jobs {
		states[i] = g.jobs[j]
	}

	chosen := make([]bool, len(jobs))
	for _, t := range g.typesBySpeed(states) {
		requiredType := g.types[t]
		if len(g.types) == 1 {
			requiredType = "" // any
		}

		left := int(gpus[t])
		for _, i := range byNeed(states, t) {
			j := jobs[i]
			if chosen[i] || j.GPUs > left {
				continue
			}
			if canUseType := states[i].speeds[t] > 0; canUseType {
				left -= j.GPUs
				chosen[i] = true
				claims = append(claims, Claim{JobState: j, GPUs: j.GPUs, Type: requiredType})
			}
		}
	}

	// Large jobs are the hardest to place, so they go first. The jobs that were not chosen claim
	// no GPUs, which preempts them.
	slices.SortStableFunc(claims, func(a, b Claim) int { return descending.compare(a.GPUs, b.GPUs) })
	for i, j := range jobs {
		if !chosen[i] {
			claims = append(claims, Claim{JobState: j})
		}
	}
	return claims
}

// typesBySpeed returns the GPU types sorted by descending total speed of jobs.
func (g *gavelState) typesBySpeed(jobs []*gavelJob) []int {
	speeds := make([]float64, len(g.types))
	for _, j := range jobs {
		floats.Add(speeds, j.speeds)
	}

	types := make([]int, len(g.types))
	for t := range types {
		types[t] = t
	}
	slices.SortStableFunc(types, func(a, b int) int { return cmp.Compare(speeds[b], speeds[a]) })
	return types
}

// gavelJob is the per-job state. Slices are indexed by GPU type, and times are in seconds.
type gavelJob struct {
	speeds       []float64 // relative speed; 0 if the job cannot use the type
	share        []float64 // target time fraction; nil if the job arrived after the last solve
	ran          []float64 // run time since the last solve, plus initialRan
	deficit      []float64 // run time owed from earlier intervals
	workLeft     float64   // remaining work at the last solve
	equalRate    float64   // speed with an equal share of the cluster
	isolatedTime float64   // time the completed work would have taken at equalRate
}

// byNeed returns the indexes of jobs in order of their priority for GPU type t. Jobs that have no share
// yet come last, so they get only the GPUs that would otherwise be idle. Ties go to the earlier job.
func byNeed(jobs []*gavelJob, t int) []int {
	indexes := make([]int, 0, len(jobs))
	ratios := make([]float64, len(jobs)) // of share to run time
	var withoutShare []int
	for i, j := range jobs {
		if j.share == nil {
			withoutShare = append(withoutShare, i)
			continue
		}
		indexes = append(indexes, i)
		ratios[i] = j.share[t] / j.ran[t]
	}

	slices.SortFunc(indexes, func(a, b int) int {
		if order := cmp.Compare(ratios[b], ratios[a]); order != 0 {
			return order
		}
		x, y := jobs[a], jobs[b]
		return cmp.Or(cmp.Compare(y.deficit[t], x.deficit[t]), cmp.Compare(y.share[t], x.share[t]), a-b)
	})
	return append(indexes, withoutShare...)
}
