// Package ranks launches and supervises the local processes of a job, one per rank.
package ranks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

// Supervisor starts, restarts and terminates the processes of a job.
type Supervisor struct {
	// Ranks is the initial number of ranks.
	Ranks int
	// MaxRanks is the number up to which AddSignal adds ranks.
	MaxRanks int
	// OnAdd is called with the result of each AddSignal. It is required if Run receives that signal.
	OnAdd func(rank int, err error)
	// Command returns the command for each start or restart of a rank. Stdout and Stderr may be
	// LineWriters. The Supervisor closes ExtraFiles after starting the process.
	Command func(rank int) (*exec.Cmd, error)
	// Restarts is the total number of restarts allowed. Ranks are not restarted after any rank has
	// exited successfully, since the job is then finishing.
	Restarts int
	// KeepGoing keeps the other ranks running after a failure without a restart.
	KeepGoing bool
	// FailureGrace and SignalGrace are the times allowed for ranks to exit after a failure and
	// after a signal, respectively.
	FailureGrace, SignalGrace time.Duration
	// OnReaped, if non-nil, is called from another goroutine as soon as a process has exited.
	OnReaped func(pid int)
	// OnExit, if non-nil, is called for each process that exits. Returning false kills all ranks.
	OnExit func(o Outcome, restarted bool) bool
	// Watchdog, if non-nil, kills the ranks if this process is killed.
	Watchdog *Watchdog

	running   []*process // by rank; nil after exit
	exits     chan Outcome
	alive     int       // number of running processes
	succeeded bool      // some rank has exited with status 0
	stopping  bool      // a termination signal was sent to the ranks
	deadline  time.Time // end of the grace period, or zero if none is running

	outcomes []Outcome      // by rank
	signal   syscall.Signal // the first termination signal that this process received, or 0
	signaled time.Time      // its arrival
}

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

// Run starts the ranks, waits for them, and returns the final outcome of each. It forwards signals
// to the ranks and treats cancellation of ctx as SIGTERM. A second termination signal kills the
// ranks. Run returns an error only if a rank cannot be started.
func (c *Supervisor) Run(ctx context.Context, signals <-chan os.Signal) ([]Outcome, error) {
	// Pdeathsig fires when the thread that started a rank exits, so keep this thread alive.
	runtime.LockOSThread()
	c.running, c.exits = make([]*process, c.Ranks), make(chan Outcome, c.Ranks)
	c.outcomes = make([]Outcome, c.Ranks)
	interrupt := ctx.Done()
	for rank := range c.Ranks {
		throttleStart()
		select {
		case s := <-signals:
			c.forward(s.(syscall.Signal))
		case <-interrupt:
			interrupt = nil
			c.forward(syscall.SIGTERM)
		default:
		}
		if c.stopping {
			c.outcomes[rank] = Outcome{Rank: rank, Stopped: true}
			continue
		}
		if err := c.start(rank); err != nil {
			c.kill()
			for ; c.alive > 0; c.alive-- {
				<-c.exits
			}
			return nil, fmt.Errorf("start rank %d: %w", rank, err)
		}
	}
	expired := time.NewTimer(0)
	for c.alive > 0 {
		expired.Stop()
		if !c.deadline.IsZero() {
			expired.Reset(time.Until(c.deadline))
		}
		select {
		case o := <-c.exits:
			c.alive--
			c.running[o.Rank], c.outcomes[o.Rank] = nil, o
			c.handleExit(o)
		case s := <-signals:
			c.forward(s.(syscall.Signal))
		case <-interrupt:
			interrupt = nil
			c.forward(syscall.SIGTERM)
		case <-expired.C:
			c.expire()
		}
	}
	return c.outcomes, nil
}

func (c *Supervisor) start(rank int) error {
	cmd, err := c.Command(rank)
	if err != nil {
		return err
	}
	p, err := startProcess(cmd, rank)
	if err != nil {
		return err
	}
	c.running[rank] = p
	c.alive++
	c.lowerPriority(cmd.Process.Pid)
	c.Watchdog.add(cmd.Process.Pid)
	go func() {
		o := p.wait(c.OnReaped)
		c.Watchdog.remove(o.PID)
		c.exits <- o
	}()
	return nil
}

