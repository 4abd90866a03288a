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
func (t *queues) service(a *sim.JobState, j *tiresiasJob) time.Duration {
	if t.byTime {
		return j.ran
	}
	return j.ran * time.Duration(a.GPUs)
}

func (t *queues) sort(v *sim.View, jobs []*sim.JobState) []Claim {
	for _, a := range jobs {
		if t.state[a] == nil {
			t.state[a] = &tiresiasJob{since: a.Submit}
			t.jobs, t.queues[0] = append(t.jobs, a), append(t.queues[0], a)
		}
	}
	gone := func(a *sim.JobState) bool { return a.Ended }
	for i := range t.queues {
		t.queues[i] = slices.DeleteFunc(t.queues[i], gone)
	}
	t.jobs = slices.DeleteFunc(t.jobs, func(a *sim.JobState) bool {
		if a.Ended {
			delete(t.state, a)
		}
		return a.Ended
	})
	for _, a := range t.jobs {
		t.account(v.Now(), a, t.state[a])
	}
	jobs = jobs[:0]
	for _, queue := range t.queues {
		if t.rank != nil {
			slices.SortStableFunc(queue, func(a, b *sim.JobState) int {
				return cmp.Or(cmp.Compare(t.state[b].rank, t.state[a].rank), cmp.Compare(a.Submit, b.Submit))
			})
		}
		jobs = append(jobs, queue...)
	}
	return nil
}

// account adds the time since the previous pass to j and demotes or promotes the job if due.
func (t *queues) account(now sim.Time, a *sim.JobState, j *tiresiasJob) {
	elapsed := now - j.since
	j.since = now
	switch {
	case j.runs:
		j.ran += elapsed
		if j.queue < len(t.limits) && t.service(a, j) >= t.limits[j.queue] {
			t.move(a, j, j.queue+1)
		}
	case j.ran > 0:
		j.waited += elapsed
		if t.promote > 0 && j.queue > 0 && j.waited >= t.promoteAfter(j) {
			j.ran, j.waited = 0, 0
			t.move(a, j, 0)
		}
	}
	if t.rank != nil {
		j.rank = t.rank(t.service(a, j))
	}
}

// promoteAfter returns the waiting time after which j returns to the first queue.
func (t *queues) promoteAfter(j *tiresiasJob) time.Duration {
	return time.Duration(float64(j.ran) * t.promote).Truncate(time.Second)
}

func (t *queues) move(a *sim.JobState, j *tiresiasJob, to int) {
	t.queues[to] = append(t.queues[to], a)
	t.queues[j.queue] = slices.DeleteFunc(t.queues[j.queue], func(b *sim.JobState) bool { return b == a })
	j.queue = to
}

// next records which jobs are running, reorders the queues accordingly, and returns the time of the
// next demotion or promotion.
func (t *queues) next(v *sim.View, runs func(*sim.JobState) bool) sim.Time {
	next := sim.Never
	for _, a := range t.jobs {
		j := t.state[a]
		j.runs = runs(a)
		switch {
		case j.runs && j.queue < len(t.limits):
			next = min(next, v.Now()+t.untilLimit(a, j))
		case !j.runs && j.ran > 0 && j.queue > 0 && t.promote > 0:
			if left := t.promoteAfter(j) - j.waited; left > 0 {
				next = min(next, v.Now()+left)
			}
		}
	}
	if t.fixedOrder {
		return next
	}
	for i, queue := range t.queues {
		slices.SortStableFunc(queue, func(a, b *sim.JobState) int {
			return cmp.Compare(boolToInt(t.state[b].runs), boolToInt(t.state[a].runs))
		})
		t.queues[i] = queue
	}
	return next
}

// untilLimit returns the run time, in whole seconds, until a reaches its queue's limit.
func (t *queues) untilLimit(a *sim.JobState, j *tiresiasJob) time.Duration {
	left, gpus := t.limits[j.queue]-t.service(a, j), time.Duration(a.GPUs)
	switch {
	case t.byTime:
		gpus = 1
	case t.emulateTimer:
		return max(time.Second, ((t.limits[j.queue] - j.ran) / gpus).Truncate(time.Second))
	}
	return max(time.Second, time.Duration(math.Ceil((left/gpus).Seconds()))*time.Second)
}
