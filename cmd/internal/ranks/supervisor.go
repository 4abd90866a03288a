// Package ranks launches and supervises the processes of a job, one per rank.
package ranks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// Supervisor starts, restarts and terminates the processes of a job.
//
// The job as a whole is in one of five states. The goroutine that calls Run and Flush makes all
// transitions, so there is no lock. Run returns, in any state, when the last process has exited and
// its output has ended.
//
//	  running ----------------------------------+
//	     |  a rank fails and is not restarted   |
//	     v  (unless KeepGoing is set)           |  the first SIGINT, SIGTERM or SIGHUP:
//	  failing ----------------------------------+  forward it and allow SignalGrace
//	     |  FailureGrace expires:               |
//	     v  send SIGTERM and allow killGrace    |
//	terminating <-------------------------------+
//	     |  the grace period expires, or a second signal arrives:
//	     v  send SIGKILL
//	  killed
//
// A running job goes to finishing when only extra processes remain, which no member can admit any
// more. They have finishGrace to exit, and then the job goes to terminating. If one of them has turned
// out to be a member by then, the job is running again.
//
// A process that the running job has refused neither fails the job nor is restarted, since its replacement
// would be refused too. Its rank stays vacant until all members have failed. It then starts again without
// using up a restart, because the first Join of the next run waits for all ranks.
//
// A process that the running job has excluded may be killed, and then fails like any other; see killExcluded.
//
// A running job also goes to terminating if a process has waited for FailureGrace for a rank that has exited
// with status 0, and that nothing will replace; see EarlyExit.
//
// The first signal leads to terminating from every state, with a new grace period. The job goes
// straight to killed if OnExit returns false or one of the initial ranks cannot be started.
type Supervisor struct {
	// Ranks is the initial number of ranks. The last Spares of them are spares, which requires KeepGoing.
	Ranks, Spares int
	// MaxRanks is the number up to which AddSignal adds ranks.
	MaxRanks int
	// OnAdd is called with the result of each AddSignal. It is required if Run receives that signal.
	OnAdd func(rank int, err error)
	// Command returns the command for each start or restart of a rank. Stdout and Stderr may be
	// LineWriters. The Supervisor closes ExtraFiles after starting the process.
	Command func(rank int) (*exec.Cmd, error)
	// Remote holds the other hosts. It may be nil if there are none.
	Remote Remote
	// Restarts is the total number of restarts allowed.
	Restarts int
	// KeepGoing keeps the other ranks running after a failure without a restart.
	KeepGoing bool
	// Reporting applies to all processes. Run sets it to RequiredReporting if the job can lose or gain ranks.
	Reporting Reporting
	// FailureGrace and SignalGrace are the times allowed for ranks to exit after a failure and
	// after a signal, respectively. FailureGrace is also the Local.Grace of this host.
	FailureGrace, SignalGrace time.Duration
	// OnReaped, if non-nil, is called from another goroutine as soon as a local process has exited.
	OnReaped func(pid int)
	// OnExit, if non-nil, is called for each process that exits. Returning false kills all ranks.
	OnExit func(o Outcome, restarted bool) bool
	// OnReturn, if non-nil, is called with the result of each attempt to start a refused rank again.
	OnReturn func(rank int, err error)
	// OnEarlyExit, if non-nil, is called when a process begins to wait for a rank that has exited too early.
	OnEarlyExit func(e EarlyExit)
	// OnCutOff, if non-nil, is called for each process whose Ending has CutOff set.
	OnCutOff func(o Outcome)
	// OnStop, if non-nil, is called with a sentence that gives the reason whenever ranks are told to exit.
	OnStop func(message string)
	// Watchdog, if non-nil, kills the local ranks if this process is killed.
	Watchdog *Watchdog

	state    jobState
	deadline time.Time // end of the grace period; zero unless the state is finishing, failing or terminating
	finishBy time.Time // how far the state finishing may extend the deadline

	local Local

	processes []*supervised // by rank; nil unless the rank is running
	alive     int           // number of running processes
	exits     chan Outcome  // receives the outcome of each process from the goroutine that waits for it
	outcomes  []Outcome     // by rank
	roster    roster
	tolerant  bool // the job may survive the failure of a member
	failed    bool // the job has entered the state failing, or earlyExit has ended it
	finished  bool // the job has entered the state finishing, and has not resumed

	undrained map[Process]bool // the processes, running or not, whose output has not ended
	drains    chan drain       // receives each of them after its outcome has been sent to exits

	earlyExit *EarlyExit // that has ended the job, or nil
	waitEnds  time.Time  // when an early exit will end the job; zero unless a process is waiting because of one

	canceled      <-chan struct{} // Done of Run's context; nil once the cancellation has been handled
	firstSignal   syscall.Signal  // the first termination signal that this process received, or 0
	firstSignalAt time.Time
}

