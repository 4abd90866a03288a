package policy

import (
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
	New: newThemis,
}

func newThemis(s *Setup) sim.Scheduler {
	o := &themisOrder{
		lease:    s.round("lease"),
		fairness: s.Number("fairness"),
		byRho:    ranked("finish-time fairness", negativeRho),
	}
	if o.fairness > 1 {
		s.invalid("fairness", "a number from 0 to 1")
	}

	return &Policy{
		Order:      Order{Name: o.byRho.Name, Sort: o.sort},
		Preemption: Reallocate,
		Trigger:    Trigger{Name: "on change or lease expiry", Due: OnChange.Due, Next: Rounds(o.lease).Next},
	}
}

// negativeRho returns the finish-time fairness metric rho, negated so that the worst-off job sorts
// first. Rho is the job's JCT if it ran from now on, divided by its run time on an idle cluster.
func negativeRho(v *sim.View, j *sim.JobState) float64 {
	projectedJCT := v.Now() - j.Submit + j.Remaining()
	return -float64(projectedJCT) / idealRunTime(j)
}

// themisOrder orders jobs by lease state and finish-time fairness. Themis auctions the GPUs of
// expired leases among the worst-off jobs. Here, those jobs are served in order of descending rho.
type themisOrder struct {
	lease    sim.Time // all leases expire at the multiples of this duration
	fairness float64  // GPUs are offered first to the worst-off fraction 1-fairness of the jobs
	byRho    Order
}

// sort arranges jobs in three groups:
//
//  1. Running jobs whose leases have not expired.
//  2. The worst-off fraction of the other jobs, but at least one.
//  3. The rest, with running jobs before queued ones to avoid preemptions.
//
// Rho decides all that is left open.
func (o *themisOrder) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	o.byRho.Sort(v, jobs)

	unleased := jobs
	if leasesExpire := v.Now()%o.lease == 0; !leasesExpire {
		moveRunningFirst(jobs)
		for len(unleased) > 0 && !unleased[0].Waiting() {
			unleased = unleased[1:]
		}
	}

	const epsilon = 1e-9 // keeps floating-point error from rounding an integer up
	worstOff := int(math.Ceil((1-o.fairness)*float64(len(unleased)) - epsilon))
	worstOff = min(len(unleased), max(1, worstOff))
	moveRunningFirst(unleased[worstOff:])
	return nil
}

// moveRunningFirst moves the running jobs ahead of the queued ones. Both keep their order.
func moveRunningFirst(jobs []*sim.JobState) {
	var running []*sim.JobState
	end := len(jobs) // the queued jobs so far are jobs[end:]
	for _, j := range slices.Backward(jobs) {
		if j.Waiting() {
			end--
			jobs[end] = j
		} else {
			running = append(running, j)
		}
	}

	slices.Reverse(running)
	copy(jobs, running)
}
