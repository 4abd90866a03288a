package policy

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

var runai = Row{Name: "runai", About: "each user's jobs in line, the user with the fewest GPUs next; who has more than a fair share gives back",
	Source:  "Run:AI, Batch Scheduler for Kubernetes, 2018; shares as in its successor, the KAI Scheduler",
	Options: []Option{{"quota", "0", "GPUs that each user is entitled to before the rest is shared"}, {"weights", "", "shares of the rest, as in alice:3/bob:1; else 1"}},
	Make: func(s *Setup) sim.Scheduler {
		f := &fair{quota: int(s.Number("quota")), weights: map[string]float64{}}
		for word := range strings.SplitSeq(s.Text("weights"), "/") {
			if word == "" {
				continue
			}
			user, text, _ := strings.Cut(word, ":")
			w, err := strconv.ParseFloat(text, 64)
			if err != nil || !(w > 0) {
				s.wrong("weights", "users and numbers, as in alice:3/bob:1")
			}
			f.weights[user] = w
		}
		return &Policy{Order: Order{"priority, then submitted", f.order}, Preemption: Preemption{"who has more than a fair share", f.run}}
	}}

// fair shares GPUs among users.
type fair struct {
	quota   int
	weights map[string]float64
}

// user is who submits jobs, with claims in order.
type user struct {
	name                       string
	weight                     float64
	wants, deserves, allocated int
	waiting, running           []Claim
}

func (*fair) order(_ *sim.View, jobs []*sim.Active) []Claim {
	slices.SortStableFunc(jobs, func(a, b *sim.Active) int { return cmp.Compare(b.Priority, a.Priority) })
	return nil
}

// run gives GPUs to users in turn, and then takes some from those who have more than they deserve.
func (f *fair) run(p *Policy, v *sim.View, claims []Claim) (decisions []sim.Decision) {
	users := f.users(claims)
	f.share(users, v.Cluster().GPUs())
	room := v.Room()
	for progress := true; progress; {
		progress = false
		slices.SortStableFunc(users, func(a, b *user) int { return cmp.Compare(a.allocated*b.deserves, b.allocated*a.deserves) })
		for _, u := range users {
			if len(u.waiting) == 0 {
				continue
			}
			if d, is := p.place(v, room, u.waiting[0]); is == starts {
				decisions = append(decisions, d)
				u.starts()
				progress = true
				break // whoever has least of a fair share now is next
			}
		}
	}
	for _, u := range starved(users) {
		for len(u.waiting) > 0 && u.allocated+u.waiting[0].GPUs <= u.deserves {
			taken := f.preempt(p, v, room, users, u)
			if taken == nil {
				break
			}
			decisions = append(decisions, taken...)
			u.starts()
		}
	}
	return decisions
}

// starts moves u's first waiting job to the running ones.
func (u *user) starts() {
	u.allocated += u.waiting[0].GPUs
	u.waiting = u.waiting[1:]
}

// users deals claims out to those who submitted them, in the order of their names.
func (f *fair) users(claims []Claim) (users []*user) {
	known := map[string]*user{}
	for _, c := range claims {
		u := known[c.User]
		if u == nil {
			u = &user{name: c.User, weight: cmp.Or(f.weights[c.User], 1)}
			known[c.User] = u
			users = append(users, u)
		}
		u.wants += c.GPUs
		if c.Waits() {
			u.waiting = append(u.waiting, c)
		} else {
			u.running = append(u.running, c)
			u.allocated += len(c.On)
		}
	}
	slices.SortFunc(users, func(a, b *user) int { return strings.Compare(a.name, b.name) })
	return users
}

// share finds what users deserve: their quota, and of the rest a share by weight, in whole GPUs, as long as they want it.
func (f *fair) share(users []*user, gpus int) {
	for _, u := range users {
		u.deserves = min(f.quota, u.wants, gpus)
		gpus -= u.deserves
	}
	for gpus > 0 {
		weights, given := 0.0, 0
		for _, u := range users {
			if u.deserves < u.wants {
				weights += u.weight
			}
		}
		if weights == 0 {
			return
		}
		for _, u := range users {
			if u.deserves < u.wants {
				n := min(int(math.Floor(float64(gpus)*u.weight/weights)), u.wants-u.deserves)
				u.deserves += n
				given += n
			}
		}
		if gpus -= given; given == 0 { // less than one each: by weight
			rest := slices.DeleteFunc(slices.Clone(users), func(u *user) bool { return u.deserves >= u.wants })
			slices.SortStableFunc(rest, func(a, b *user) int { return cmp.Compare(b.weight, a.weight) })
			for _, u := range rest[:min(gpus, len(rest))] {
				u.deserves++
				gpus--
			}
		}
	}
}

// starved are users with fewer GPUs than they deserve, the poorest first.
func starved(users []*user) []*user {
	poor := slices.DeleteFunc(slices.Clone(users), func(u *user) bool { return u.allocated >= u.deserves || len(u.waiting) == 0 })
	slices.SortStableFunc(poor, func(a, b *user) int { return cmp.Compare(a.allocated*b.deserves, b.allocated*a.deserves) })
	return poor
}

// preempt tries to stop jobs of users who have more than they deserve, the newest first, until u's next job fits. If it never does, nobody is
// stopped.
func (*fair) preempt(p *Policy, v *sim.View, room *sim.Room, users []*user, u *user) (decisions []sim.Decision) {
	trial := room.Clone()
	rich := slices.DeleteFunc(slices.Clone(users), func(x *user) bool { return x.allocated <= x.deserves })
	slices.SortStableFunc(rich, func(a, b *user) int { return cmp.Compare(b.allocated*a.deserves, a.allocated*b.deserves) })
	for _, x := range rich {
		left := x.allocated
		for i := len(x.running) - 1; i >= 0; i-- {
			c := x.running[i]
			if left-len(c.On) < x.deserves {
				continue
			}
			left -= len(c.On)
			trial.Give(c.On)
			decisions = append(decisions, sim.Decision{Job: c.Active})
			if d, is := p.place(v, trial, u.waiting[0]); is == starts {
				for _, x := range rich {
					x.running = slices.DeleteFunc(x.running, func(c Claim) bool {
						stops := slices.ContainsFunc(decisions, func(d sim.Decision) bool { return d.Job == c.Active })
						if stops {
							x.allocated -= len(c.On)
						}
						return stops
					})
				}
				*room = *trial
				return append(decisions, d)
			}
		}
	}
	return nil
}
