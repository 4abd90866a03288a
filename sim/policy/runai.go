package policy

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

var runai = Definition{Name: "runai", Description: "each user's jobs in line, the user with the fewest GPUs next; who has more than a fair share gives back",
	Source:  "Run:AI, Batch Scheduler for Kubernetes, 2018; shares as in its successor, the KAI Scheduler",
	Options: []Option{{"quota", "0", "GPUs that each user is entitled to before the rest is shared"}, {"weights", "", "shares of the rest, as in alice:3/bob:1; else 1"}},
	New: func(s *Setup) sim.Scheduler {
		f := &fairShare{quota: int(s.Number("quota")), weights: map[string]float64{}}
		for word := range strings.SplitSeq(s.Text("weights"), "/") {
			if word == "" {
				continue
			}
			user, text, _ := strings.Cut(word, ":")
			w, err := strconv.ParseFloat(text, 64)
			if err != nil || !(w > 0) {
				s.invalid("weights", "users and numbers, as in alice:3/bob:1")
			}
			f.weights[user] = w
		}
		return &Policy{Order: Order{"priority, then submitted", f.order}, Preemption: Preemption{"who has more than a fair share", f.run}}
	}}

// fairShare shares GPUs among users.
type fairShare struct {
	quota   int
	weights map[string]float64
}

// user is who submits jobs, with claims in order.
type user struct {
	name                     string
	weight                   float64
	demand, share, allocated int
	waiting, running         []Claim
}

func (*fairShare) order(_ *sim.View, jobs []*sim.JobState) []Claim {
	slices.SortStableFunc(jobs, func(a, b *sim.JobState) int { return cmp.Compare(b.Priority, a.Priority) })
	return nil
}

// run gives GPUs to users in turn, and then takes some from those who have more than they deserve.
func (f *fairShare) run(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	users := f.users(claims)
	f.computeShares(users, v.Cluster().GPUs())
	pool := v.Free()
	for progress := true; progress; {
		progress = false
		slices.SortStableFunc(users, func(a, b *user) int { return cmp.Compare(a.allocated*b.share, b.allocated*a.share) })
		for _, u := range users {
			if len(u.waiting) == 0 {
				continue
			}
			if d, result := p.place(v, pool, u.waiting[0]); result == placeOK {
				decisions = append(decisions, d)
				u.startNext()
				progress = true
				break // whoever has least of a fair share now is next
			}
		}
	}
	for _, u := range starved(users) {
		for len(u.waiting) > 0 && u.allocated+u.waiting[0].GPUs <= u.share {
			taken := f.preempt(p, v, pool, users, u)
			if taken == nil {
				break
			}
			decisions = append(decisions, taken...)
			u.startNext()
		}
	}
	return decisions
}

// startNext moves u's first waiting job to the running ones.
func (u *user) startNext() {
	u.allocated += u.waiting[0].GPUs
	u.waiting = u.waiting[1:]
}

// users deals claims out to those who submitted them, in the order of their names.
func (f *fairShare) users(claims []Claim) (users []*user) {
	known := map[string]*user{}
	for _, c := range claims {
		u := known[c.User]
		if u == nil {
			u = &user{name: c.User, weight: cmp.Or(f.weights[c.User], 1)}
			known[c.User] = u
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

// computeShares finds what users deserve: their quota, and of the rest a share by weight, in whole GPUs, as long as they want it.
func (f *fairShare) computeShares(users []*user, gpus int) {
	for _, u := range users {
		u.share = min(f.quota, u.demand, gpus)
		gpus -= u.share
	}
	for gpus > 0 {
		weights, given := 0.0, 0
		for _, u := range users {
			if u.share < u.demand {
				weights += u.weight
			}
		}
		if weights == 0 {
			return
		}
		for _, u := range users {
			if u.share < u.demand {
				n := min(int(math.Floor(float64(gpus)*u.weight/weights)), u.demand-u.share)
				u.share += n
				given += n
			}
		}
		if gpus -= given; given == 0 { // less than one each: by weight
			rest := slices.DeleteFunc(slices.Clone(users), func(u *user) bool { return u.share >= u.demand })
			slices.SortStableFunc(rest, func(a, b *user) int { return cmp.Compare(b.weight, a.weight) })
			for _, u := range rest[:min(gpus, len(rest))] {
				u.share++
				gpus--
			}
		}
	}
}

// starved are users with fewer GPUs than they deserve, the poorest first.
func starved(users []*user) []*user {
	under := slices.DeleteFunc(slices.Clone(users), func(u *user) bool { return u.allocated >= u.share || len(u.waiting) == 0 })
	slices.SortStableFunc(under, func(a, b *user) int { return cmp.Compare(a.allocated*b.share, b.allocated*a.share) })
	return under
}

// preempt tries to stop jobs of users who have more than they deserve, the newest first, until u's next job fits. If it never does, nobody is
// stopped.
func (*fairShare) preempt(p *Policy, v *sim.View, pool *sim.Pool, users []*user, u *user) (decisions []sim.Decision) {
	trial := pool.Clone()
	over := slices.DeleteFunc(slices.Clone(users), func(x *user) bool { return x.allocated <= x.share })
	slices.SortStableFunc(over, func(a, b *user) int { return cmp.Compare(b.allocated*a.share, a.allocated*b.share) })
	for _, x := range over {
		left := x.allocated
		for i := len(x.running) - 1; i >= 0; i-- {
			c := x.running[i]
			if left-len(c.Alloc) < x.share {
				continue
			}
			left -= len(c.Alloc)
			trial.Release(c.Alloc)
			decisions = append(decisions, sim.Decision{Job: c.JobState})
			if d, result := p.place(v, trial, u.waiting[0]); result == placeOK {
				for _, x := range over {
					x.running = slices.DeleteFunc(x.running, func(c Claim) bool {
						stops := slices.ContainsFunc(decisions, func(d sim.Decision) bool { return d.Job == c.JobState })
						if stops {
							x.allocated -= len(c.Alloc)
						}
						return stops
					})
				}
				*pool = *trial
				return append(decisions, d)
			}
		}
	}
	return nil
}