// supervised is a running process of the job.
type supervised struct {
	Process
	extra bool // a spare, a replacement or an added rank

	excludedFor      time.Duration // without a sign of life; see findOverdue
	lastAlive        int           // notify.Evictions.Alive at the previous check
	killedAsExcluded bool
}

// A drain is the end of the output of a process.
type drain struct {
	process Process
	outcome Outcome
	Ending
}

// jobState is a state in the diagram of [Supervisor].
type jobState int

const (
	running     jobState = iota // failed ranks may be restarted, and ranks may be added
	finishing                   // no member is left, and the other processes have time to notice that
	failing                     // the other ranks have time to notice a failure and exit
	terminating                 // the ranks were sent a termination signal
	killed                      // the ranks were sent SIGKILL
)

// AddSignal makes a Supervisor start another rank. Gunicorn and Unicorn use the same signal.
const AddSignal = syscall.SIGTTIN

// repeatInterval is the time in which a repeated signal counts as one. timeout(1), for example,
// signals both its child and its process group.
const repeatInterval = time.Second

// Notify returns a channel that receives signals, SIGTSTP and SIGCONT. Ignored signals, such as
// SIGHUP under nohup, stay ignored.
func Notify(signals ...os.Signal) chan os.Signal {
	caught := make(chan os.Signal, 8)
	for _, s := range append(signals, syscall.SIGTSTP, syscall.SIGCONT) {
		if !signal.Ignored(s) {
			signal.Notify(caught, s)
		}
	}
	return caught
}

// killGrace is the delay between SIGTERM and SIGKILL after FailureGrace expires.
const killGrace = 2 * time.Second

// finishGrace is the time in which a waiting spare learns that the job has finished. A process that has learned
// it may still have work to do, and gets FailureGrace if that is longer.
const finishGrace = time.Second

// recheckInterval is how often the Supervisor looks for early exits and excluded processes, and checks whether the
// job is over besides after each exit. The part of a remote process may arrive after the exits of those that have
// finished without it.
const recheckInterval = time.Second

// Run starts the ranks and waits for them. For each rank, it returns the outcome of the last process that
// was not unused, or a successful one if all were. It forwards signals to the ranks and treats cancellation
// of ctx as SIGTERM. A second termination signal kills the ranks. Run returns an error only if the
// initial ranks cannot be started.
func (c *Supervisor) Run(ctx context.Context, signals <-chan os.Signal) ([]Outcome, error) {
	if c.Remote == nil {
		c.Remote = noRemote{}
	}
	c.local = Local{Grace: c.FailureGrace, OnReaped: c.OnReaped, Watchdog: c.Watchdog}
	for rank := range c.Ranks {
		if c.isLocal(rank) {
			c.local.Ranks++
		}
	}

	c.processes = make([]*supervised, c.Ranks)
	c.exits = make(chan Outcome) // unbuffered, so that the drain of a process cannot overtake its exit
	c.undrained = map[Process]bool{}
	c.drains = make(chan drain)
	c.outcomes = make([]Outcome, c.Ranks)
	c.canceled = ctx.Done()

	c.tolerant = c.Restarts > 0 || c.KeepGoing
	if membersCanChange := c.tolerant || c.MaxRanks > c.Ranks; membersCanChange {
		c.Reporting = RequiredReporting
	}

	if err := c.startAll(signals); err != nil {
		c.killAndWait()
		return nil, err
	}
	c.supervise(signals)
	return c.outcomes, nil
}

