package policy

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var themis = Definition{Name: "themis", Description: "when leases end, GPUs are offered to those whom sharing the cluster delays the most",
	Source: "K. Mahajan and others, Themis: Fair and Efficient GPU Cluster Scheduling, 2020; for jobs of a fixed size on GPUs that are alike",
	Options: []Option{{"lease", "20m", "for how long a job keeps GPUs; all leases end together"},
		{"fairness", "0.8", "from 0 to 1: the rest of 1 is which part of the jobs, the most delayed, are offered GPUs first"}},
	New: func(s *Setup) sim.Scheduler {
		l := &themisOrder{length: s.Duration("lease"), fairness: s.Number("fairness"), byRho: ranked("most delayed", negativeRho)}
		if l.fairness > 1 {
			s.invalid("fairness", "a number from 0 to 1")
		}
		return &Policy{Order: Order{l.byRho.Name, l.sort}, Preemption: Reallocate, Trigger: Trigger{"when leases end", OnChange.Due, Rounds(l.length).Next}}
	}}

// negativeRho is the time from a job's submission to its likely end, by the time that it takes alone; less than 0, so that the largest comes first.
func negativeRho(v *sim.View, a *sim.JobState) float64 {
	return -float64(v.Now()-a.Submit+a.Remaining()) / idealRunTime(a)
}

// themisOrder is Themis' order.
type themisOrder struct {
	length   sim.Time
	fairness float64
	byRho    Order
}

// sort puts those first who have a lease, then those who are offered GPUs, the most delayed first. The others take what is left: those first
// whose lease has just ended, who need not move.
func (l *themisOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	l.byRho.Sort(v, jobs)
	waits := func(a, b *sim.JobState) int { return cmp.Compare(boolToInt(a.Waiting()), boolToInt(b.Waiting())) }
	if v.Now()%l.length != 0 {
		slices.SortStableFunc(jobs, waits)
		for len(jobs) > 0 && !jobs[0].Waiting() {
			jobs = jobs[1:]
		}
	}
	offered := math.Ceil((1-l.fairness)*float64(len(jobs)) - 1e-9)
	slices.SortStableFunc(jobs[min(len(jobs), max(1, int(offered))):], waits)
	return nil
}
