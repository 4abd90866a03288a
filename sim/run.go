package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
)

// Config configures a simulation. Cluster and Scheduler are required.
type Config struct {
	Cluster    *Cluster
	Scheduler  Scheduler
	Costs      CostModel // if nil, communication is free
	Submitters []Submitter
	Changes    []Change
	// Quantum, if positive, rounds completion times up to a multiple of itself, as in round-based
	// simulators.
	Quantum Time
	// Until, if positive, stops the simulation at that time even if jobs remain.
	Until Time
	Seed  uint64
	// Observe, if non-nil, is called for every event.
	Observe func(Event)
	// Explain, if non-nil, receives the scheduler's reasons for keeping job ExplainID queued.
	Explain   func(at Time, reason string)
	ExplainID int
	// Executor, if non-nil, runs the jobs in real time. Its reports then determine when they complete,
	// and [Job.Duration] and Costs only provide the scheduler's estimates.
	Executor Executor
}

// A Submitter supplies jobs. It is called at time zero and then at each time it returns, until it
// returns Never. The jobs arrive at the time of the call; their completion times are measured from
// [Job.Submit].
type Submitter func(v *View) (jobs []*Job, next Time)

// Event reports a state change to [Config.Observe].
type Event struct {
	At Time
	// Type is "submit", "start", "stop" (preemption), "end", "cancel" or "fail" for jobs, and "up"
	// or "down" for nodes. A migration is reported as another "start". GPUs that join the
	// cluster later are reported as "down" at time zero.
	Type string
	Job  *JobState
	GPUs []GPU
	Node string
	// TimedOut reports whether an "end" is due to the job's time limit.
	TimedOut bool
}

// ErrStuck indicates that jobs are queued but no future event can start them.
var ErrStuck = errors.New("queued jobs can never be scheduled")

const (
	// maxIdleCalls limits consecutive scheduler calls that decide nothing while no events are pending.
	maxIdleCalls = 1000
	// contextCheckInterval is the number of iterations of the event loop between checks of its context.
	contextCheckInterval = 1024
)

// simulation is the state of one run. Its event loop jumps from one instant to the next:
//
//	+--> Move the clock to the first queued event or the scheduler's wakeup, whichever is
//	|    earlier. With an Executor, wait for that time or for a report.      (await)
//	|         |
//	|    Handle the report and then all events of this instant.              (handleInstant)
//	|         |
//	+--- no - Does the scheduler have to run, and are there unfinished jobs?
//	|         | yes
//	|    Call the scheduler, once for the whole instant.                     (schedule)
//	|         |
//	|    Preempt, move and start jobs as it decided.                         (apply)
//	|         |
//	+--- Recompute the rates of the affected jobs and queue their events.    (updateRates)
//
// Rates are constant between two instants, so a job's progress is computed on demand and needs no
// events of its own, unless the job has a [Progress] model. [JobState] shows the life of a job.
type simulation struct {
	config *Config
	view   View
	rand   *rand.Rand

	now    Time
	events eventQueue
	wake   Time // when the scheduler asked to be called again, or Never

	free   *Pool     // online GPUs that are not allocated
	online *Pool     // online GPUs, allocated or not
	cpus   []cpuLoad // by node; nil until a job has a CPUUsage

	// Every unfinished job is in jobs and in either waiting or running. The lists are sorted in
	// submission order.
	jobs    map[int]*JobState // by ID
	waiting jobList
	running jobList
	arrived []*JobState // submitted since the last View.Arrived
	updated []*JobState // queued jobs that changed since the last View.Updated
	moved   []*JobState // changed by the decisions that are being applied; a migration adds its job twice

	submitted        int // number of jobs submitted
	activeSubmitters int // submitters that will be called again

	totalJCT float64 // nanoseconds over all completed jobs, which can overflow Time
	result   *Result
}

// Run simulates until all jobs complete or c.Until is reached. If the scheduler fails or makes an
// invalid decision, jobs are stuck ([ErrStuck]), or ctx is canceled, Run returns a partial result
// along with the error. The result is nil if c is invalid.
func Run(ctx context.Context, c Config) (*Result, error) {
	if c.Cluster == nil || c.Scheduler == nil {
		return nil, errors.New("sim: Config.Cluster and Config.Scheduler are required")
	}
	if c.Costs == nil {
		c.Costs = &Constant{Cluster: c.Cluster}
	}

	s := newSimulation(&c)
	if err := s.queueChanges(); err != nil {
		return nil, err
	}
	s.publishOffline()

	err := s.run(ctx)
	s.result.finish(s)
	return s.result, err
}

// newSimulation returns a simulation at time zero in which every submitter is due.
func newSimulation(c *Config) *simulation {
	s := &simulation{
		config:           c,
		rand:             rand.New(rand.NewPCG(c.Seed, 0)),
		wake:             Never,
		free:             newPool(c.Cluster),
		online:           newPool(c.Cluster),
		jobs:             map[int]*JobState{},
		activeSubmitters: len(c.Submitters),
		result:           &Result{GPUs: c.Cluster.GPUs()},
	}
	s.view.s = s
	for i := range c.Submitters {
		s.events.add(event{kind: submitEvent, seq: i})
	}
	return s
}

