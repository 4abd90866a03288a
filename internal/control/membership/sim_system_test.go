package membership

import (
	"container/heap"
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"
)

// A scheduler runs the tasks of all simulated processes one at a time, in virtual time. All its decisions
// come from rand.
type scheduler struct {
	rand     *rand.Rand
	elapsed  time.Duration
	events   eventQueue
	posted   int // the number of events so far
	machines []*simSystem
}

// never is later than any simulation lasts.
const never = time.Duration(1 << 62)

type event struct {
	at    time.Duration
	order int
	run   func()
}

type eventQueue []event

func (q eventQueue) Len() int      { return len(q) }
func (q eventQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *eventQueue) Push(e any)   { *q = append(*q, e.(event)) }

func (q eventQueue) Less(i, j int) bool {
	return q[i].at < q[j].at || (q[i].at == q[j].at && q[i].order < q[j].order)
}

func (q *eventQueue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}

// after runs f outside any process once d has passed.
func (s *scheduler) after(d time.Duration, f func()) {
	s.posted++
	heap.Push(&s.events, event{at: s.elapsed + d, order: s.posted, run: f})
}

// upTo returns a random duration below limit.
func (s *scheduler) upTo(limit time.Duration) time.Duration {
	return time.Duration(s.rand.Int64N(int64(limit)))
}

// chance returns true once in n calls.
func (s *scheduler) chance(n int) bool { return s.rand.IntN(n) == 0 }

// step runs the next event or process, and reports whether there was one up to the given time.
func (s *scheduler) step(until time.Duration) bool {
	next := never
	var due *simSystem
	for _, m := range s.machines {
		if m.wakeAt < next && !m.paused {
			next = m.wakeAt
			due = m
		}
	}
	if len(s.events) > 0 && s.events[0].at <= next {
		next = s.events[0].at
		due = nil
	}
	if next > until {
		s.elapsed = until
		return false
	}

	s.elapsed = max(s.elapsed, next)
	if due != nil {
		due.runTasks()
	} else {
		heap.Pop(&s.events).(event).run()
	}
	return true
}

// A simSystem is the system of one simulated process. Its tasks are coroutines.
type simSystem struct {
	*scheduler
	identity  Member
	epoch     time.Time // what its clock showed at the start of the simulation
	members   int       // the number of IDs that it has handed out
	hasExited func(pid int) bool
	isHeld    func(pid int) bool

	tasks   []*task
	timers  []*timer
	current *task
	wakeAt  time.Duration // when a task or a timer may be due
	paused  bool
	held    bool // paused by a debugger
	dead    bool
}

// A task is waiting for one of three things whenever it is not running.
type task struct {
	ctx      context.Context
	signal   <-chan struct{}
	deadline time.Duration

	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool
}

type timer struct {
	at     time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc

	// The timer starts again with step, if that is positive, when it is late or paused reports true.
	step   time.Duration
	paused func() bool
}

// killed is the panic that unwinds the tasks of a process that has ended.
type killed struct{}

func (m *simSystem) now() time.Time      { return m.epoch.Add(m.elapsed) }
func (m *simSystem) exited(pid int) bool { return m.hasExited(pid) }

func (m *simSystem) newMember() Member {
	m.members++
	member := m.identity
	member.Process = uint64(member.PID)
	member.ID = fmt.Sprintf("%d.%d", member.PID, m.members)
	return member
}

func (m *simSystem) start(f func()) {
	if m.dead {
		return
	}

	t := &task{ctx: context.Background()}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil && r != (killed{}) {
				panic(r)
			}
		}()
		t.yield = yield
		f()
	})
	m.tasks = append(m.tasks, t)
	m.poke()
}

func (m *simSystem) wait(ctx context.Context, signal <-chan struct{}, deadline time.Time) {
	if m.dead {
		panic(killed{})
	}

	t := m.current
	t.ctx = ctx
	t.signal = signal
	t.deadline = never
	if !deadline.IsZero() {
		t.deadline = deadline.Sub(m.epoch)
	}
	if resumed := t.yield(struct{}{}); !resumed {
		panic(killed{})
	}
}

func (m *simSystem) withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	m.timers = append(m.timers, &timer{at: m.elapsed + d, ctx: ctx, cancel: cancel})
	return ctx, func() { cancel(nil) }
}

func (m *simSystem) withRunTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return m.withLimit(ctx, d, nil, func() bool { return false })
}

func (m *simSystem) withLimit(ctx context.Context, d time.Duration, _ error, paused func() bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	m.timers = append(m.timers, &timer{at: m.elapsed + d, ctx: ctx, cancel: cancel, step: d / 8, paused: paused})
	return ctx, func() { cancel(nil) }
}

func (m *simSystem) debugger(pid int) (string, bool) { return "gdb", m.isHeld(pid) }

// poke makes the scheduler look at the tasks, because something outside the process has changed.
func (m *simSystem) poke() { m.wakeAt = min(m.wakeAt, m.elapsed) }

// runTasks runs the tasks in random order until all are waiting.
func (m *simSystem) runTasks() {
	for _, t := range m.timers {
		switch {
		case t.at > m.elapsed:
		case t.step > 0 && (t.at < m.elapsed || t.paused()):
			t.at = m.elapsed + t.step
		default:
			t.cancel(context.DeadlineExceeded)
		}
	}

	for t := m.nextTask(); t != nil; t = m.nextTask() {
		m.current = t
		if _, more := t.resume(); !more {
			m.tasks = slices.DeleteFunc(m.tasks, func(other *task) bool { return other == t })
		}
	}

	m.timers = slices.DeleteFunc(m.timers, func(t *timer) bool { return t.ctx.Err() != nil })
	m.wakeAt = never
	for _, t := range m.timers {
		m.wakeAt = min(m.wakeAt, t.at)
	}
	for _, t := range m.tasks {
		m.wakeAt = min(m.wakeAt, t.deadline)
	}
}

// nextTask returns a task whose wait is over, or nil.
func (m *simSystem) nextTask() *task {
	first := int(m.rand.Uint32() >> 16)
	for i := range m.tasks {
		t := m.tasks[(first+i)%len(m.tasks)]
		if t.deadline <= m.elapsed || t.ctx.Err() != nil {
			return t
		}
		select {
		case <-t.signal:
			return t
		default:
		}
	}
	return nil
}

// terminate ends all tasks. None of them may be running.
func (m *simSystem) terminate() {
	m.dead = true
	for _, t := range m.tasks {
		t.stop()
	}
	m.tasks = nil
	m.machines = slices.DeleteFunc(m.machines, func(other *simSystem) bool { return other == m })
}
