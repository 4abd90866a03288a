package policy

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var specon = Definition{
	Name:        "specon",
	Description: "migrates converged jobs away from nodes with progressing jobs, and onto idle nodes",
	Source:      "Y. Mao et al., Speculative Container Scheduling for Deep Learning Applications in a Kubernetes Cluster, 2020",
	Options: []Option{
		{"every", "30s", "loss sampling interval"},
		{"alpha", "0.01", "convergence threshold for the change in normalized loss per interval"},
		{"migrate", "5s", "migration overhead"},
		{"curve", "5.25", "loss decay rate of jobs that have no loss_decay"},
		{"speculate", "yes", "move a converged job away from a node with several unconverged ones (the paper's Algorithm 2)"},
		{"rebalance", "yes", "move converged jobs to nodes with few jobs (Algorithm 3)"},
	},
	New: newSpecon,
}

func newSpecon(s *Setup) sim.Scheduler {
	state := &speconState{
		interval:       s.round("every"),
		alpha:          s.Number("alpha"),
		migrationDelay: s.Duration("migrate"),
		defaultCurve:   sim.LossCurve(s.Number("curve")),
		speculates:     s.Bool("speculate"),
		rebalances:     s.Bool("rebalance"),
		jobs:           map[*sim.JobState]*speconJob{},
	}
	rounds := Rounds(state.interval)
	p := &Policy{
		Placement:  roundRobin(),
		Preemption: Preemption{Name: "migrate converged jobs", Run: state.run},
		Trigger:    Trigger{Name: rounds.Name, Due: OnChange.Due, Next: rounds.Next},
	}
	return p.parking(steadyOrder{})
}

// roundRobin places each job on the next node that fits it, falling back to [BestFit].
func roundRobin() Placement {
	next := 0
	find := func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU {
		numNodes := len(v.Cluster().Nodes)
		for i := range numNodes {
			n := (next + i) % numNodes
			if pool.OnNode(n) >= c.GPUs && c.accepts(v, n) {
				next = n + 1
				return pool.Pick(nil, n, c.GPUs)
			}
		}
		return BestFit.Find(v, pool, c)
	}
	return Placement{Name: "round-robin", Find: find}
}

// class is a job's convergence category. Each sample of the job's loss can change it:
//
//	             slow             slow              slow
//	progressing ------> watching ------> converged ------> asks to migrate
//	     ^                 |                 |
//	     +----- fast ------+----- fast ------+
//
// A sample is fast if the loss changed by more than alpha. It is slow if the loss changed by less
// than alpha and by less than in the previous interval. Other samples leave the class unchanged.
// Once a request to migrate has been considered, the job stays converged.
type class uint8

const (
	progressing class = iota
	watching
	converged
)

// weight returns a job's contribution to its node's load score, as given in the paper.
func (c class) weight() float64 {
	switch c {
	case progressing:
		return 2
	case watching:
		return 1.5
	default:
		return 1
	}
}

// speconJob is the state of a job whose loss has been sampled.
type speconJob struct {
	class       class
	samples     int
	loss        float64  // at the latest sample
	delta       float64  // absolute change in loss up to the latest sample
	migrated    bool     // its request to migrate has been considered, even if it stayed
	convergedAt sim.Time // when it last entered that class
	rebalanced  bool     // already moved by rebalance
}

// observe records a sample of the loss and makes the transitions shown at class. It reports whether
// the job asks to migrate.
func (j *speconJob) observe(now sim.Time, loss, alpha float64) bool {
	previousDelta := j.delta
	j.delta = math.Abs(loss - j.loss)
	j.loss = loss
	j.samples++
	if j.samples == 1 || j.migrated {
		return false
	}

	// It takes two samples to get a change, and three to compare two changes.
	notSlowing := j.samples > 2 && j.delta >= previousDelta
	switch {
	case j.delta > alpha:
		j.class = progressing
	case j.delta == alpha || notSlowing: // neither fast nor slow
	case j.class == converged:
		return true
	case j.class == watching:
		j.class = converged
		j.convergedAt = now
	default:
		j.class = watching
	}
	return false
}

// speconState implements SpeCon. Jobs on a node compete for its CPUs, and a job whose loss hardly
// changes any more gains the least from them. SpeCon moves such jobs away from those that are still
// learning, and uses them to even out the number of jobs per node. No other job ever moves.
type speconState struct {
	interval       sim.Time // between samples of the loss
	alpha          float64  // convergence threshold; see class
	migrationDelay sim.Time
	defaultCurve   sim.LossCurve
	speculates     bool
	rebalances     bool
	jobs           map[*sim.JobState]*speconJob
}

// run starts queued jobs. At sampling times, it also migrates converged jobs and rebalances.
func (s *speconState) run(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	starts := NoPreemption.Run(p, v, claims)
	if v.Now()%s.interval != 0 {
		return starts
	}

	forgetEnded(s.jobs)
	pass := s.newPass(v, claims, starts)
	for _, c := range claims {
		if c.Waiting() {
			continue
		}
		asksToMigrate := s.sample(v.Now(), c.JobState)
		if s.speculates && asksToMigrate && pass.contended(pass.nodeOf[c.JobState]) {
			pass.migrate(c)
		}
	}
	if s.rebalances {
		pass.rebalance()
	}
	return pass.decisions
}

// sample samples a running job's loss, and reports whether the job asks to migrate.
func (s *speconState) sample(now sim.Time, j *sim.JobState) bool {
	if s.jobs[j] == nil {
		s.jobs[j] = &speconJob{}
	}

	loss, reported := j.ReportedLoss()
	if !reported {
		curve := cmp.Or(j.Loss, s.defaultCurve)
		loss = curve.At(float64(j.Done()) / float64(j.Duration))
	}
	return s.jobs[j].observe(now, loss, s.alpha)
}

