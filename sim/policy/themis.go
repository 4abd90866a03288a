package policy

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/sim"
)

var themis = Definition{
	Name:        "themis",
	Description: "leases GPUs to the jobs with the worst finish-time fairness",
	Source:      "K. Mahajan et al., Themis: Fair and Efficient GPU Cluster Scheduling, 2020; fixed-size jobs, homogeneous GPUs",
	Options: []Option{
		{"lease", "20m", "lease duration; all leases expire together"},
		{"fairness", "0.8", "fairness knob f in [0, 1]: GPUs are offered first to the worst-off fraction 1-f of jobs"},
	},
	New: func(s *Setup) sim.Scheduler {
		o := &themisOrder{
			length:   s.Duration("lease"),
			fairness: s.Number("fairness"),
			byRho:    ranked("finish-time fairness", negativeRho),
		}
		if o.fairness > 1 {
			s.invalid("fairness", "a number from 0 to 1")
		}
		return &Policy{
			Order:      Order{o.byRho.Name, o.sort},
			Preemption: Reallocate,
			Trigger:    Trigger{"on change or lease expiry", OnChange.Due, Rounds(o.length).Next},
		}
	},
}

// negativeRho returns the finish-time fairness metric rho (projected JCT divided by ideal run
// time), negated so that the worst-off job sorts first.
func negativeRho(v *sim.View, j *sim.JobState) float64 {
	return -float64(v.Now()-j.Submit+j.Remaining()) / idealRunTime(j)
}

// themisOrder orders jobs by lease state and finish-time fairness.
type themisOrder struct {
	length   sim.Time
	fairness float64
	byRho    Order
}

// sort puts jobs with unexpired leases first, followed by the worst-off jobs. Among the rest,
// running jobs precede queued ones to avoid preemptions.
func (o *themisOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	o.byRho.Sort(v, jobs)
	waits := func(a, b *sim.JobState) int { return cmp.Compare(boolToInt(a.Waiting()), boolToInt(b.Waiting())) }
	if v.Now()%o.length != 0 {
		slices.SortStableFunc(jobs, waits)
		for len(jobs) > 0 && !jobs[0].Waiting() {
			jobs = jobs[1:]
		}
	}
	offered := math.Ceil((1-o.fairness)*float64(len(jobs)) - 1e-9)
	slices.SortStableFunc(jobs[min(len(jobs), max(1, int(offered))):], waits)
	return nil
}
