package policy

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

const tiresiasPaper = "J. Gu et al., Tiresias: A GPU Cluster Manager for Distributed Deep Learning, 2019"

var (
	tiresias = Definition{
		Name:        "tiresias",
		Description: "multilevel feedback queue by attained GPU time (discretized 2D-LAS)",
		Source:      tiresiasPaper,
		Options:     tiresiasOptions,
		New:         func(s *Setup) sim.Scheduler { return s.tiresias(s.queues()) },
	}

	tiresiasTime = Definition{
		Name:        "tiresias-time",
		Description: "like tiresias, but measures service in run time instead of GPU time",
		Source:      tiresiasPaper,
		Options:     tiresiasOptions,
		New: func(s *Setup) sim.Scheduler {
			q := s.queues()
			q.byTime = true
			return s.tiresias(q)
		},
	}

	tiresiasOptions = []Option{
		{"limits", "3250/7200", "attained service, in seconds, at which a job is demoted to the next queue"},
		{"promote", "0", "promote a job to the first queue after it waits this multiple of its run time; 0 disables promotion"},
	}
)

func (s *Setup) queues() *queues {
	limits := s.Seconds("limits")
	if s.Emulate == "pollux" && s.Text("limits") == tiresiasOptions[0].Default {
		limits = []time.Duration{16 * time.Hour}
	}
	q := newQueues(limits)
	q.promote, q.emulateTimer, q.fixedOrder = s.Number("promote"), s.Emulate == "tiresias", s.Emulate == "pollux"
	return q
}

// tiresias builds a policy around q. When emulating the Pollux simulator, it uses one-minute
// rounds, [Pack] placement and a 30 s launch delay.
func (s *Setup) tiresias(q *queues) *Policy {
	p := &Policy{
		Order:      Order{"multilevel feedback queue", q.sort},
		Preemption: Reallocate,
		Trigger:    Trigger{"on change or queue threshold", OnChange.Due, q.next},
	}
	if s.Emulate == "pollux" {
		p.Placement, p.Launch, p.Trigger = Pack, delayedLaunch(30*time.Second), p.Trigger.InRounds(time.Minute)
	}
	return p
}

// queues is the multilevel feedback queue of Tiresias. Jobs enter the first queue and are demoted
// when their attained service reaches its limit. Within a queue, running jobs precede waiting ones.
type queues struct {
	limits       []time.Duration // demotion threshold of each queue
	byTime       bool            // measure service in run time, not GPU time
	promote      float64         // ratio of wait to run time for promotion; 0 disables
	emulateTimer bool            // reproduce the Tiresias simulator's late demotions
	fixedOrder   bool            // do not move running jobs ahead of waiting ones
	// rank, if non-nil, orders each queue by descending value.
	rank func(service time.Duration) float64

	jobs   []*sim.JobState // in submission order
	state  map[*sim.JobState]*tiresiasJob
	queues [][]*sim.JobState
}

// tiresiasJob is the per-job state.
type tiresiasJob struct {
	queue       int
	runs        bool
	since       sim.Time      // time of the last call to account
	ran, waited time.Duration // since the job last entered the first queue
	rank        float64
}

func newQueues(limits []time.Duration) *queues {
	return &queues{limits: limits, state: map[*sim.JobState]*tiresiasJob{}, queues: make([][]*sim.JobState, len(limits)+1)}
}

// service returns the attained service that determines a's queue.
func (qs *queues) service(a *sim.JobState, j *tiresiasJob) time.Duration {
	if qs.byTime {
		return j.ran
	}
	return j.ran * time.Duration(a.GPUs)
}

func (qs *queues) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	for _, j := range jobs {
		if qs.state[j] == nil {
			qs.state[j] = &tiresiasJob{since: j.Submit}
			qs.jobs, qs.queues[0] = append(qs.jobs, j), append(qs.queues[0], j)
		}
	}
	gone := func(j *sim.JobState) bool { return j.Ended }
	for i := range qs.queues {
		qs.queues[i] = slices.DeleteFunc(qs.queues[i], gone)
	}
	qs.jobs = slices.DeleteFunc(qs.jobs, func(j *sim.JobState) bool {
		if j.Ended {
			delete(qs.state, j)
		}
		return j.Ended
	})
	for _, j := range qs.jobs {
		qs.account(v.Now(), j, qs.state[j])
	}
	jobs = jobs[:0]
	for _, queue := range qs.queues {
		if qs.rank != nil {
			slices.SortStableFunc(queue, func(a, b *sim.JobState) int {
				return cmp.Or(cmp.Compare(qs.state[b].rank, qs.state[a].rank), cmp.Compare(a.Submit, b.Submit))
			})
		}
		jobs = append(jobs, queue...)
	}
	return nil
}

// account adds the time since the previous pass to j and demotes or promotes the job if due.
func (qs *queues) account(now sim.Time, a *sim.JobState, j *tiresiasJob) {
	elapsed := now - j.since
	j.since = now
	switch {
	case j.runs:
		j.ran += elapsed
		if j.queue < len(qs.limits) && qs.service(a, j) >= qs.limits[j.queue] {
			qs.move(a, j, j.queue+1)
		}
	case j.ran > 0:
		j.waited += elapsed
		if qs.promote > 0 && j.queue > 0 && j.waited >= qs.promoteAfter(j) {
			j.ran, j.waited = 0, 0
			qs.move(a, j, 0)
		}
	}
	if qs.rank != nil {
		j.rank = qs.rank(qs.service(a, j))
	}
}

// promoteAfter returns the waiting time after which j returns to the first queue.
func (qs *queues) promoteAfter(j *tiresiasJob) time.Duration {
	return time.Duration(float64(j.ran) * qs.promote).Truncate(time.Second)
}

func (qs *queues) move(a *sim.JobState, j *tiresiasJob, to int) {
	qs.queues[to] = append(qs.queues[to], a)
	qs.queues[j.queue] = slices.DeleteFunc(qs.queues[j.queue], func(b *sim.JobState) bool { return b == a })
	j.queue = to
}

// next records which jobs are running, reorders the queues accordingly, and returns the time of the
// next demotion or promotion.
func (qs *queues) next(v *sim.View, runs func(*sim.JobState) bool) sim.Time {
	next := sim.Never
	for _, a := range qs.jobs {
		j := qs.state[a]
		j.runs = runs(a)
		switch {
		case j.runs && j.queue < len(qs.limits):
			next = min(next, v.Now()+qs.untilLimit(a, j))
		case !j.runs && j.ran > 0 && j.queue > 0 && qs.promote > 0:
			if left := qs.promoteAfter(j) - j.waited; left > 0 {
				next = min(next, v.Now()+left)
			}
		}
	}
	if qs.fixedOrder {
		return next
	}
	for i, queue := range qs.queues {
		slices.SortStableFunc(queue, func(a, b *sim.JobState) int {
			return cmp.Compare(boolToInt(qs.state[b].runs), boolToInt(qs.state[a].runs))
		})
		qs.queues[i] = queue
	}
	return next
}

// untilLimit returns the run time, in whole seconds, until a reaches its queue's limit.
func (qs *queues) untilLimit(a *sim.JobState, j *tiresiasJob) time.Duration {
	left, gpus := qs.limits[j.queue]-qs.service(a, j), time.Duration(a.GPUs)
	switch {
	case qs.byTime:
		gpus = 1
	case qs.emulateTimer:
		return max(time.Second, ((qs.limits[j.queue] - j.ran) / gpus).Truncate(time.Second))
	}
	return max(time.Second, time.Duration(math.Ceil((left/gpus).Seconds()))*time.Second)
}
