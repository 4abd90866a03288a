package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
)

// Config is a simulation.
type Config struct {
	Cluster    *Cluster
	Scheduler  Scheduler
	Costs      CostModel // nil: the network takes no time
	Submitters []Submitter
	Changes    []Change
	// Quantum is the time of a round if the end of a job is noticed only when a round ends, as in simulators that look every few minutes.
	Quantum Time
	// Until ends the simulation although jobs are left; 0: it ends with the last job.
	Until Time
	Seed  uint64
	// Observe hears of every event; nil: nobody does.
	Observe func(Event)
	// Explain hears why the job ExplainID waits, whenever its scheduler looks at it.
	Explain   func(at Time, reason string)
	ExplainID int
}

// Submitter submits jobs. It is called at the beginning, and again at the time that it returned; Never: not any more. It sees how the
// simulation goes. Jobs begin to count when they are submitted: their Submit is the time of the call, or before.
type Submitter func(v *View) (jobs []*Job, next Time)

// Change is something that happens to machines or jobs.
type Change struct {
	At   Time
	Node string
	GPU  int // of the node, from 0; -1: all of them
	// Up says that they are there from now on. Nodes whose first change is this one are not there before.
	Up bool
	// Job is a job one of whose ranks fails, in place of machines: it begins again where it was.
	Job int
}

// Event is something that happened.
type Event struct {
	At   Time
	Type string // submit, start, stop, end, fail, up or down; start also for GPUs in place of others
	Job  *JobState
	GPUs []GPU
	Node string
}

// maxIdleCalls is how often a scheduler may look in vain when no other event is to come.
const maxIdleCalls = 1000

// simulation is a run.
type simulation struct {
	c                *Config
	now              Time
	events           eventQueue
	view             View
	free             *Pool       // that is free and there
	online           *Pool       // whose free GPUs are those that there are
	arrived          []*JobState // since the scheduler asked
	waiting          []*JobState
	running          []*JobState
	jobs             map[int]*JobState
	rand             *rand.Rand
	submitted        int // of jobs submitted
	activeSubmitters int // submitters that will be called again
	wake             Time
	moved            []*JobState

	totalJCT Time // of those that have ended, together
	result   *Result
}

// ErrStuck means that jobs wait that nobody will ever run.
var ErrStuck = errors.New("jobs wait, and nothing will happen any more")

// Run simulates until all jobs have ended. Errors are those of the scheduler, which has given away what is not free, ErrStuck, and ctx's.
// The Result has what was known until then.
func Run(ctx context.Context, c Config) (*Result, error) {
	if c.Costs == nil {
		c.Costs = &Constant{Cluster: c.Cluster}
	}
	s := &simulation{c: &c, free: newPool(c.Cluster), online: newPool(c.Cluster), jobs: map[int]*JobState{}, rand: rand.New(rand.NewPCG(c.Seed, 0)),
		wake: Never, result: &Result{GPUs: c.Cluster.GPUs()}}
	s.view.s = s
	if err := s.prepare(); err != nil {
		return nil, err
	}
	err := s.run(ctx)
	s.result.finish(s)
	return s.result, err
}

// prepare puts the first events on the heap, and takes away the nodes that come later.
func (s *simulation) prepare() error {
	s.activeSubmitters = len(s.c.Submitters)
	for i := range s.c.Submitters {
		s.events.add(event{kind: submitEvent, seq: i})
	}
	first := map[string]bool{}
	for i, ch := range s.c.Changes {
		if ch.Node != "" {
			n := slices.IndexFunc(s.c.Cluster.Nodes, func(n Node) bool { return n.Name == ch.Node })
			if n < 0 || ch.GPU >= s.c.Cluster.Nodes[n].GPUs {
				return fmt.Errorf("cluster: a change of node %q, GPU %d (-1: all), which there is not", ch.Node, ch.GPU)
			}
			if ch.Up && !first[ch.Node] {
				s.takeOffline(s.gpusOf(&ch))
			}
			first[ch.Node] = true
		}
		s.events.add(event{at: ch.At, kind: changeEvent, seq: i})
	}
	return nil
}