// Completed reports, after Run, whether the job has succeeded despite any failures among the outcomes:
// none of them has ended the job, and all members of its last group have exited with status 0.
func (c *Supervisor) Completed() bool {
	// A member that has left before the last group may outlast it. It must not matter which exits first.
	failsJob := func(o Outcome) bool {
		return o.Failed() && !o.Part.Refused && c.roster.needs(o.Rank, o.Part) && (o.Stopped || !c.tolerant)
	}
	return c.roster.hasSucceeded() && !c.failed && !slices.ContainsFunc(c.outcomes, failsJob)
}

// startAll starts the initial ranks. That can take seconds, so it handles signals meanwhile, and skips
// the remaining ranks after a termination signal.
func (c *Supervisor) startAll(signals <-chan os.Signal) error {
	for rank := range c.Ranks {
		c.pollSignals(signals)
		for c.state == running && c.isLocal(rank) && !c.local.MayStart() {
			time.Sleep(ThrottleInterval)
			c.pollSignals(signals)
		}

		if c.state != running {
			c.outcomes[rank] = Outcome{Rank: rank, Status: -1, Signal: c.firstSignal, Stopped: true}
			continue
		}
		if err := c.start(rank, c.isSpare(rank)); err != nil {
			return fmt.Errorf("start rank %d: %w", rank, err)
		}
	}
	return nil
}

// pollSignals handles a pending signal or the cancellation of Run's context.
func (c *Supervisor) pollSignals(signals <-chan os.Signal) {
	select {
	case s := <-signals:
		c.handleSignal(s.(syscall.Signal))
	case <-c.canceled:
		c.handleCancellation()
	default:
	}
}

// supervise handles exits, signals and the ends of grace periods until no process and no output is left.
func (c *Supervisor) supervise(signals <-chan os.Signal) {
	graceTimer := time.NewTimer(0)
	recheck := time.NewTicker(recheckInterval)
	defer recheck.Stop()

	for len(c.undrained) > 0 {
		// The previous event may have set, moved or cleared the deadline.
		graceTimer.Stop()
		if !c.deadline.IsZero() {
			graceTimer.Reset(time.Until(c.deadline))
		}

		select {
		case o := <-c.exits:
			c.handleExit(o)
		case d := <-c.drains:
			c.handleDrain(d)
		case s := <-signals:
			c.handleSignal(s.(syscall.Signal))
		case <-c.canceled:
			c.handleCancellation()
		case <-graceTimer.C:
			c.handleDeadline()
		case <-recheck.C:
			if c.roster.incomplete {
				c.finishIfOver()
			}
			c.killExcluded()
			c.checkEarlyExits()
		}
	}
}

// parts returns the part of each rank, which is zero unless the rank is running.
func (c *Supervisor) parts() []notify.State {
	parts := make([]notify.State, len(c.processes))
	for rank, p := range c.processes {
		if p != nil {
			parts[rank] = p.Part()
		}
	}
	return parts
}

// mostProcesses returns the number of processes that are running or can still be added.
func (c *Supervisor) mostProcesses() int { return c.alive + max(c.MaxRanks-len(c.processes), 0) }

// isSpare reports whether rank was launched as a spare.
func (c *Supervisor) isSpare(rank int) bool { return rank >= c.Ranks-c.Spares && rank < c.Ranks }

func (c *Supervisor) isLocal(rank int) bool { return c.Remote.Host(rank) == nil }

