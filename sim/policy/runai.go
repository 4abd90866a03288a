package policy

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

var runai = Definition{
	Name:        "runai",
	Description: "per-user queues with weighted fair sharing; preempts jobs of users above their share or quota",
	Source:      "Run:AI, Batch Scheduler for Kubernetes, 2018; shares and preemption as in its successor, the KAI Scheduler",
	Options: []Option{
		{"quota", "0", "GPUs guaranteed to each user"},
		{"weights", "", "over-quota weights, such as alice:3/bob:1; unlisted users have weight 1"},
		{"reclaim-share", "yes", "a job within its user's fair share preempts users above theirs"},
		{"reclaim-quota", "yes", "a job within its user's quota preempts users above theirs"},
	},
	New: func(s *Setup) sim.Scheduler {
		f := &fairShare{
			quota:         int(s.Number("quota")),
			weights:       s.userWeights("weights"),
			reclaimsShare: s.Bool("reclaim-share"),
			reclaimsQuota: s.Bool("reclaim-quota"),
		}
		p := &Policy{
			Order:      sortedFunc("priority, then fifo", highestPriorityFirst),
			Preemption: Preemption{Name: "users above fair share", Run: f.run},
		}
		byUser := func(j *sim.JobState) jobGroup { return jobGroup{user: j.User} }
		return p.parking(steadyOrder{compare: highestPriorityFirst, group: byUser})
	},
}

// highestPriorityFirst compares jobs by descending priority.
func highestPriorityFirst(a, b *sim.JobState) int { return cmp.Compare(b.Priority, a.Priority) }

// fairShare divides GPUs among users by quota and weight. Scheduling has two levels: the user who is
// furthest below their share goes next, and starts the first job in their own queue that fits. A user
// may exceed their quota and share while GPUs are free, but can then be preempted.
type fairShare struct {
	quota   int
	weights map[string]float64

	// The KAI Scheduler's two reclaim strategies.
	reclaimsShare, reclaimsQuota bool
}

// run assigns the free GPUs, and then reclaims GPUs for the users who are entitled to more.
func (f *fairShare) run(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	pass := &fairSharePass{
		policy: p,
		view:   v,
		pool:   v.Free(),
		users:  f.groupByUser(claims, p.backlog.classes),
	}
	f.computeShares(pass.users, v.GPUs())

	// The quota comes last, because the loss of a gang can take a user from above the share to below the quota.
	pass.startAll(pass.mayFit, pass.startOnFreeGPUs)
	if f.reclaimsShare {
		pass.reclaim(func(u *user) int { return u.share })
	}
	if f.reclaimsQuota {
		pass.reclaim(func(*user) int { return f.quota })
	}
	pass.startAll(pass.mayFit, pass.startOnFreeGPUs) // on what is left of preempted gangs

	return pass.decisions()
}

// groupByUser returns the users who have claims or parked jobs, sorted by name.
func (f *fairShare) groupByUser(claims []Claim, parked []*jobClass) []*user {
	var users []*user
	byName := map[string]*user{}
	named := func(name string) *user {
		u := byName[name]
		if u == nil {
			u = &user{name: name, weight: cmp.Or(f.weights[name], 1)}
			byName[name] = u
			users = append(users, u)
		}
		return u
	}

	jobs := make([]userJob, len(claims))
	for i, c := range claims {
		u := named(c.User)
		jobs[i] = u.newJob(c)
		u.jobs = append(u.jobs, &jobs[i])
		u.demand += c.GPUs
		u.allocated += len(c.Alloc)
	}
	for _, class := range parked {
		u := named(class.user)
		u.parked = append(u.parked, class)
		u.demand += class.gpus * class.jobs.Len()
	}

	slices.SortFunc(users, func(a, b *user) int { return strings.Compare(a.name, b.name) })
	return users
}

// computeShares sets each user's fair share: the quota plus a weighted share of the remaining GPUs,
// capped at the user's demand. If the quotas exceed the cluster, so do the shares.
func (f *fairShare) computeShares(users []*user, gpus int) {
	left := gpus
	for _, u := range users {
		u.share = min(f.quota, u.demand)
		left -= u.share
	}

	// Water-filling: what one round leaves over, because of rounding or because a user's demand is
	// met, the next round divides among the users who want more.
	for left > 0 {
		unsatisfied := filter(users, func(u *user) bool { return u.share < u.demand })
		if len(unsatisfied) == 0 {
			return
		}
		given := shareByWeight(unsatisfied, left)
		if given == 0 { // all portions were rounded down to zero
			given = shareOneEach(unsatisfied, left)
		}
		left -= given
	}
}