// add starts rank, which is the next unused one.
func (c *Supervisor) add(rank int) error {
	switch {
	case rank >= c.MaxRanks:
		return fmt.Errorf("the limit is %d ranks", c.MaxRanks)
	case c.succeeded || c.stopping || !c.deadline.IsZero() || c.alive == 0:
		return errors.New("the job is ending")
	}
	c.running = append(c.running, nil)
	if err := c.start(rank); err != nil {
		c.running = c.running[:rank]
		return err
	}
	c.outcomes = append(c.outcomes, Outcome{})
	return nil
}

// Flush waits after Run until p has written all output. It gives up only after a termination signal,
// when SignalGrace expires or a second signal arrives.
func (c *Supervisor) Flush(p *Printer, signals <-chan os.Signal) error {
	for {
		var expired <-chan time.Time
		if c.signal != 0 {
			expired = time.After(max(time.Until(c.deadline), time.Second))
		}
		select {
		case <-p.drained(0):
			return p.Flush()
		case s := <-signals:
			c.forward(s.(syscall.Signal))
		case <-expired:
			return errors.New("stopped by a signal before the reader took all of it")
		}
	}
}

// handleExit restarts a failed rank or starts the grace period, as configured.
func (c *Supervisor) handleExit(o Outcome) {
	c.succeeded = c.succeeded || !o.Failed()
	restarted := o.Failed() && !c.succeeded && !c.stopping && c.deadline.IsZero() && c.Restarts > 0
	if restarted {
		c.Restarts--
		restarted = c.start(o.Rank) == nil
	}
	if c.OnExit != nil && !c.OnExit(o, restarted) {
		c.kill()
	}
	if o.Failed() && !restarted && !c.KeepGoing && !c.stopping && c.deadline.IsZero() {
		c.deadline = time.Now().Add(c.FailureGrace)
	}
}

// forward relays a signal received by this process to the ranks.
func (c *Supervisor) forward(s syscall.Signal) {
	switch s {
	case syscall.SIGTSTP: // Ctrl-Z: suspend the ranks, then this process
		c.each(func(p *process) { p.forward(syscall.SIGSTOP) })
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	case AddSignal:
		rank := len(c.running)
		c.OnAdd(rank, c.add(rank))
	case syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP:
		switch {
		case c.signal == 0:
			c.signal, c.signaled = s, time.Now()
			c.terminate(s, c.SignalGrace)
		case s != c.signal || time.Since(c.signaled) > repeatInterval:
			c.kill()
		}
	default:
		c.each(func(p *process) { p.forward(s) })
	}
}

// terminate sends s to the ranks and starts the grace period.
func (c *Supervisor) terminate(s syscall.Signal, grace time.Duration) {
	c.stopping, c.deadline = true, time.Now().Add(grace)
	c.each(func(p *process) { p.stop(s) })
}

// expire escalates to SIGTERM, then SIGKILL, when a grace period ends.
func (c *Supervisor) expire() {
	if !c.stopping {
		c.terminate(syscall.SIGTERM, killGrace)
		return
	}
	c.kill()
}

func (c *Supervisor) kill() {
	c.stopping, c.deadline = true, time.Time{}
	c.each(func(p *process) { p.stop(syscall.SIGKILL) })
}

func (c *Supervisor) each(do func(*process)) {
	for _, p := range c.running {
		if p != nil {
			do(p)
		}
	}
}

// throttleStart waits up to 50 ms for the run queue to drain. Hundreds of ranks starting at once
// would starve each other long enough to trigger failure detection.
func throttleStart() {
	for range 50 {
		if runnable() <= 2*runtime.NumCPU() {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// niceRanksPerCPU is the oversubscription above which ranks could starve this process, which serves
// their rendezvous store.
const niceRanksPerCPU = 16

// lowerPriority renices a rank if the CPUs are heavily oversubscribed.
func (c *Supervisor) lowerPriority(pid int) {
	if c.Ranks > niceRanksPerCPU*runtime.NumCPU() {
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, pid, 10) // best effort
	}
}

// runnable returns the number of runnable threads on this host, or 0 if it is unknown.
func runnable() int {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0
	}
	fields := bytes.Fields(b)
	if len(fields) < 4 {
		return 0
	}
	n, _, _ := bytes.Cut(fields[3], []byte("/"))
	count, _ := strconv.Atoi(string(n))
	return count
}
