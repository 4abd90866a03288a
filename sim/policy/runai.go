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
	Description: "per-user queues with weighted fair sharing; preempts jobs of users above their share",
	Source:      "Run:AI, Batch Scheduler for Kubernetes, 2018; shares as in its successor, the KAI Scheduler",
	Options: []Option{
		{"quota", "0", "GPUs guaranteed to each user"},
		{"weights", "", "over-quota weights, such as alice:3/bob:1; unlisted users have weight 1"},
	},
	New: func(s *Setup) sim.Scheduler {
		f := &fairShare{
			quota:   int(s.Number("quota")),
			weights: s.userWeights("weights"),
		}
		return &Policy{
			Order:      Order{Name: "priority, then fifo", Sort: highestPriorityFirst},
			Preemption: Preemption{Name: "users above fair share", Run: f.run},
		}
	},
}

// highestPriorityFirst sorts jobs by descending priority. The sort is stable, so jobs of equal
// priority stay in submission order.
func highestPriorityFirst(_ *sim.View, jobs []*sim.JobState) []Claim {
	slices.SortStableFunc(jobs, func(a, b *sim.JobState) int { return cmp.Compare(b.Priority, a.Priority) })
	return nil
}

// fairShare divides GPUs among users by quota and weight. Scheduling has two levels: the user who is
// furthest below their share goes next, and starts the first job in their own queue. A user may
// exceed their share while GPUs are free, but those jobs can be preempted.
type fairShare struct {
	quota   int
	weights map[string]float64
}

// run assigns free GPUs to the users furthest below their fair shares, then reclaims GPUs from
// users above their shares.
func (f *fairShare) run(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	pass := &fairSharePass{
		policy: p,
		view:   v,
		pool:   v.Free(),
		users:  f.groupByUser(claims),
	}
	f.computeShares(pass.users, v.GPUs())

	for {
		if started := pass.startOne(); !started {
			break
		}
	}

	starved := filter(pass.users, (*user).starved)
	slices.SortStableFunc(starved, bySaturation)
	for _, u := range starved {
		for u.nextFitsShare() {
			if started := pass.startByPreempting(u); !started {
				break
			}
		}
	}
	return pass.decisions
}

// groupByUser returns the users who have claims, sorted by name.
func (f *fairShare) groupByUser(claims []Claim) []*user {
	var users []*user
	byName := map[string]*user{}
	for _, c := range claims {
		u := byName[c.User]
		if u == nil {
			u = &user{name: c.User, weight: cmp.Or(f.weights[c.User], 1)}
			byName[c.User] = u
			users = append(users, u)
		}

		u.demand += c.GPUs
		if c.Waiting() {
			u.waiting = append(u.waiting, c)
		} else {
			u.running = append(u.running, c)
			u.allocated += len(c.Alloc)
		}
	}

	slices.SortFunc(users, func(a, b *user) int { return strings.Compare(a.name, b.name) })
	return users
}

// computeShares sets each user's fair share: the quota plus a weighted share of the remaining GPUs,
// capped at the user's demand.
func (f *fairShare) computeShares(users []*user, gpus int) {
	left := gpus
	for _, u := range users {
		u.share = min(f.quota, u.demand, left)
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

// user holds one user's GPU counts and claims during a scheduling pass.
type user struct {
	name      string
	weight    float64
	demand    int // GPUs of all the user's jobs
	share     int // GPUs to which the user is entitled
	allocated int // GPUs that the user holds, given the decisions so far
	// waiting and running are in priority order. Jobs that start in this pass are in neither, so
	// the same pass cannot preempt them.
	waiting, running []Claim
}

// bySaturation compares users by allocated/share. It cross-multiplies because a share can be zero.
func bySaturation(a, b *user) int {
	return cmp.Compare(a.allocated*b.share, b.allocated*a.share)
}

// starved reports whether u has queued jobs and is below their share.
func (u *user) starved() bool {
	return len(u.waiting) > 0 && u.allocated < u.share
}

// nextFitsShare reports whether u has a next job and can start it without exceeding their share.
func (u *user) nextFitsShare() bool {
	return len(u.waiting) > 0 && u.allocated+u.waiting[0].GPUs <= u.share
}

// startNext dequeues u's first waiting job and adds its GPUs to u's allocation.
func (u *user) startNext() {
	u.allocated += u.waiting[0].GPUs
	u.waiting = u.waiting[1:]
}

// dropStopped removes the running jobs that stops preempts, and their GPUs, from u.
func (u *user) dropStopped(stops []sim.Decision) {
	var running []Claim
	for _, c := range u.running {
		if hasDecision(stops, c.JobState) {
			u.allocated -= len(c.Alloc)
		} else {
			running = append(running, c)
		}
	}
	u.running = running
}

// fairSharePass is the state of one scheduling pass.
type fairSharePass struct {
	policy    *Policy
	view      *sim.View
	pool      *sim.Pool
	users     []*user
	decisions []sim.Decision
}

// startOne starts the next job of the least saturated user whose next job fits on the free GPUs. It
// reports whether there was such a user.
func (f *fairSharePass) startOne() bool {
	slices.SortStableFunc(f.users, bySaturation)
	for _, u := range f.users {
		if len(u.waiting) == 0 {
			continue
		}
		start, result := f.policy.place(f.view, f.pool, u.waiting[0])
		if result == placeOK {
			f.decisions = append(f.decisions, start)
			u.startNext()
			return true
		}
	}
	return false
}

// startByPreempting stops jobs of users above their share until u's next job fits, and starts it. It
// begins with the most saturated user's lowest-priority job, and takes no user below their share.
// If the job cannot fit, it changes nothing and returns false.
func (f *fairSharePass) startByPreempting(u *user) bool {
	overShare := filter(f.users, func(other *user) bool { return other.allocated > other.share })
	slices.SortStableFunc(overShare, func(a, b *user) int { return bySaturation(b, a) })

	trial := f.pool.Clone()
	var stops []sim.Decision
	for _, owner := range overShare {
		surplus := owner.allocated - owner.share
		for _, victim := range slices.Backward(owner.running) {
			if len(victim.Alloc) > surplus {
				continue
			}
			surplus -= len(victim.Alloc)
			trial.Release(victim.Alloc)
			stops = append(stops, victim.withoutGPUs())

			start, result := f.policy.place(f.view, trial, u.waiting[0])
			if result == placeOK {
				f.commit(trial, stops, start)
				u.startNext()
				return true
			}
		}
	}
	return false
}

// commit adopts a trial in which the stops made room for start.
func (f *fairSharePass) commit(trial *sim.Pool, stops []sim.Decision, start sim.Decision) {
	f.pool = trial
	for _, u := range f.users {
		u.dropStopped(stops)
	}
	f.decisions = append(f.decisions, stops...)
	f.decisions = append(f.decisions, start)
}