// shareByWeight raises each user's share by their weighted portion of gpus, rounded down and capped
// at their demand. It returns the number of GPUs given.
func shareByWeight(users []*user, gpus int) int {
	totalWeight := 0.0
	for _, u := range users {
		totalWeight += u.weight
	}

	given := 0
	for _, u := range users {
		portion := int(math.Floor(float64(gpus) * u.weight / totalWeight))
		portion = min(portion, u.demand-u.share)
		u.share += portion
		given += portion
	}
	return given
}

// shareOneEach raises the shares of at most gpus users by one, largest weight first. It reorders
// users and returns the number of GPUs given.
func shareOneEach(users []*user, gpus int) int {
	slices.SortStableFunc(users, func(a, b *user) int { return cmp.Compare(b.weight, a.weight) })
	given := min(gpus, len(users))
	for _, u := range users[:given] {
		u.share++
	}
	return given
}

// user holds one user's GPU counts and jobs during a scheduling pass.
type user struct {
	name      string
	weight    float64
	demand    int        // GPUs of all the user's jobs
	share     int        // GPUs to which the user is entitled
	allocated int        // GPUs in the plans of the user's jobs
	jobs      []*userJob // in priority order; includes a parked job once the pass has started it
	parked    []*jobClass
}

// newJob returns a job of u whose plan is to change nothing.
func (u *user) newJob(c Claim) userJob {
	return userJob{Claim: c, owner: u, plan: sim.Decision{Job: c.JobState, Alloc: c.Alloc}}
}

// bySaturation compares users by allocated/share. A user without a share is the most saturated.
func bySaturation(a, b *user) int { return cmp.Compare(a.saturation(), b.saturation()) }

func (u *user) saturation() float64 {
	if u.share == 0 {
		return math.Inf(1)
	}
	return float64(u.allocated) / float64(u.share)
}

// A userJob is a claim and what the pass has planned for it so far. A pass can take back its own starts.
type userJob struct {
	Claim
	owner *user
	plan  sim.Decision
}

func (j *userJob) runs() bool { return len(j.plan.Alloc) > 0 }

func (j *userJob) setPlan(d sim.Decision) {
	j.owner.allocated += len(d.Alloc) - len(j.plan.Alloc)
	j.plan = d
}

// fairSharePass is the state of one scheduling pass.
type fairSharePass struct {
	policy *Policy
	view   *sim.View
	pool   *sim.Pool
	users  []*user
}

// decisions returns the plans that change a job's GPUs.
func (f *fairSharePass) decisions() []sim.Decision {
	var decisions []sim.Decision
	for _, u := range f.users {
		for _, j := range u.jobs {
			if !slices.Equal(j.plan.Alloc, j.Alloc) {
				decisions = append(decisions, j.plan)
			}
		}
	}
	return decisions
}

// startAll calls startOne until no job starts.
func (f *fairSharePass) startAll(eligible func(*user, Claim) bool, start func(*userJob) bool) {
	for f.startOne(eligible, start) {
	}
}

// startOne calls start on the eligible queued jobs, those of the least saturated user first,
// until it reports success. It reports whether that happened.
func (f *fairSharePass) startOne(eligible func(*user, Claim) bool, start func(*userJob) bool) bool {
	slices.SortStableFunc(f.users, bySaturation)
	for _, u := range f.users {
		if f.startOneOf(u, eligible, start) {
			return true
		}
	}
	return false
}

// startOneOf is like startOne for the jobs of one user.
func (f *fairSharePass) startOneOf(u *user, eligible func(*user, Claim) bool, start func(*userJob) bool) bool {
	parked := &f.policy.backlog
	wanted := func(c Claim) bool { return eligible(u, c) }
	try := func(j *userJob) bool { return !j.runs() && wanted(j.Claim) && start(j) }

	next := 0 // index of the first job in u.jobs that has not been tried
	for c := range parked.merge(u.parked, nil, wanted) {
		for ; next < len(u.jobs) && parked.precedes(u.jobs[next].JobState, c.JobState); next++ {
			if try(u.jobs[next]) {
				return true
			}
		}
		if startedBefore := next < len(u.jobs) && u.jobs[next].JobState == c.JobState; startedBefore {
			continue
		}

		j := u.newJob(c)
		if try(&j) {
			u.jobs = slices.Insert(u.jobs, next, &j)
			return true
		}
	}
	return slices.ContainsFunc(u.jobs[next:], try)
}