func (s *simulation) run(ctx context.Context) error {
	idleCalls := 0 // calls of the scheduler that changed nothing while nothing else was to come
	for iter := 0; s.activeSubmitters+len(s.waiting)+len(s.running) > 0 && (s.events.pending() > 0 || s.wake < Never); iter++ {
		if iter%1024 == 0 && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		at := s.wake
		if len(s.events) > 0 {
			at = min(at, s.events[0].at)
		}
		if s.c.Until > 0 && at > s.c.Until {
			s.now = s.c.Until
			return nil
		}
		s.result.accumulate(s, at)
		s.now = at
		due := at == s.wake
		for len(s.events) > 0 && s.events[0].at == at {
			if s.handle(s.events.next()) {
				due = true
			}
		}
		if !due || len(s.waiting)+len(s.running) == 0 {
			if due {
				s.wake = Never
			}
			continue
		}
		s.result.SchedulerCalls++
		decisions, wake := s.c.Scheduler.Schedule(&s.view)
		if f, ok := s.c.Scheduler.(Failer); ok && f.Err() != nil {
			return fmt.Errorf("cluster: %w", f.Err())
		}
		if wake <= at {
			return fmt.Errorf("cluster: the scheduler wants to be called at %v, which is not later than now, %v", wake, at)
		}
		s.wake = wake
		if err := s.apply(decisions); err != nil {
			return err
		}
		if idleCalls++; len(decisions) > 0 || s.events.pending() > 0 {
			idleCalls = 0
		} else if idleCalls > maxIdleCalls {
			break // it looks again and again, and nothing will ever be different
		}
	}
	if len(s.waiting) > 0 {
		return fmt.Errorf("cluster: %w: %d of them, the first is job %d, which wants %d GPUs", ErrStuck, len(s.waiting), s.waiting[0].ID, s.waiting[0].GPUs)
	}
	return nil
}

// handle handles one event. It says whether there is something to decide.
func (s *simulation) handle(e event) bool {
	switch e.kind {
	case jobEvent:
		return e.version == e.job.version && s.advance(e.job)
	case submitEvent:
		jobs, next := s.c.Submitters[e.seq](&s.view)
		for _, j := range jobs {
			s.submit(j)
		}
		if next < Never {
			s.events.add(event{at: max(next, s.now+1), kind: submitEvent, seq: e.seq})
		} else {
			s.activeSubmitters--
		}
		return len(jobs) > 0
	case changeEvent:
		s.applyChange(&s.c.Changes[e.seq])
	}
	return true
}

func (s *simulation) submit(j *Job) {
	a := &JobState{Job: j, Since: s.now, Started: -1, Speed: 1, now: &s.now, seq: s.submitted, progress: s.c.Costs.Progress(j)}
	s.submitted++
	a.target = j.Duration
	if t, ok := s.c.Scheduler.(Terminator); ok {
		if part := t.StopFraction(j); part < 1 {
			a.target = Time(float64(j.Duration) * part)
		}
	}
	s.jobs[j.ID] = a
	s.waiting, s.arrived = append(s.waiting, a), append(s.arrived, a)
	s.emit("submit", a, nil)
}

// advance ends a job whose work is done, or lets it go on.
func (s *simulation) advance(a *JobState) (ended bool) {
	end := s.now
	if a.progress != nil {
		if end, ended = a.progress.Advance(s.now); !ended {
			s.scheduleEvent(a)
			return false
		}
	}
	s.emit("end", a, a.Alloc)
	s.result.add(s, a, end)
	s.totalJCT += end - a.Submit
	s.release(a)
	a.Ended = true
	s.running = remove(s.running, a)
	delete(s.jobs, a.ID)
	s.updateRates([]*JobState{a})
	return true
}

// release takes a's GPUs from it.
func (s *simulation) release(a *JobState) {
	s.updateProgress(a)
	a.runTime, a.gpuTime = a.RunTime(), a.GPUTime()
	s.free.Release(a.Alloc)
	a.Alloc, a.Since = nil, s.now
	a.version++
}

