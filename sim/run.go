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
	Costs      Costs // nil: the network takes no time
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
	Explain   func(at Time, why string)
	ExplainID int
}

// Submitter submits jobs. It is called at the beginning, and again at the time that it returned; Never: not any more. It sees how the
// simulation goes. Jobs begin to count when they are submitted: their Submit is the time of the call, or before.
type Submitter func(v *View) (jobs []*Job, again Time)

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
	What string // submit, start, stop, end, fail, up or down; start also for GPUs in place of others
	Job  *Active
	On   []GPU
	Node string
}

// patience is how often a scheduler may look in vain when no other event is to come.
const patience = 1000

// simulation is a run.
type simulation struct {
	c       *Config
	now     Time
	events  events
	view    View
	room    *Room     // that is free and there
	there   *Room     // whose free GPUs are those that there are
	arrived []*Active // since the scheduler asked
	waiting []*Active
	running []*Active
	jobs    map[int]*Active
	rand    *rand.Rand
	count   int // of jobs submitted
	coming  int // submitters that will be called again
	wake    Time
	moved   []*Active

	turnaround Time // of those that have ended, together
	result     *Result
}

// ErrStuck means that jobs wait that nobody will ever run.
var ErrStuck = errors.New("jobs wait, and nothing will happen any more")

