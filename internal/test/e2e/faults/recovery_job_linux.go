package faults

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

const (
	peerTimeout  = 4 * time.Second
	opTimeout    = 2 * peerTimeout
	phaseTimeout = 10 * peerTimeout // a phase of a recovery that takes longer counts as a hang
	stepPause    = 100 * time.Millisecond
)

// recoveryPlan is a mostly idle training loop, so that many jobs can run at once. It recovers from every
// error, and its message sizes cover several algorithms.
var recoveryPlan = harness.Plan{
	Steps:       harness.Endless,
	Elements:    []int{20, 2000, 20, 40_000},
	Pause:       stepPause,
	PeerTimeout: peerTimeout,
	OpTimeout:   opTimeout,
	Shrink:      true,
	Agree:       true,
	Grow:        true,
}

// noDumps keeps the many aborted groups of a campaign from writing their flight records.
const noDumps = "RINGO_DUMP_DIR=none"

// A fate is what may happen to a process as a result of the current faults. Faults only move it to the
// right. Once the group is complete again, all of its processes are healthy.
//
//	healthy -> suspect -> fenced -> doomed
type fate int

const (
	healthy fate = iota // must stay in the group
	suspect             // may be evicted
	fenced              // must be evicted, and must exit with ErrEvicted when the fault ends
	doomed              // must exit
)

// A process is one run of a rank, as the recovery oracle sees it.
type process struct {
	*harness.Rank      // nil if a launcher has started the process
	fate          fate // only the job's main goroutine uses it

	// Guarded by recoveryJob.mu.
	memberID  string
	last      harness.Event
	firstStep harness.Event // of the latest generation that completed one
	exited    bool
}

func (p *process) record(e harness.Event) {
	p.last = e
	if e.Kind == harness.Joined {
		p.memberID = e.ID
	}
	if e.Kind == harness.Stepped && e.Generation != p.firstStep.Generation {
		p.firstStep = e
	}
}

// mayHaveExited reports whether the faults justify the exit of p, given its last event.
func (p *process) mayHaveExited() bool {
	switch p.fate {
	case healthy:
		return false
	case doomed:
		return true
	default: // suspect or fenced
		return p.last.Kind == harness.Evicted
	}
}

// A recoveryJob is a job under the recovery oracle. One main goroutine injects faults and waits for their
// effects, while a goroutine per process records its events.
//
// Methods do not return errors. The first error cancels ctx, after which all waits return immediately.
type recoveryJob struct {
	*testbed
	fail context.CancelCauseFunc

	job   *harness.Job
	ranks []*process // the latest process of each launch rank; only the main goroutine uses the slice

	mu      sync.Mutex
	history history
}

func newRecoveryJob(ctx context.Context, seed uint64, m mode) *recoveryJob {
	ctx, cancel := context.WithCancelCause(ctx)
	return &recoveryJob{testbed: newTestbed(ctx, seed, m), fail: cancel, history: newHistory()}
}

// run calls body on a testbed with the given number of hosts, and returns the job's first error. It keeps
// the log only if there is one.
func (j *recoveryJob) run(logPath string, hosts int, body func()) error {
	defer j.fail(nil) // releases ctx
	defer j.close()
	if err := j.open(logPath, hosts); err != nil {
		return err
	}

	body()
	if !j.failed() {
		return os.Remove(logPath)
	}

	cause := context.Cause(j.ctx)
	j.log.Print("FAILED: ", cause)
	j.dumpStacks()
	return fmt.Errorf("%w (see %s)", cause, logPath)
}

// dumpStacks makes the ranks write their goroutines to the log and exit.
func (j *recoveryJob) dumpStacks() {
	for _, p := range j.ranks {
		p.Signal(syscall.SIGQUIT)
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, p := range j.ranks {
		_, _ = p.Wait(ctx) // it may be frozen
	}
}

func (j *recoveryJob) failed() bool { return j.ctx.Err() != nil }

// check fails the job unless err is nil.
func (j *recoveryJob) check(err error) {
	if err != nil {
		j.fail(err)
	}
}

// start starts the ranks, in round-robin order, and waits until they are running.
func (j *recoveryJob) start(size int) {
	var hosts []*testhosts.Host
	for rank := range size {
		hosts = append(hosts, j.hosts[rank%len(j.hosts)])
	}
	j.job = j.newJob(jobName, recoveryPlan, hosts)
	j.job.Env = append(j.job.Env, noDumps)

	if err := j.job.StartAll(); err != nil {
		j.fail(err)
		return
	}
	for _, r := range j.job.Ranks {
		j.ranks = append(j.ranks, j.track(r))
	}
	j.restore()
}

// replace starts a new process for a launch rank.
func (j *recoveryJob) replace(rank int) {
	if err := j.job.Start(rank); err != nil {
		j.fail(err)
		return
	}
	j.ranks[rank] = j.track(j.job.Ranks[rank])
}

// track returns a process whose state follows the events of r.
func (j *recoveryJob) track(r *harness.Rank) *process {
	p := &process{Rank: r}
	j.followers.Go(func() {
		j.checkOutput(r, p.record)

		j.mu.Lock()
		defer j.mu.Unlock()
		p.exited = true
	})
	return p
}

// checkOutput checks the output of r until it exits. It passes each event to record, with j.mu held.
func (j *recoveryJob) checkOutput(r *harness.Rank, record func(harness.Event)) {
	r.Follow(func(line string) {
		// Even a doomed process, whose exit is expected, must not crash by itself.
		if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ") {
			j.fail(fmt.Errorf("%s: %s", r.Name, line))
		}
		e, ok := harness.ParseEvent(line)
		if !ok {
			return
		}

		j.mu.Lock()
		defer j.mu.Unlock()
		j.check(j.history.add(e))
		record(e)
	})
}