// classOf returns j's class. A job that has not been sampled is progressing.
func (s *speconState) classOf(j *sim.JobState) class {
	if state := s.jobs[j]; state != nil {
		return state.class
	}
	return progressing
}

// newPass returns a pass in which the given jobs have already started.
func (s *speconState) newPass(v *sim.View, claims []Claim, starts []sim.Decision) *speconPass {
	pass := &speconPass{
		speconState: s,
		view:        v,
		claims:      claims,
		pool:        v.Free(),
		nodeOf:      map[*sim.JobState]int{},
		decisions:   starts,
	}
	for _, d := range starts {
		pass.pool.For(d.Job.Job).Take(d.Alloc)
		pass.nodeOf[d.Job] = v.Cluster().NodeOf(d.Alloc[0])
	}
	for _, c := range claims {
		if !c.Waiting() {
			pass.nodeOf[c.JobState] = v.Cluster().NodeOf(c.Alloc[0])
		}
	}
	return pass
}

// speconPass is the state of a scheduling pass at a sampling time. pool and nodeOf reflect the
// decisions so far.
type speconPass struct {
	*speconState
	view      *sim.View
	claims    []Claim
	pool      *sim.Pool
	nodeOf    map[*sim.JobState]int // the node of each running job's first rank
	decisions []sim.Decision
}

// contended reports whether a node runs more than one unconverged job.
func (p *speconPass) contended(node int) bool {
	unconverged := 0
	for j, n := range p.nodeOf {
		if n == node && p.classOf(j) != converged {
			unconverged++
		}
	}
	return unconverged > 1
}

// jobsPerNode returns the number of jobs on each node.
func (p *speconPass) jobsPerNode() []int {
	counts := make([]int, len(p.view.Cluster().Nodes))
	for _, n := range p.nodeOf {
		counts[n]++
	}
	return counts
}

// fits reports whether all of c's ranks fit on the free GPUs of a node.
func (p *speconPass) fits(c Claim, node int) bool {
	return p.pool.For(c.Job).OnNode(node) >= c.GPUs
}

// migrate moves a converged job to the least loaded node, unless it is already there. Either way,
// the job does not ask again.
func (p *speconPass) migrate(c Claim) {
	p.jobs[c.JobState].migrated = true
	if to := p.leastLoadedNode(c); to != p.nodeOf[c.JobState] {
		p.move(c, to)
	}
}

// leastLoadedNode returns the feasible node for mover with the lowest load score, which is the total
// weight of its jobs. Ties favor the job's current node, then the node with the fewest jobs.
func (p *speconPass) leastLoadedNode(mover Claim) int {
	counts := p.jobsPerNode()
	loads := make([]float64, len(counts))
	for j, n := range p.nodeOf { // the weights are multiples of 0.5, so their order does not affect the sum
		loads[n] += p.classOf(j).weight()
	}

	current := p.nodeOf[mover.JobState]
	best := current
	for n := range loads {
		if !p.fits(mover, n) {
			continue
		}
		winsTie := loads[n] == loads[best] && best != current && counts[n] < counts[best]
		if loads[n] < loads[best] || winsTie {
			best = n
		}
	}
	return best
}

// move adds the decision that moves all of c's ranks to one node.
func (p *speconPass) move(c Claim, to int) {
	alloc := p.pool.For(c.Job).Pick(nil, to, c.GPUs)
	p.pool.Release(c.Alloc)
	p.nodeOf[c.JobState] = to
	p.decisions = append(p.decisions, sim.Decision{Job: c.JobState, Alloc: alloc, Delay: p.migrationDelay})
}

// rebalance fills idle nodes up to the mean job count. If there are none, it fills all nodes up to
// one below the mean. It takes converged jobs from nodes above the mean, and moves each at most once.
func (p *speconPass) rebalance() {
	counts := p.jobsPerNode()
	mean := max(1, len(p.nodeOf)/len(counts))
	onlyIdle := slices.Contains(counts, 0)
	target := mean - 1
	if onlyIdle {
		target = mean
	}

	movable := p.movable()
	for to := range counts {
		if onlyIdle && counts[to] > 0 {
			continue
		}
		for counts[to] < target {
			c, found := p.nextToRebalance(movable, to, counts, mean)
			if !found {
				break
			}
			from := p.nodeOf[c.JobState]
			counts[from]--
			counts[to]++
			p.jobs[c.JobState].rebalanced = true
			p.move(c, to)
		}
	}
}

// movable returns the converged jobs that rebalance has never moved. The job that converged most recently
// comes first, because it probably has the most work left.
func (p *speconPass) movable() []Claim {
	movable := filter(p.claims, func(c Claim) bool {
		return !c.Waiting() && p.classOf(c.JobState) == converged && !p.jobs[c.JobState].rebalanced
	})
	slices.SortStableFunc(movable, func(a, b Claim) int {
		return cmp.Compare(p.jobs[b.JobState].convergedAt, p.jobs[a.JobState].convergedAt)
	})
	return movable
}

// nextToRebalance returns the first of the movable jobs that can move to the given node from one with more
// than mean jobs.
func (p *speconPass) nextToRebalance(movable []Claim, to int, counts []int, mean int) (Claim, bool) {
	for _, c := range movable {
		from := p.view.Cluster().NodeOf(c.Alloc[0])
		if counts[from] <= mean || !p.fits(c, to) {
			continue
		}
		if movedInThisPass := p.nodeOf[c.JobState] != from; !movedInThisPass {
			return c, true
		}
	}
	return Claim{}, false
}