// Run simulates until all jobs have ended. Errors are those of the scheduler, which has given away what is not free, ErrStuck, and ctx's.
// The Result has what was known until then.
func Run(ctx context.Context, c Config) (*Result, error) {
	if c.Costs == nil {
		c.Costs = &Constant{Cluster: c.Cluster}
	}
	s := &simulation{c: &c, room: newRoom(c.Cluster), there: newRoom(c.Cluster), jobs: map[int]*Active{}, rand: rand.New(rand.NewPCG(c.Seed, 0)),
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
	s.coming = len(s.c.Submitters)
	for i := range s.c.Submitters {
		s.events.add(event{kind: comes, number: i})
	}
	first := map[string]bool{}
	for i, ch := range s.c.Changes {
		if ch.Node != "" {
			n := slices.IndexFunc(s.c.Cluster.Nodes, func(n Node) bool { return n.Name == ch.Node })
			if n < 0 || ch.GPU >= s.c.Cluster.Nodes[n].GPUs {
				return fmt.Errorf("cluster: a change of node %q, GPU %d (-1: all), which there is not", ch.Node, ch.GPU)
			}
			if ch.Up && !first[ch.Node] {
				s.remove(s.gpusOf(&ch))
			}
			first[ch.Node] = true
		}
		s.events.add(event{at: ch.At, kind: changes, number: i})
	}
	return nil
}

func (s *simulation) run(ctx context.Context) error {
	vain := 0 // calls of the scheduler that changed nothing while nothing else was to come
	for turns := 0; s.coming+len(s.waiting)+len(s.running) > 0 && (s.events.left() > 0 || s.wake < Never); turns++ {
		if turns%1024 == 0 && ctx.Err() != nil {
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
		s.result.pass(s, at)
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
		s.result.Turns++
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
		if vain++; len(decisions) > 0 || s.events.left() > 0 {
			vain = 0
		} else if vain > patience {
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
	case ends:
		return e.version == e.job.version && s.advance(e.job)
	case comes:
		jobs, again := s.c.Submitters[e.number](&s.view)
		for _, j := range jobs {
			s.submit(j)
		}
		if again < Never {
			s.events.add(event{at: max(again, s.now+1), kind: comes, number: e.number})
		} else {
			s.coming--
		}
		return len(jobs) > 0
	case changes:
		s.change(&s.c.Changes[e.number])
	}
	return true
}

func (s *simulation) submit(j *Job) {
	a := &Active{Job: j, Since: s.now, Started: -1, Share: 1, now: &s.now, number: s.count, course: s.c.Costs.Course(j)}
	s.count++
	a.until = j.Work
	if t, ok := s.c.Scheduler.(Terminator); ok {
		if part := t.Ends(j); part < 1 {
			a.until = Time(float64(j.Work) * part)
		}
	}
	s.jobs[j.ID] = a
	s.waiting, s.arrived = append(s.waiting, a), append(s.arrived, a)
	s.tell("submit", a, nil)
}

// advance ends a job whose work is done, or lets it go on.
func (s *simulation) advance(a *Active) (ended bool) {
	end := s.now
	if a.course != nil {
		if end, ended = a.course.Advance(s.now); !ended {
			s.plan(a)
			return false
		}
	}
	s.tell("end", a, a.On)
	s.result.add(s, a, end)
	s.turnaround += end - a.Submit
	s.release(a)
	a.Ended = true
	s.running = remove(s.running, a)
	delete(s.jobs, a.ID)
	s.repace([]*Active{a})
	return true
}

// release takes a's GPUs from it.
func (s *simulation) release(a *Active) {
	s.settle(a)
	a.ran, a.served = a.Attained(), a.Served()
	s.room.Give(a.On)
	a.On, a.Since = nil, s.now
	a.version++
}

// settle writes down what a has done so far at its pace.
func (s *simulation) settle(a *Active) {
	if a.Waits() || s.now <= a.from {
		return
	}
	done := a.Done()
	if slower := a.alone.Time*int64(len(a.On)) - a.alone.Work*int64(a.GPUs); slower > 0 {
		a.wasted += scale(s.now-a.from, slower, a.alone.Time, false)
	}
	a.done, a.from = done, s.now
}

// apply carries out decisions: first all that free GPUs.
func (s *simulation) apply(decisions []Decision) error {
	s.moved = s.moved[:0]
	for _, d := range decisions {
		a := d.Job
		if a.Waits() || slices.Equal(a.On, d.On) {
			continue
		}
		old := a.On
		s.release(a)
		s.running = remove(s.running, a)
		s.waiting = insert(s.waiting, a)
		s.moved = append(s.moved, a)
		if d.On == nil {
			a.Stops++
			s.result.Preemptions++
			s.tell("stop", a, old)
		} else {
			a.Moves++
		}
	}
	for _, d := range decisions {
		a := d.Job
		if d.On == nil || !a.Waits() {
			if !a.Waits() && d.Share > 0 && d.Share != a.Share {
				s.settle(a)
				a.Share = d.Share
				s.moved = append(s.moved, a)
			}
			continue
		}
		for _, g := range d.On {
			if !s.room.Has(g) {
				return fmt.Errorf("cluster: the scheduler gives job %d GPU %d, which is not free", a.ID, g)
			}
			s.room.Take([]GPU{g})
		}
		a.On, a.Since, a.from, a.Share = d.On, s.now, s.now+d.Launch, 1
		if d.Share > 0 {
			a.Share = d.Share
		}
		if a.Started < 0 {
			a.Started = s.now
		}
		s.waiting = remove(s.waiting, a)
		s.running = insert(s.running, a)
		s.moved = append(s.moved, a)
		s.tell("start", a, d.On)
	}
	for _, a := range s.moved {
		if a.course != nil {
			a.course.Place(s.now, a.On, max(0, a.from-s.now))
		}
	}
	s.repace(s.moved)
	return nil
}

// repace tells the costs who has moved, and plans the ends of all whom that concerns.
func (s *simulation) repace(jobs []*Active) {
	if len(jobs) == 0 {
		return
	}
	for _, a := range s.c.Costs.Moved(jobs) {
		if a.Waits() {
			continue
		}
		s.settle(a)
		if a.course == nil {
			a.alone = s.c.Costs.Pace(a)
			a.pace = a.alone
			if a.Share != 1 {
				a.pace = a.alone.part(a.Share)
			}
		}
		s.plan(a)
	}
}

// plan puts a's next event on the heap.
func (s *simulation) plan(a *Active) {
	a.version++
	at := Never
	if a.course != nil {
		at = a.course.Next(s.now)
	} else if at = a.end(); s.c.Quantum > 0 && at < Never {
		at = (at + s.c.Quantum - 1) / s.c.Quantum * s.c.Quantum
	}
	s.events.add(event{at: at, kind: ends, number: a.number, version: a.version, job: a})
}

func (s *simulation) tell(what string, a *Active, on []GPU) {
	if s.c.Observe != nil {
		s.c.Observe(Event{At: s.now, What: what, Job: a, On: on})
	}
}

// insert puts a where it belongs among jobs by the order of submission, and remove takes it out.
func insert(jobs []*Active, a *Active) []*Active {
	i, _ := slices.BinarySearchFunc(jobs, a.number, func(b *Active, n int) int { return b.number - n })
	return slices.Insert(jobs, i, a)
}

func remove(jobs []*Active, a *Active) []*Active {
	i, ok := slices.BinarySearchFunc(jobs, a.number, func(b *Active, n int) int { return b.number - n })
	if !ok {
		return jobs
	}
	return slices.Delete(jobs, i, i+1)
}