// updateProgress writes down what a has done so far at its pace.
func (s *simulation) updateProgress(a *JobState) {
	if a.Waiting() || s.now <= a.rateSince {
		return
	}
	done := a.Done()
	if slower := a.baseRate.Time*int64(len(a.Alloc)) - a.baseRate.Work*int64(a.GPUs); slower > 0 {
		a.networkOverhead += scale(s.now-a.rateSince, slower, a.baseRate.Time, false)
	}
	a.done, a.rateSince = done, s.now
}

// apply carries out decisions: first all that free GPUs.
func (s *simulation) apply(decisions []Decision) error {
	s.moved = s.moved[:0]
	for _, d := range decisions {
		a := d.Job
		if a.Waiting() || slices.Equal(a.Alloc, d.Alloc) {
			continue
		}
		old := a.Alloc
		s.release(a)
		s.running = remove(s.running, a)
		s.waiting = insert(s.waiting, a)
		s.moved = append(s.moved, a)
		if d.Alloc == nil {
			a.Preemptions++
			s.result.Preemptions++
			s.emit("stop", a, old)
		} else {
			a.Migrations++
		}
	}
	for _, d := range decisions {
		a := d.Job
		if d.Alloc == nil || !a.Waiting() {
			if !a.Waiting() && d.Speed > 0 && d.Speed != a.Speed {
				s.updateProgress(a)
				a.Speed = d.Speed
				s.moved = append(s.moved, a)
			}
			continue
		}
		for _, g := range d.Alloc {
			if !s.free.Contains(g) {
				return fmt.Errorf("cluster: the scheduler gives job %d GPU %d, which is not free", a.ID, g)
			}
			s.free.Take([]GPU{g})
		}
		a.Alloc, a.Since, a.rateSince, a.Speed = d.Alloc, s.now, s.now+d.Delay, 1
		if d.Speed > 0 {
			a.Speed = d.Speed
		}
		if a.Started < 0 {
			a.Started = s.now
		}
		s.waiting = remove(s.waiting, a)
		s.running = insert(s.running, a)
		s.moved = append(s.moved, a)
		s.emit("start", a, d.Alloc)
	}
	for _, a := range s.moved {
		if a.progress != nil {
			a.progress.Place(s.now, a.Alloc, max(0, a.rateSince-s.now))
		}
	}
	s.updateRates(s.moved)
	return nil
}

// updateRates tells the costs who has moved, and plans the ends of all whom that concerns.
func (s *simulation) updateRates(jobs []*JobState) {
	if len(jobs) == 0 {
		return
	}
	for _, a := range s.c.Costs.Update(jobs) {
		if a.Waiting() {
			continue
		}
		s.updateProgress(a)
		if a.progress == nil {
			a.baseRate = s.c.Costs.Rate(a)
			a.rate = a.baseRate
			if a.Speed != 1 {
				a.rate = a.baseRate.scaled(a.Speed)
			}
		}
		s.scheduleEvent(a)
	}
}

// scheduleEvent puts a's next event on the heap.
func (s *simulation) scheduleEvent(a *JobState) {
	a.version++
	at := Never
	if a.progress != nil {
		at = a.progress.Next(s.now)
	} else if at = a.endTime(); s.c.Quantum > 0 && at < Never {
		at = (at + s.c.Quantum - 1) / s.c.Quantum * s.c.Quantum
	}
	s.events.add(event{at: at, kind: jobEvent, seq: a.seq, version: a.version, job: a})
}

func (s *simulation) emit(eventType string, a *JobState, alloc []GPU) {
	if s.c.Observe != nil {
		s.c.Observe(Event{At: s.now, Type: eventType, Job: a, GPUs: alloc})
	}
}

// insert puts a where it belongs among jobs by the order of submission, and remove takes it out.
func insert(jobs []*JobState, a *JobState) []*JobState {
	i, _ := slices.BinarySearchFunc(jobs, a.seq, func(b *JobState, n int) int { return b.seq - n })
	return slices.Insert(jobs, i, a)
}

func remove(jobs []*JobState, a *JobState) []*JobState {
	i, ok := slices.BinarySearchFunc(jobs, a.seq, func(b *JobState, n int) int { return b.seq - n })
	if !ok {
		return jobs
	}
	return slices.Delete(jobs, i, i+1)
}