// start starts a process for rank, and a goroutine that reports to c.exits and c.drains. extra is false
// for the processes that form the first group.
func (c *Supervisor) start(rank int, extra bool) error {
	cmd, err := c.Command(rank)
	if err != nil {
		return err
	}
	var host Host = &c.local
	if !c.isLocal(rank) {
		host = c.Remote.Host(rank)
	}
	p, err := host.Start(rank, cmd, c.Reporting)
	if err != nil {
		return err
	}

	c.processes[rank] = &supervised{Process: p, extra: extra}
	c.alive++
	c.undrained[p] = true
	go func() {
		o := p.Wait()
		c.exits <- o
		c.drains <- drain{process: p, outcome: o, Ending: p.Drain()}
	}()
	return nil
}

// add starts rank, which is the next unused one.
func (c *Supervisor) add(rank int) error {
	if rank >= c.MaxRanks {
		return fmt.Errorf("the limit is %d ranks", c.MaxRanks)
	}
	if c.state != running || c.alive == 0 {
		return errors.New("the job is ending")
	}

	c.processes = append(c.processes, nil)
	if err := c.start(rank, true); err != nil {
		c.processes = c.processes[:rank]
		return err
	}
	c.outcomes = append(c.outcomes, Outcome{})
	return nil
}

// isOver reports whether the running processes have no job to work on: none may be a member or is expected
// in the first group, and they cannot form a new one.
func (c *Supervisor) isOver() bool {
	onlySpares := c.Spares > 0
	for rank, p := range c.processes {
		if p == nil {
			continue
		}
		if c.mayHaveWork(rank) {
			return false
		}
		if !c.isSpare(rank) {
			onlySpares = false
		}
	}
	return c.roster.incomplete || onlySpares
}

// mayHaveWork reports whether the running process of rank may be a member, or is expected in the first group.
func (c *Supervisor) mayHaveWork(rank int) bool {
	p := c.processes[rank]
	part := p.Part()
	isExpected := !p.extra && !part.IsMember()
	return isExpected || c.roster.needs(rank, part) || c.roster.mayBeMember(part)
}

// Flush waits after Run until p has written all output, and returns the first write error. It gives up
// only after a termination signal: when SignalGrace expires, or shortly after a second signal.
func (c *Supervisor) Flush(p *Printer, signals <-chan os.Signal) error {
	for {
		var expired <-chan time.Time
		if c.firstSignal != 0 {
			// Even if the grace period is over, the reader gets a second to take the rest.
			expired = time.After(max(time.Until(c.deadline), time.Second))
		}

		select {
		case <-p.drained(0):
			return p.Flush()
		case s := <-signals:
			c.handleSignal(s.(syscall.Signal))
		case <-expired:
			return errors.New("stopped by a signal before the reader took all of it")
		}
	}
}

// handleExit records o. It restarts the rank or starts a grace period, as o and the settings require.
func (c *Supervisor) handleExit(o Outcome) {
	o.Excluded = c.processes[o.Rank].killedAsExcluded && o.Signal == syscall.SIGKILL
	c.processes[o.Rank] = nil
	c.alive--

	o.Unused = c.isUnused(o)
	c.roster.recordExit(o)
	if !o.Unused {
		c.outcomes[o.Rank] = o
	}

	// A replacement is of no use if nobody is left to admit it or to start again with it.
	tooLate := c.roster.incomplete && c.isOver()
	needsReplacement := o.Failed() && !o.Unused && !o.Part.Refused && c.state == running && !tooLate
	restarted := false
	if needsReplacement && c.Restarts > 0 {
		o.RestartErr = c.start(o.Rank, true)
		restarted = o.RestartErr == nil // otherwise o stands as a failure without a restart
	}
	if restarted {
		c.Restarts--
	} else if !o.Part.Refused { // a refused rank may still return
		c.roster.recordFinal(o)
	}

	if c.OnExit != nil {
		keepOthers := c.OnExit(o, restarted)
		if !keepOthers {
			c.kill(fmt.Sprintf("the job cannot go on without rank %d", o.Rank))
		}
	}

	failsJob := needsReplacement && !restarted && !c.KeepGoing
	if failsJob && c.state == running {
		c.state = failing
		c.deadline = time.Now().Add(c.FailureGrace)
		c.failed = true
	}
	if c.startsAgain(o.Part.Lost) {
		c.returnRefused()
	}
	c.finishIfOver()
}