// mayFit reports whether c can use enough of the free GPUs.
func (f *fairSharePass) mayFit(_ *user, c Claim) bool { return hasUsable(f.pool.For(c.Job), c.GPUs) }

// startOnFreeGPUs starts j if it fits, and reports whether it did.
func (f *fairSharePass) startOnFreeGPUs(j *userJob) bool {
	d, result := f.policy.place(f.view, f.pool, j.Claim)
	if result == placeOK {
		j.setPlan(d)
	}
	return result == placeOK
}

// reclaim starts the jobs that keep their users within a limit, by preempting users who are above it. It
// ends because no user rises above the limit meanwhile.
func (f *fairSharePass) reclaim(limit func(*user) int) {
	withinLimit := func(u *user, c Claim) bool { return u.allocated+c.GPUs <= limit(u) }
	f.startAll(withinLimit, func(j *userJob) bool {
		switch d, result := f.policy.place(f.view, f.pool, j.Claim); result {
		case placeOK:
			j.setPlan(d)
			return true
		case placeDeferred: // the job waits by choice, so it preempts no other
			return false
		default:
			return f.startByPreempting(j, f.candidates(j, limit))
		}
	})
}

// candidates returns the jobs that may be preempted for j, in order: those that have not begun to run, and
// then the lowest-priority jobs of the most saturated users.
func (f *fairSharePass) candidates(j *userJob, limit func(*user) int) []*userJob {
	isInTheWay := f.obstructs(j)

	var all []*userJob
	for _, u := range slices.Backward(f.users) { // startOne has sorted them by saturation
		all = append(all, u.jobsAbove(limit(u), isInTheWay)...)
	}
	slices.SortStableFunc(all, notBegunFirst)
	return all
}

// jobsAbove returns the eligible jobs that u must lose to get within limit, in the order of their
// preemption. The last may take u below the limit. Otherwise a gang could hold any number of GPUs
// for good.
func (u *user) jobsAbove(limit int, eligible func(*userJob) bool) []*userJob {
	excess := u.allocated - limit
	if excess <= 0 {
		return nil
	}

	jobs := filter(u.jobs, eligible)
	slices.Reverse(jobs) // lowest priority first
	slices.SortStableFunc(jobs, notBegunFirst)

	for i, j := range jobs {
		excess -= len(j.plan.Alloc)
		if excess <= 0 {
			return jobs[:i+1]
		}
	}
	return jobs
}

// notBegunFirst sorts the jobs that only this pass has started before those that really run. Taking
// back a start loses no work.
func notBegunFirst(a, b *userJob) int { return trueFirst(a.Waiting(), b.Waiting()) }

// obstructs returns a function that reports whether a job runs on a node that j could use.
func (f *fairSharePass) obstructs(j *userJob) func(*userJob) bool {
	if !f.pool.Constrains(j.Job) {
		return (*userJob).runs
	}

	// Find the nodes that j could use if the cluster were idle.
	idle := f.pool.Clone()
	for _, u := range f.users {
		for _, other := range u.jobs {
			idle.Release(other.plan.Alloc)
		}
	}
	idle.For(j.Job) // OnNode now counts only GPUs that j can use

	usable := func(g sim.GPU) bool { return idle.OnNode(f.view.Cluster().NodeOf(g)) > 0 }
	return func(other *userJob) bool { return slices.ContainsFunc(other.plan.Alloc, usable) }
}

// startByPreempting starts j in place of as few of the first candidates as it needs. If they do not make
// enough room, it changes nothing and returns false.
func (f *fairSharePass) startByPreempting(j *userJob, candidates []*userJob) bool {
	trial := f.pool.Clone()
	fits := func() bool {
		_, result := f.policy.place(f.view, trial.Clone(), j.Claim)
		return result == placeOK
	}

	last := slices.IndexFunc(candidates, func(victim *userJob) bool {
		trial.Release(victim.plan.Alloc)
		return fits()
	})
	if last < 0 {
		return false
	}

	// A large job may have made smaller ones before it unnecessary.
	victims := []*userJob{candidates[last]}
	for _, victim := range slices.Backward(candidates[:last]) {
		trial.For(victim.Job).Take(victim.plan.Alloc)
		if !fits() {
			trial.Release(victim.plan.Alloc)
			victims = append(victims, victim)
		}
	}

	d, result := f.policy.place(f.view, trial, j.Claim)
	if result != placeOK { // an extender may change its mind
		return false
	}
	for _, victim := range victims {
		victim.setPlan(victim.withoutGPUs())
	}
	j.setPlan(d)
	f.pool = trial
	return true
}
