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

// sparesVariable returns the environment entry that makes spares of the last n processes.
func sparesVariable(n int) string { return fmt.Sprint("RINGO_SPARES=", n) }

// noDumps keeps the many aborted groups of a campaign from writing their flight records.
const noDumps = "RINGO_DUMP_DIR=none"

// A fate is what may happen to a process as a result of the current faults. Faults only move it to the
// right. Once the group is complete again, all of its members are healthy.
//
//	healthy -> suspect -> fenced -> doomed
type fate int

const (
	healthy fate = iota // must stay in the group
	suspect             // may be evicted or, if it is not a member yet, fail to join
	fenced              // must be evicted, and must exit with ErrEvicted when the fault ends
	doomed              // must exit
)

// A process is one run of a rank, as the recovery oracle sees it.
type process struct {
	*harness.Rank      // nil if a launcher has started the process
	fate          fate // only the job's main goroutine uses it

	// Guarded by recoveryJob.mu.
	memberID   string // "" while the process is in Join
	last       harness.Event
	firstSteps map[int]time.Time // by generation
	hanging    bool
	exited     bool
}

func newProcess(r *harness.Rank) *process {
	return &process{Rank: r, firstSteps: map[int]time.Time{}}
}

// waiting reports whether p is a spare or a replacement that has not been admitted.
func (p *process) waiting() bool { return p.memberID == "" && !p.exited }

func (p *process) record(e harness.Event) {
	p.last = e
	if e.Kind == harness.Hanging {
		p.hanging = true
	}
	if e.Kind == harness.Joined {
		p.memberID = e.ID
	}
	if _, known := p.firstSteps[e.Generation]; e.Kind == harness.Stepped && !known {
		p.firstSteps[e.Generation] = e.Time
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
		return p.last.Kind == harness.Evicted || (p.memberID == "" && p.last.Kind == harness.GaveUp)
	}
}

// A recoveryJob is a job under the recovery oracle. One main goroutine injects faults and waits for their
// effects, while a goroutine per process records its events.
//
// Methods do not return errors. The first error cancels ctx, after which all waits return immediately.
type recoveryJob struct {
	*testbed
	fail context.CancelCauseFunc

	shape shape
	plan  harness.Plan
	size  int // of the full group

	job   *harness.Job
	ranks []*process // the latest process of each launch rank; only the main goroutine uses the slice

	mu      sync.Mutex
	history history
}

func newRecoveryJob(ctx context.Context, seed uint64, m mode, s shape) *recoveryJob {
	ctx, cancel := context.WithCancelCause(ctx)
	j := &recoveryJob{testbed: newTestbed(ctx, seed, m), fail: cancel, shape: s, plan: recoveryPlan, history: newHistory()}
	j.plan.Pause = s.pause
	j.size = s.minRanks + j.random.IntN(s.maxRanks-s.minRanks+1)
	return j
}

// run calls body on an open testbed, and returns the job's first error. It keeps the log only if there is one.
func (j *recoveryJob) run(logPath string, body func()) error {
	defer j.fail(nil) // releases ctx
	defer j.close()
	if err := j.open(logPath, j.shape.hosts); err != nil {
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

// start starts the ranks and the spares, and waits until the ranks are running.
func (j *recoveryJob) start() {
	j.job = j.newJob(jobName, j.plan, j.shape.place(j.size+j.shape.spares, j.hosts))
	j.job.Env = append(j.job.Env, noDumps, sparesVariable(j.shape.spares))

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
func (j *recoveryJob) replace(rank int, o harness.Override) {
	if err := j.job.StartWith(rank, o); err != nil {
		j.fail(err)
		return
	}
	j.ranks[rank] = j.track(j.job.Ranks[rank])
}

// track returns a process whose state follows the events of r.
func (j *recoveryJob) track(r *harness.Rank) *process {
	p := newProcess(r)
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

// members returns the processes in j.ranks that have been admitted, including those that have since exited.
func (j *recoveryJob) members() []*process {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.ranksWhere(func(p *process) bool { return p.memberID != "" })
}

// awaitSurvivors waits until the healthy ranks run without the fenced and doomed ones. A healthy process
// may be left waiting only if the group has its full size.
func (j *recoveryJob) awaitSurvivors() {
	since := time.Now()
	casualties := j.ranksWhere(func(p *process) bool { return p.fate >= fenced })

	j.await("the survivors to continue", func() bool {
		survivors := j.ranksWhere(func(p *process) bool { return p.fate == healthy && !p.waiting() })
		members := j.commonGroup(survivors, since)
		for _, p := range casualties {
			if slices.Contains(members, p.memberID) {
				return false
			}
		}

		unused := j.ranksWhere(func(p *process) bool { return p.fate == healthy && p.waiting() })
		return members != nil && (len(unused) == 0 || len(members) >= j.size)
	})
}

// restore replaces the processes that exit until the group is complete and has run for a few steps, and all
// other processes are spares.
func (j *recoveryJob) restore() {
	since := time.Now().Add(2 * j.plan.Pause)
	var running []*process
	j.await("the full group", func() bool {
		for rank, p := range j.ranks {
			if p.exited {
				j.replace(rank, harness.Override{})
			}
		}

		running = j.ranksWhere(func(p *process) bool {
			isSpare := p.waiting() && p.last.Kind == harness.Joining && p.fate < fenced
			return !isSpare
		})
		return len(running) == j.size && len(j.commonGroup(running, since)) == j.size
	})

	// The suspects among the members were not evicted. A spare may have yet to notice what it has missed.
	for _, p := range running {
		p.fate = healthy
	}
}

// stop ends the job, and checks that nothing remains on the hosts.
func (j *recoveryJob) stop() {
	if j.failed() {
		return
	}

	// Spares would take the places of ranks that leave one by one.
	expected := j.ranksWhere(func(p *process) bool { return p.fate == healthy })
	for _, p := range j.ranks {
		p.fate = doomed
		if j.shape.spares == 0 {
			p.Leave()
		}
	}
	if j.shape.spares > 0 {
		j.job.Stop()
	}

	j.await("all processes to exit", func() bool {
		return !slices.ContainsFunc(j.ranks, func(p *process) bool { return !p.exited })
	})
	if j.failed() {
		return
	}
	for _, p := range expected {
		if p.last.Kind != harness.Done { // p.last is final, so it needs no lock
			j.fail(fmt.Errorf("%w: at the end, %s %s: %s", errLostRank, p.Name, p.last.Kind, p.last.Text))
		}
	}

	leftovers, err := j.leftovers()
	j.check(err)
	if len(leftovers) > 0 {
		j.fail(fmt.Errorf("leftovers: %q", leftovers))
	}
}
