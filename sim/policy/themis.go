package policy

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var themis = Row{Name: "themis", About: "when leases end, GPUs are offered to those whom sharing the cluster delays the most",
	Source: "K. Mahajan and others, Themis: Fair and Efficient GPU Cluster Scheduling, 2020; for jobs of a fixed size on GPUs that are alike",
	Options: []Option{{"lease", "20m", "for how long a job keeps GPUs; all leases end together"},
		{"fairness", "0.8", "from 0 to 1: the rest of 1 is which part of the jobs, the most delayed, are offered GPUs first"}},
	Make: func(s *Setup) sim.Scheduler {
		l := &leases{length: s.Span("lease"), fairness: s.Number("fairness"), delayed: ranked("most delayed", delay)}
		if l.fairness > 1 {
			s.wrong("fairness", "a number from 0 to 1")
		}
		return &Policy{Order: Order{l.delayed.Name, l.sort}, Preemption: Everyone, Wake: Wake{"when leases end", OnChange.Now, Rounds(l.length).Next}}
	}}

// delay is the time from a job's submission to its likely end, by the time that it takes alone; less than 0, so that the largest comes first.
func delay(v *sim.View, a *sim.Active) float64 {
	return -float64(v.Now()-a.Submit+a.Remaining()) / alone(a)
}

// leases is Themis' order.
type leases struct {
	length   sim.Time
	fairness float64
	delayed  Order
}

// sort puts those first who have a lease, then those who are offered GPUs, the most delayed first. The others take what is left: those first
// whose lease has just ended, who need not move.
func (l *leases) sort(v *sim.View, jobs []*sim.Active) []Claim {
	l.delayed.Sort(v, jobs)
	waits := func(a, b *sim.Active) int { return cmp.Compare(boolean(a.Waits()), boolean(b.Waits())) }
	if v.Now()%l.length != 0 {
		slices.SortStableFunc(jobs, waits)
		for len(jobs) > 0 && !jobs[0].Waits() {
			jobs = jobs[1:]
		}
	}
	offered := math.Ceil((1-l.fairness)*float64(len(jobs)) - 1e-9)
	slices.SortStableFunc(jobs[min(len(jobs), max(1, int(offered))):], waits)
	return nil
}