// handleDrain completes the outcome of a process whose output has ended.
func (c *Supervisor) handleDrain(d drain) {
	delete(c.undrained, d.process)

	if recorded := &c.outcomes[d.outcome.Rank]; recorded.PID == d.outcome.PID {
		recorded.LastOutput = d.LastOutput
	}
	if d.CutOff && c.OnCutOff != nil {
		c.OnCutOff(d.outcome)
	}
}

// startsAgain reports whether the job has lost all members, and their replacements can form a new first group
// once the refused ranks return. The ranks in lost are no members, whatever they have last reported.
func (c *Supervisor) startsAgain(lost []int) bool {
	if c.state != running || c.roster.incomplete {
		return false
	}

	anyWaits := false
	for rank, p := range c.processes {
		isRequired := rank < c.Ranks-c.Spares
		if p == nil {
			if isRequired && !c.isVacant(rank) {
				return false
			}
			continue
		}

		part := p.Part()
		isMember := part.IsMember() && !part.Refused && !slices.Contains(lost, rank)
		isExpected := !p.extra && !part.IsMember()
		if isMember || isExpected {
			return false
		}
		if isRequired && !part.Refused {
			anyWaits = true
		}
	}
	return anyWaits
}

// isVacant reports whether the last process of rank was refused.
func (c *Supervisor) isVacant(rank int) bool {
	return c.processes[rank] == nil && c.outcomes[rank].Part.Refused
}

// returnRefused starts the vacant ranks again, except for added ones, which are not part of a first group.
func (c *Supervisor) returnRefused() {
	for rank := range c.Ranks {
		if !c.isVacant(rank) {
			continue
		}

		err := c.start(rank, true)
		if err != nil && !c.isSpare(rank) {
			c.roster.incomplete = true
		}
		if c.OnReturn != nil {
			c.OnReturn(rank, err)
		}
	}
}

// isUnused returns the value of o.Unused.
func (c *Supervisor) isUnused(o Outcome) bool {
	if o.Part.Finished {
		return true
	}
	return c.finished && !c.roster.needs(o.Rank, o.Part)
}

// finishIfOver moves a running job to the state finishing if only extra processes remain.
func (c *Supervisor) finishIfOver() {
	if c.state == running && c.isOver() {
		c.state = finishing
		c.deadline = time.Now().Add(finishGrace)
		c.finishBy = time.Now().Add(c.FailureGrace)
		c.finished = true
	}
}

// handleSignal acts on a signal that this process has received.
func (c *Supervisor) handleSignal(s syscall.Signal) {
	switch s {
	case syscall.SIGTSTP: // Ctrl-Z: suspend the ranks, then this process
		c.eachProcess(func(p Process) { p.Forward(syscall.SIGSTOP) })
		c.Remote.SetSuspended(true)
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	case syscall.SIGCONT:
		c.Remote.SetSuspended(false)
		c.eachProcess(func(p Process) { p.Forward(s) })
	case AddSignal:
		rank := len(c.processes)
		err := c.add(rank)
		c.OnAdd(rank, err)
	case syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP:
		c.handleTerminationSignal(s)
	default:
		c.eachProcess(func(p Process) { p.Forward(s) })
	}
}

// handleTerminationSignal forwards the first such signal to the ranks, and kills them on the second.
func (c *Supervisor) handleTerminationSignal(s syscall.Signal) {
	if c.firstSignal == 0 {
		c.firstSignal = s
		c.firstSignalAt = time.Now()
		c.signalLeftovers(s)
		c.terminate(s, c.SignalGrace, "the launcher has received that signal")
		return
	}

	isDuplicate := s == c.firstSignal && time.Since(c.firstSignalAt) <= repeatInterval
	if !isDuplicate {
		c.kill("the launcher has received a second signal")
		c.Remote.Abandon()
	}
}

