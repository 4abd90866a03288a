package allreducetest

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// stopGrace is how long the ranks have to return after their context is canceled. A goroutine cannot be
// killed, so the test abandons those that take longer.
const stopGrace = 2 * time.Second

// ticksPerTimeout is the number of times that Wait looks for progress within the timeout. Counting ticks
// instead of reading a clock leaves out the time during which the process was stopped.
const ticksPerTimeout = 10

// A Cluster takes the place of the launcher for code that joins by itself, such as ddp.Join. Its
// rendezvous store outlives the ranks, so any rank can be replaced. Failures and hangs are handled as in
// [Run].
//
// Start is safe for concurrent use. Run and Wait must be called on the goroutine that runs the test.
type Cluster struct {
	t        testing.TB
	settings settings
	store    *rdzv.Memory
	driver   transport.Driver
	log      *testLog

	// ctx is the parent of the ranks' contexts. It is canceled by the first failure.
	ctx    context.Context
	cancel context.CancelFunc

	// mu guards the fields below, and the mutable fields of the processes and faults.
	mu          sync.Mutex
	changed     sync.Cond  // broadcast when a waiter's condition may have changed, and when ctx is canceled
	processes   []*process // in the order of their start
	firstFailed *process   // the one whose failure or t.Skip canceled ctx, if any
	events      uint64     // counts everything that shows progress
	groups      map[string]groupProgress
	stopping    bool // a hang has been reported, so later errors are its consequences
	waited      bool // Wait has covered all processes
}

// NewCluster returns a cluster without ranks. It is shut down when the test ends.
func NewCluster(t testing.TB, options ...Option) *Cluster {
	t.Helper()

	s := settings{timeout: DefaultTimeout}
	for _, apply := range options {
		apply(&s)
	}
	if err := s.validate(); err != nil {
		t.Fatalf("allreducetest: %v", err)
	}

	c := &Cluster{
		t:        t,
		settings: s,
		store:    rdzv.NewMemory(),
		driver:   s.driver(t.Context()),
		log:      &testLog{w: t.Output()},
		groups:   map[string]groupProgress{},
		waited:   true, // there is no process to wait for yet
	}
	c.changed.L = &c.mu
	c.ctx, c.cancel = context.WithCancel(t.Context())
	context.AfterFunc(c.ctx, c.wake)

	t.Cleanup(c.close)
	return c
}

// Run starts the ranks 0 to n-1 with f and calls [Cluster.Wait].
func (c *Cluster) Run(n int, f func(ctx context.Context, config allreduce.Config) error) {
	c.t.Helper()
	if n < 1 {
		c.t.Fatalf("allreducetest: number of ranks is %d, want at least 1", n)
	}

	for rank := range n {
		c.Start(rank, n, f)
	}
	c.Wait()
}

// Start calls f on a new goroutine, as if a launcher had started one rank of a job of the given size. f must
// pass config to allreduce.Join. The groups that f leaves open are closed when it returns. The cluster follows
// the rank's progress through config.Observer, so f must not replace that field. To add an Observer, combine
// the two with observe.Multi.
//
// A running rank may call Start to add or replace a rank. [FailRank] and [DelayRank] apply only to the first
// start of a rank, and not to its replacement.
func (c *Cluster) Start(rank, size int, f func(ctx context.Context, config allreduce.Config) error) {
	ctx, cancel := context.WithCancel(c.ctx)
	p := &process{
		cluster: c,
		rank:    rank,
		store:   c.store.Client(),
		cancel:  cancel,
	}

	c.mu.Lock()
	p.restarted = slices.ContainsFunc(c.processes, func(q *process) bool { return q.rank == rank })
	c.processes = append(c.processes, p)
	c.waited = false
	c.mu.Unlock()

	go p.run(func() error { return f(ctx, c.configOf(p, size)) })
}