// run is the event loop.
func (s *simulation) run(ctx context.Context) error {
	idleCalls := 0
	for iteration := 0; s.canContinue(); iteration++ {
		if iteration%contextCheckInterval == 0 && ctx.Err() != nil {
			return context.Cause(ctx)
		}

		next := min(s.wake, s.events.nextTime())
		at, report, err := s.await(ctx, next)
		if err != nil {
			return err
		}
		if s.config.Until > 0 && at > s.config.Until {
			s.setClock(s.config.Until)
			return nil
		}
		if at < 0 { // the time of an event has overflowed
			return errors.New("sim: the simulated time exceeds 292 years; check the units of the durations, or use a larger cluster")
		}
		s.setClock(at)

		mustSchedule := s.handleInstant(report)
		if !mustSchedule {
			continue
		}
		if !s.hasJobs() {
			s.wake = Never // the next arrival will call the scheduler
			continue
		}
		decided, err := s.schedule()
		if err != nil {
			return err
		}

		// A scheduler that only ever asks for another wakeup would keep the loop running forever.
		if decided || s.expectsEvents() {
			idleCalls = 0
		} else {
			idleCalls++
		}
		if idleCalls > maxIdleCalls {
			break
		}
	}

	if s.waiting.Len() > 0 {
		return s.stuckError()
	}
	return nil
}

// canContinue reports whether there is work left and a next instant to go to. Changes that come
// after the last job do not prolong the simulation.
func (s *simulation) canContinue() bool {
	if s.activeSubmitters == 0 && !s.hasJobs() {
		return false
	}
	return s.expectsEvents() || s.wake < Never
}

// hasJobs reports whether any job is queued or running.
func (s *simulation) hasJobs() bool {
	return s.waiting.Len() > 0 || s.running.Len() > 0
}

// expectsEvents reports whether anything can happen without a decision of the scheduler.
func (s *simulation) expectsEvents() bool {
	expectsReports := s.config.Executor != nil && s.running.Len() > 0
	return s.events.nextTime() < Never || expectsReports
}

// setClock moves the clock forward to at, and accounts for the GPUs that were allocated meanwhile.
func (s *simulation) setClock(at Time) {
	if s.running.Len() > 0 {
		busy := s.online.total - s.free.total
		s.result.GPUSeconds += (at - s.now).Seconds() * float64(busy)
	}
	s.now = at
}

// handleInstant processes report, which may be nil, and the events at the current time, including
// any that they queue for the same time. It reports whether the scheduler must run.
func (s *simulation) handleInstant(report *Report) bool {
	mustSchedule := s.now == s.wake
	if report != nil {
		changed := s.handleReport(report)
		mustSchedule = mustSchedule || changed
	}
	for s.events.hasEventAt(s.now) {
		e := s.events.next()
		changed := s.handle(e)
		mustSchedule = mustSchedule || changed
	}
	return mustSchedule
}

// handle processes one event and reports whether the scheduler must run.
func (s *simulation) handle(e event) bool {
	switch e.kind {
	case jobEvent:
		if e.stale() {
			return false
		}
		return s.advance(e.job)
	case submitEvent:
		return s.callSubmitter(e.seq)
	case cancelEvent:
		if e.job.Ended {
			return false
		}
		s.cancel(e.job)
	case changeEvent:
		s.applyChange(&s.config.Changes[e.seq])
	}
	return true
}

// callSubmitter submits the jobs of the submitter with the given index and queues its next call. It
// reports whether any job arrived.
func (s *simulation) callSubmitter(index int) bool {
	jobs, next := s.config.Submitters[index](&s.view)
	for _, j := range jobs {
		s.submit(j)
	}

	if next < Never {
		// The call must come at a later instant, or the current one might never end.
		s.events.add(event{at: max(next, s.now+1), kind: submitEvent, seq: index})
	} else {
		s.activeSubmitters--
	}
	return len(jobs) > 0
}

// schedule calls the scheduler and applies its decisions. It reports whether there were any.
func (s *simulation) schedule() (decided bool, err error) {
	s.result.SchedulerCalls++
	decisions, wake := s.config.Scheduler.Schedule(&s.view)
	if f, ok := s.config.Scheduler.(Failer); ok && f.Err() != nil {
		return false, fmt.Errorf("sim: %w", f.Err())
	}
	if wake <= s.now {
		return false, fmt.Errorf("sim: scheduler requested a wakeup at %v; want a time after %v", wake, s.now)
	}

	s.wake = wake
	if err := s.apply(decisions); err != nil {
		return false, err
	}
	return len(decisions) > 0, nil
}

// stuckError explains why the first queued job cannot start.
func (s *simulation) stuckError() error {
	j := s.waiting.All()[0]
	cause := "it fits on the online nodes, but the policy does not start it"
	if usable := s.online.Clone().For(j.Job).Usable(); usable < j.GPUs {
		cause = fmt.Sprintf("only %d GPUs are online and have the type, CPUs and memory it requires", usable)
	}
	return fmt.Errorf("sim: %w: %d queued, starting with job %s (%d GPUs): %s", ErrStuck, s.waiting.Len(), j.Label(), j.GPUs, cause)
}

// publish stamps e with the current time and passes it to the observers.
func (s *simulation) publish(e Event) {
	e.At = s.now
	if s.config.Executor != nil {
		s.config.Executor.Observe(e)
	}
	if s.config.Observe != nil {
		s.config.Observe(e)
	}
}