// handleCancellation treats the cancellation of Run's context as one SIGTERM.
func (c *Supervisor) handleCancellation() {
	c.canceled = nil // the closed channel would be ready in every select
	c.handleTerminationSignal(syscall.SIGTERM)
}

// handleDeadline escalates to SIGTERM, then SIGKILL, when a grace period ends.
func (c *Supervisor) handleDeadline() {
	switch {
	case c.state == finishing && !c.isOver():
		c.state = running
		c.deadline = time.Time{}
		c.finished = false
	case c.state == finishing && c.anyHasLeftJoin() && time.Now().Before(c.finishBy):
		c.deadline = time.Now().Add(recheckInterval)
	case c.state == finishing:
		c.dismiss()
	case c.state == failing:
		c.terminate(syscall.SIGTERM, killGrace, fmt.Sprintf("still running %v after the job has failed", c.FailureGrace))
	default:
		c.kill("still running at the end of the grace period")
	}
}

// anyHasLeftJoin reports whether an extra process is doing more than waiting, because its Join has returned ErrFinished.
func (c *Supervisor) anyHasLeftJoin() bool {
	hasReturned := func(p *supervised) bool { return p != nil && p.Part().Finished }
	return slices.ContainsFunc(c.processes, hasReturned)
}

// dismiss terminates the processes that remain when the job is over.
func (c *Supervisor) dismiss() {
	reason := "no member is left to admit a spare or a replacement"
	wasMember := func(p *supervised) bool { return p != nil && p.Part().IsMember() }
	if slices.ContainsFunc(c.processes, wasMember) {
		reason = fmt.Sprintf("the job has finished without %s, which its group had lost",
			ranklist.Phrase(slices.Sorted(slices.Values(c.roster.lost))))
	}
	c.terminate(syscall.SIGTERM, killGrace, reason)
}

// terminate sends s to the ranks and starts the grace period.
func (c *Supervisor) terminate(s syscall.Signal, grace time.Duration, reason string) {
	c.state = terminating
	c.deadline = time.Now().Add(grace)
	c.stop(s, reason)
}

// kill sends SIGKILL to the ranks. The children of a process that has already exited have a grace period of their
// own in which to finish its output, and only a signal to the launcher can shorten it; see Local.Grace.
func (c *Supervisor) kill(reason string) {
	c.state = killed
	c.deadline = time.Time{}
	if c.firstSignal != 0 {
		c.signalLeftovers(syscall.SIGKILL)
	}
	c.stop(syscall.SIGKILL, reason)
}

// signalLeftovers sends s to the children of the processes that have exited.
func (c *Supervisor) signalLeftovers(s syscall.Signal) {
	leftovers := maps.Clone(c.undrained)
	c.eachProcess(func(p Process) { delete(leftovers, p) })
	for p := range leftovers {
		p.Forward(s)
	}
}

// stop sends s to the running processes, and reports why.
func (c *Supervisor) stop(s syscall.Signal, reason string) {
	var stopped []int
	for rank, p := range c.processes {
		if p != nil {
			p.Stop(s)
			stopped = append(stopped, rank)
		}
	}

	if len(stopped) > 0 && c.OnStop != nil {
		c.OnStop(fmt.Sprintf("sent signal %d (%v) to %s: %s", int(s), s, ranklist.Phrase(stopped), reason))
	}
}

// killAndWait kills the ranks and discards their outcomes.
func (c *Supervisor) killAndWait() {
	c.kill("another rank cannot be started")
	for len(c.undrained) > 0 {
		select {
		case <-c.exits:
			c.alive--
		case d := <-c.drains:
			delete(c.undrained, d.process)
		}
	}
}

func (c *Supervisor) eachProcess(do func(Process)) {
	for _, p := range c.processes {
		if p != nil {
			do(p.Process)
		}
	}
}
