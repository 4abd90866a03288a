package policy

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

const tiresiasPaper = "J. Gu and others, Tiresias: A GPU Cluster Manager for Distributed Deep Learning, 2019"

var (
	tiresias = Definition{Name: "tiresias", Description: "queues by GPU time: who has had the least runs first, and in a queue who is there", Source: tiresiasPaper, Options: tiresiasOptions,
		New: func(s *Setup) sim.Scheduler { return s.tiresias(s.queues()) }}

	tiresiasTime = Definition{Name: "tiresias-time", Description: "queues by time, whatever the number of GPUs", Source: tiresiasPaper, Options: tiresiasOptions,
		New: func(s *Setup) sim.Scheduler {
			q := s.queues()
			q.byTime = true
			return s.tiresias(q)
		}}

	tiresiasOptions = []Option{{"limits", "3250/7200", "GPU seconds after which a job goes to the next queue"},
		{"promote", "0", "a job that waits so many times as long as it ran goes back to the first queue; 0: none does"}}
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

// tiresias makes the policy. As in Pollux' simulator it looks every minute, takes the emptiest nodes first, and jobs need 30 s to start.
func (s *Setup) tiresias(q *queues) *Policy {
	p := &Policy{Order: Order{"queues by service", q.sort}, Preemption: Reallocate, Trigger: Trigger{"at queue limits", OnChange.Due, q.next}}
	if s.Emulate == "pollux" {
		p.Placement, p.Launch, p.Trigger = Pack, delayedLaunch(30*time.Second), p.Trigger.InRounds(time.Minute)
	}
	return p
}

// queues is Tiresias' order and wake-up: jobs begin in the first queue, and go to the next when they have had as much service as the limit between
// them says. In a queue, who runs stays in front of who waits.
type queues struct {
	limits       []time.Duration // of service
	byTime       bool            // service is time, not GPU time
	promote      float64         // a job that waits so many times as long as it ran goes back to the first queue; 0: it does not
	emulateTimer bool            // jobs go to the next queue as late as in the program that the authors published
	fixedOrder   bool            // jobs stand in a queue as they came into it, whether they run or not
	rank         func(service time.Duration) float64

	jobs   []*sim.JobState // as they were submitted
	state  map[*sim.JobState]*tiresiasJob
	queues [][]*sim.JobState
}

// tiresiasJob is what is known of a job.
type tiresiasJob struct {
	queue       int
	runs        bool
	since       sim.Time      // what was counted last
	ran, waited time.Duration // since it entered the first queue
	rank        float64
}

func newQueues(limits []time.Duration) *queues {
	return &queues{limits: limits, state: map[*sim.JobState]*tiresiasJob{}, queues: make([][]*sim.JobState, len(limits)+1)}
}

// service is what counts for a job's queue.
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

// account adds the time since the last look, and moves a to the queue where it then belongs.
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

// promoteAfter is how long a job waits before it goes back to the first queue.
func (t *queues) promoteAfter(j *tiresiasJob) time.Duration {
	return time.Duration(float64(j.ran) * t.promote).Truncate(time.Second)
}

func (t *queues) move(a *sim.JobState, j *tiresiasJob, to int) {
	t.queues[to] = append(t.queues[to], a)
	t.queues[j.queue] = slices.DeleteFunc(t.queues[j.queue], func(b *sim.JobState) bool { return b == a })
	j.queue = to
}

// next finds when a job changes its queue, if nothing happens before.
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

// untilLimit is how long a runs until it has had its queue's service, in whole seconds.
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
