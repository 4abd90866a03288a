package policy

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

const guPaper = "J. Gu and others, Tiresias: A GPU Cluster Manager for Distributed Deep Learning, 2019"

var (
	tiresias = Row{Name: "tiresias", About: "queues by GPU time: who has had the least runs first, and in a queue who is there", Source: guPaper, Options: tiresiasOptions,
		Make: func(s *Setup) sim.Scheduler { return s.tiresias(s.queues()) }}

	tiresiasTime = Row{Name: "tiresias-time", About: "queues by time, whatever the number of GPUs", Source: guPaper, Options: tiresiasOptions,
		Make: func(s *Setup) sim.Scheduler {
			q := s.queues()
			q.byTime = true
			return s.tiresias(q)
		}}

	tiresiasOptions = []Option{{"limits", "3250/7200", "GPU seconds after which a job goes to the next queue"},
		{"promote", "0", "a job that waits so many times as long as it ran goes back to the first queue; 0: none does"}}
)

func (s *Setup) queues() *queues {
	limits := s.Seconds("limits")
	if s.As == "pollux" && s.Text("limits") == tiresiasOptions[0].Default {
		limits = []time.Duration{16 * time.Hour}
	}
	q := newQueues(limits)
	q.promote, q.late, q.firm = s.Number("promote"), s.As == "tiresias", s.As == "pollux"
	return q
}

// tiresias makes the policy. As in Pollux' simulator it looks every minute, takes the emptiest nodes first, and jobs need 30 s to start.
func (s *Setup) tiresias(q *queues) *Policy {
	p := &Policy{Order: Order{"queues by service", q.sort}, Preemption: Everyone, Wake: Wake{"at queue limits", OnChange.Now, q.next}}
	if s.As == "pollux" {
		p.Placement, p.Launch, p.Wake = Pack, restarts(30*time.Second), p.Wake.InRounds(time.Minute)
	}
	return p
}

// queues is Tiresias' order and wake-up: jobs begin in the first queue, and go to the next when they have had as much service as the limit between
// them says. In a queue, who runs stays in front of who waits.
type queues struct {
	limits  []time.Duration // of service
	byTime  bool            // service is time, not GPU time
	promote float64         // a job that waits so many times as long as it ran goes back to the first queue; 0: it does not
	late    bool            // jobs go to the next queue as late as in the program that the authors published
	firm    bool            // jobs stand in a queue as they came into it, whether they run or not
	rank    func(service time.Duration) float64

	jobs   []*sim.Active // as they were submitted
	of     map[*sim.Active]*queued
	queues [][]*sim.Active
}

// queued is what is known of a job.
type queued struct {
	queue       int
	runs        bool
	since       sim.Time      // what was counted last
	ran, pended time.Duration // since it entered the first queue
	rank        float64
}

func newQueues(limits []time.Duration) *queues {
	return &queues{limits: limits, of: map[*sim.Active]*queued{}, queues: make([][]*sim.Active, len(limits)+1)}
}

// service is what counts for a job's queue.
func (t *queues) service(a *sim.Active, j *queued) time.Duration {
	if t.byTime {
		return j.ran
	}
	return j.ran * time.Duration(a.GPUs)
}

func (t *queues) sort(v *sim.View, jobs []*sim.Active) []Claim {
	for _, a := range jobs {
		if t.of[a] == nil {
			t.of[a] = &queued{since: a.Submit}
			t.jobs, t.queues[0] = append(t.jobs, a), append(t.queues[0], a)
		}
	}
	gone := func(a *sim.Active) bool { return a.Ended }
	for i := range t.queues {
		t.queues[i] = slices.DeleteFunc(t.queues[i], gone)
	}
	t.jobs = slices.DeleteFunc(t.jobs, func(a *sim.Active) bool {
		if a.Ended {
			delete(t.of, a)
		}
		return a.Ended
	})
	for _, a := range t.jobs {
		t.count(v.Now(), a, t.of[a])
	}
	jobs = jobs[:0]
	for _, queue := range t.queues {
		if t.rank != nil {
			slices.SortStableFunc(queue, func(a, b *sim.Active) int {
				return cmp.Or(cmp.Compare(t.of[b].rank, t.of[a].rank), cmp.Compare(a.Submit, b.Submit))
			})
		}
		jobs = append(jobs, queue...)
	}
	return nil
}

// count adds the time since the last look, and moves a to the queue where it then belongs.
func (t *queues) count(now sim.Time, a *sim.Active, j *queued) {
	passed := now - j.since
	j.since = now
	switch {
	case j.runs:
		j.ran += passed
		if j.queue < len(t.limits) && t.service(a, j) >= t.limits[j.queue] {
			t.move(a, j, j.queue+1)
		}
	case j.ran > 0:
		j.pended += passed
		if t.promote > 0 && j.queue > 0 && j.pended >= t.patience(j) {
			j.ran, j.pended = 0, 0
			t.move(a, j, 0)
		}
	}
	if t.rank != nil {
		j.rank = t.rank(t.service(a, j))
	}
}

// patience is how long a job waits before it goes back to the first queue.
func (t *queues) patience(j *queued) time.Duration {
	return time.Duration(float64(j.ran) * t.promote).Truncate(time.Second)
}

func (t *queues) move(a *sim.Active, j *queued, to int) {
	t.queues[to] = append(t.queues[to], a)
	t.queues[j.queue] = slices.DeleteFunc(t.queues[j.queue], func(b *sim.Active) bool { return b == a })
	j.queue = to
}

// next finds when a job changes its queue, if nothing happens before.
func (t *queues) next(v *sim.View, runs func(*sim.Active) bool) sim.Time {
	next := sim.Never
	for _, a := range t.jobs {
		j := t.of[a]
		j.runs = runs(a)
		switch {
		case j.runs && j.queue < len(t.limits):
			next = min(next, v.Now()+t.untilLimit(a, j))
		case !j.runs && j.ran > 0 && j.queue > 0 && t.promote > 0:
			if left := t.patience(j) - j.pended; left > 0 {
				next = min(next, v.Now()+left)
			}
		}
	}
	if t.firm {
		return next
	}
	for i, queue := range t.queues {
		slices.SortStableFunc(queue, func(a, b *sim.Active) int {
			return cmp.Compare(boolean(t.of[b].runs), boolean(t.of[a].runs))
		})
		t.queues[i] = queue
	}
	return next
}

// untilLimit is how long a runs until it has had its queue's service, in whole seconds.
func (t *queues) untilLimit(a *sim.Active, j *queued) time.Duration {
	left, gpus := t.limits[j.queue]-t.service(a, j), time.Duration(a.GPUs)
	switch {
	case t.byTime:
		gpus = 1
	case t.late:
		return max(time.Second, ((t.limits[j.queue] - j.ran) / gpus).Truncate(time.Second))
	}
	return max(time.Second, time.Duration(math.Ceil((left/gpus).Seconds()))*time.Second)
}