// await polls done, with j.mu held, until it returns true. It fails the job on a timeout or if a rank
// exits without justification.
func (j *recoveryJob) await(what string, done func() bool) {
	j.log.Print("waiting for ", what)
	deadline := time.Now().Add(phaseTimeout)
	for !j.failed() {
		if j.poll(done) {
			return
		}
		if time.Now().After(deadline) {
			j.fail(fmt.Errorf("%w: waited %v for %s", errHang, phaseTimeout, what))
		}
		j.sleep(20 * time.Millisecond)
	}
}

// poll checks the exits before it calls done, which may replace the processes that have exited.
func (j *recoveryJob) poll(done func() bool) bool {
	j.mu.Lock()
	defer j.mu.Unlock()

	for _, p := range j.ranks {
		if p.exited && !p.mayHaveExited() {
			j.fail(fmt.Errorf("%w: %s %s: %s", errLostRank, p.Name, p.last.Kind, p.last.Text))
			return false
		}
	}
	return done()
}

// commonGroup returns the member IDs of the group in which all of processes are running, or nil if there
// is none. A process is running if its last event is a step after since. The caller must hold j.mu.
func (j *recoveryJob) commonGroup(processes []*process, since time.Time) []string {
	if len(processes) == 0 {
		return nil
	}

	generation := processes[0].last.Generation
	for _, p := range processes {
		running := p.last.Kind == harness.Stepped && !p.last.Time.Before(since)
		if !running || p.last.Generation != generation {
			return nil
		}
	}
	return j.history.members[generation]
}

// ranksWhere returns the processes in j.ranks that satisfy keep.
func (j *recoveryJob) ranksWhere(keep func(*process) bool) []*process {
	var kept []*process
	for _, p := range j.ranks {
		if keep(p) {
			kept = append(kept, p)
		}
	}
	return kept
}

// awaitSurvivors waits until the healthy ranks run without the fenced and doomed ones.
func (j *recoveryJob) awaitSurvivors() {
	since := time.Now()
	survivors := j.ranksWhere(func(p *process) bool { return p.fate == healthy })
	casualties := j.ranksWhere(func(p *process) bool { return p.fate >= fenced })

	j.await("the survivors to continue", func() bool {
		members := j.commonGroup(survivors, since)
		for _, p := range casualties {
			if slices.Contains(members, p.memberID) {
				return false
			}
		}
		return members != nil
	})
}

// restore replaces the ranks that exit until the group is complete and has run for a few steps.
func (j *recoveryJob) restore() {
	since := time.Now().Add(2 * stepPause)
	j.await("the full group", func() bool {
		for rank, p := range j.ranks {
			if p.exited {
				j.replace(rank)
			}
		}
		return len(j.commonGroup(j.ranks, since)) == len(j.ranks)
	})

	// The ranks that exited have been replaced, and the suspects that remain were not evicted.
	for _, p := range j.ranks {
		p.fate = healthy
	}
}

// stop makes all ranks leave and checks that nothing remains on their hosts.
func (j *recoveryJob) stop() {
	if j.failed() {
		return
	}

	for _, p := range j.ranks {
		p.fate = doomed
		p.Leave()
	}
	j.await("all ranks to leave", func() bool {
		left := j.ranksWhere(func(p *process) bool { return p.exited && p.last.Kind == harness.Done })
		return len(left) == len(j.ranks)
	})

	leftovers, err := j.leftovers()
	j.check(err)
	if len(leftovers) > 0 {
		j.fail(fmt.Errorf("leftovers: %q", leftovers))
	}
}
