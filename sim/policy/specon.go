package policy

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var specon = Row{Name: "specon", About: "jobs whose loss hardly falls any more move once to where few still learn fast, and idle nodes are filled",
	Source: "Y. Mao and others, Speculative Container Scheduling for Deep Learning Applications in a Kubernetes Cluster, 2020",
	Options: []Option{{"every", "30s", "how often the loss of each job is looked at"}, {"alpha", "0.01", "growth of the loss, of its whole fall, below which a job has converged"},
		{"migrate", "5s", "how long a job is away that moves"}, {"curve", "5.25", "how fast the loss falls: after a part p of the work, exp(-curve·p) of it is left"}},
	Make: func(s *Setup) sim.Scheduler {
		w := &watching{every: s.Span("every"), alpha: s.Number("alpha"), migrate: s.Span("migrate"), curve: s.Number("curve"), of: map[*sim.Active]*watched{}}
		rounds := Rounds(w.every)
		return &Policy{Placement: inTurn(), Preemption: Preemption{"converged jobs move", w.run}, Wake: Wake{rounds.Name, OnChange.Now, rounds.Next}}
	}}

// inTurn deals jobs out to the nodes, one after the other.
func inTurn() Placement {
	next := 0
	return Placement{Name: "in turn", Find: func(v *sim.View, room *sim.Room, c Claim) []sim.GPU {
		nodes := len(v.Cluster().Nodes)
		for i := range nodes {
			if n := (next + i) % nodes; room.On(n) >= c.GPUs && c.takes(v, n) {
				next = n + 1
				return room.Pick(nil, n, c.GPUs)
			}
		}
		return BestFit.Find(v, room, c)
	}}
}

// class says how far a job has come.
type class uint8

const (
	progressing class = iota // its loss falls
	doubtful                 // it has fallen little once
	converged
)

// weight is what a job of a class counts where others look for a place.
func (c class) weight() float64 { return [...]float64{2, 1.5, 1}[c] }

// watched is what is known of a job.
type watched struct {
	class      class
	loss, fell float64
	looked     int
	migrated   bool // once, because it had converged
	rebalanced bool // once, to fill a node
	moved      sim.Time
}

type watching struct {
	every, migrate sim.Time
	alpha, curve   float64
	of             map[*sim.Active]*watched
}

// run starts waiting jobs, and at each look moves those that have converged.
func (w *watching) run(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	decisions := Nobody.Run(p, v, claims)
	if v.Now()%w.every != 0 || len(decisions) > 0 {
		return decisions
	}
	maps.DeleteFunc(w.of, func(a *sim.Active, _ *watched) bool { return a.Ended })
	room := v.Room()
	where := map[*sim.Active]int{}
	for _, c := range claims {
		if !c.Waits() {
			where[c.Active] = v.Cluster().NodeOf(c.On[0])
		}
	}
	for _, c := range claims {
		if c.Waits() || !w.look(c.Active, w.crowded(claims, where, where[c.Active])) {
			continue
		}
		w.of[c.Active].migrated, w.of[c.Active].moved = true, v.Now()
		if to := w.best(v, room, claims, where, c); to != where[c.Active] {
			decisions = append(decisions, w.move(room, c, to, where))
		}
	}
	return append(decisions, w.rebalance(v, room, claims, where)...)
}

// look notes how much a job's loss has fallen since the last look. True: it has converged for good, and may move.
func (w *watching) look(a *sim.Active, crowded bool) bool {
	j := w.of[a]
	if j == nil {
		j = &watched{}
		w.of[a] = j
	}
	loss := math.Exp(-w.curve * float64(a.Done()) / float64(a.Work))
	fell, before := math.Abs(loss-j.loss), j.fell
	j.loss, j.fell = loss, fell
	if j.looked++; j.looked == 1 || j.migrated {
		return false
	}
	switch {
	case fell > w.alpha:
		j.class = progressing
	case fell == w.alpha || j.looked > 2 && fell >= before:
	case j.class < converged:
		j.class++
	default:
		return crowded
	}
	return false
}

// crowded says that on a node more than one job still learns.
func (w *watching) crowded(claims []Claim, where map[*sim.Active]int, n int) bool {
	learning := 0
	for _, c := range claims {
		if at, ok := where[c.Active]; ok && at == n && (w.of[c.Active] == nil || w.of[c.Active].class < converged) {
			learning++
		}
	}
	return learning > 1
}

// best is the node with the least weight; the job's own if that is among them, else the one with the fewest jobs.
func (w *watching) best(v *sim.View, room *sim.Room, claims []Claim, where map[*sim.Active]int, mover Claim) int {
	weights, jobs := make([]float64, len(v.Cluster().Nodes)), make([]int, len(v.Cluster().Nodes))
	for _, c := range claims {
		if n, ok := where[c.Active]; ok {
			jobs[n]++
			weights[n] += class.weight(w.classOf(c.Active))
		}
	}
	own := where[mover.Active]
	best := own
	for n := range weights {
		if room.On(n) >= mover.GPUs && (weights[n] < weights[best] || best != own && weights[n] == weights[best] && jobs[n] < jobs[best]) {
			best = n
		}
	}
	return best
}

func (w *watching) classOf(a *sim.Active) class {
	if j := w.of[a]; j != nil {
		return j.class
	}
	return progressing
}

func (w *watching) move(room *sim.Room, c Claim, to int, where map[*sim.Active]int) sim.Decision {
	on := room.Pick(nil, to, c.GPUs)
	room.Give(c.On)
	where[c.Active] = to
	return sim.Decision{Job: c.Active, On: on, Launch: w.migrate}
}

// rebalance moves the jobs that have moved last to nodes that have fewer than an even share, if some are idle or far below it. Each job does
// so once.
func (w *watching) rebalance(v *sim.View, room *sim.Room, claims []Claim, where map[*sim.Active]int) (decisions []sim.Decision) {
	jobs := make([]int, len(v.Cluster().Nodes))
	for _, n := range where {
		jobs[n]++
	}
	even := len(where) / len(jobs)
	low := even - 1
	if slices.Contains(jobs, 0) {
		low = 1
	}
	for n := range jobs {
		for jobs[n] < low {
			i := slices.IndexFunc(w.latest(claims), func(c Claim) bool {
				return jobs[where[c.Active]] > max(even, 1) && where[c.Active] != n && room.On(n) >= c.GPUs
			})
			if i < 0 {
				break
			}
			c := w.latest(claims)[i]
			w.of[c.Active].rebalanced = true
			jobs[where[c.Active]]--
			jobs[n]++
			decisions = append(decisions, w.move(room, c, n, where))
		}
	}
	return decisions
}

// latest are the running jobs that may still be moved to fill a node, the last that moved first.
func (w *watching) latest(claims []Claim) []Claim {
	can := slices.DeleteFunc(slices.Clone(claims), func(c Claim) bool { return c.Waits() || w.of[c.Active] == nil || w.of[c.Active].rebalanced })
	slices.SortStableFunc(can, func(a, b Claim) int { return cmp.Compare(w.of[b.Active].moved, w.of[a.Active].moved) })
	return can
}