func (c *Cluster) configOf(p *process, size int) allreduce.Config {
	config := allreduce.Config{
		Rank:      p.rank,
		WorldSize: size,
		Store:     p.store,
		Drivers:   []transport.Driver{c.driver},
		Logger:    slog.New(slog.NewTextHandler(c.log, nil)),
	}
	for _, configure := range c.settings.configure {
		configure(&config)
	}

	config.Observer = observe.Multi(p, config.Observer)
	testhook.Install(&config, p)
	return config
}

// Wait waits until all ranks have returned, including those that are started meanwhile. If a rank fails
// or hangs, it reports the rank and stops the test like t.Fatal.
func (c *Cluster) Wait() {
	c.t.Helper()

	hung := !c.awaitWhileProgressing()
	var problems []string
	if hung {
		problems = append(problems, c.describeHang()) // before the cancellation unblocks the ranks
		c.stop()
	}
	c.awaitStop()

	problems = append(problems, c.describeFailures()...)
	skipped := c.t.Skipped()
	if !hung && !skipped { // the report of a hang already says what each rank is doing
		problems = append(problems, c.describeUnfinished()...)
	}
	if len(problems) == 0 && !skipped { // ranks that were stopped early may not have reached their faults
		problems = c.describeMistakes()
	}

	for _, problem := range problems {
		c.t.Errorf("allreducetest: %s", problem)
	}
	if len(problems) > 0 {
		c.t.FailNow()
	}
	if skipped { // by a rank, which has ended only its own goroutine
		c.t.SkipNow()
	}
}

// awaitWhileProgressing waits until all ranks have returned or crashed, or one has failed. It returns
// false if they make no progress for the timeout.
func (c *Cluster) awaitWhileProgressing() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	tick := c.settings.timeout / ticksPerTimeout
	finished := func() bool { return c.ctx.Err() != nil || !slices.ContainsFunc(c.processes, (*process).alive) }

	for idleTicks := 0; idleTicks < ticksPerTimeout; {
		before := c.events
		if c.awaitFor(tick, finished) {
			return true
		}

		idleTicks++
		if c.events != before {
			idleTicks = 0
		}
		// Before giving up, carry out a crash that is waiting for peers. It may unblock them.
		if idleTicks == ticksPerTimeout && c.forceCrash() {
			idleTicks = 0
		}
	}
	return false
}

// stop cancels the ranks after a hang.
func (c *Cluster) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.stopping = true
	c.cancel()
}

// awaitStop releases the crashed ranks and gives all ranks stopGrace to return.
func (c *Cluster) awaitStop() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.waited = true
	for _, p := range c.processes {
		p.release()
	}
	c.awaitFor(stopGrace, func() bool { return len(c.unfinished()) == 0 })
}

// unfinished returns the processes whose function has not returned. The caller holds c.mu.
func (c *Cluster) unfinished() []*process {
	return slices.DeleteFunc(slices.Clone(c.processes), func(p *process) bool { return p.returned })
}

// awaitFor waits for at most d until done returns true, and returns its last result. The caller holds
// c.mu, which is released while it waits.
func (c *Cluster) awaitFor(d time.Duration, done func() bool) bool {
	deadline := time.Now().Add(d)
	timer := time.AfterFunc(d, c.wake)
	defer timer.Stop()

	for !done() {
		if !time.Now().Before(deadline) {
			return false
		}
		c.changed.Wait()
	}
	return true
}

// wake makes the waiters check their conditions. Taking the lock ensures that none of them is between
// its check and its wait.
func (c *Cluster) wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.changed.Broadcast()
}

// close runs when the test ends.
func (c *Cluster) close() {
	c.mu.Lock()
	waited := c.waited
	c.mu.Unlock()

	c.cancel()
	if !waited {
		c.awaitStop()
		if !c.t.Failed() && !c.t.Skipped() {
			c.t.Error("allreducetest: the test started ranks but did not call Cluster.Wait")
		}
	}

	c.store.Close()
	c.log.close()
}

// A testLog forwards the ranks' log to the test until the test ends. Abandoned ranks may log later, which
// package testing would answer with a panic.
type testLog struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *testLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(b)
}

func (l *testLog) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.w = io.Discard
}
