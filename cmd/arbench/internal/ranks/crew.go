// Package ranks starts processes of this machine, one for each rank of a job, and ends them
// together.
package ranks

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

// Supervisor is the processes of a job's ranks.
type Supervisor struct {
	// Ranks is how many there are.
	Ranks int
	// Command makes the process of a rank, whenever that is started. Its Stdout and Stderr
	// may be Lines. Its ExtraFiles are closed here once it has them.
	Command func(rank int) (*exec.Cmd, error)
	// Restarts is how many processes that failed are replaced in all, while the others go on.
	// None is once a rank has ended well, since the job is nearly done then.
	Restarts int
	// KeepGoing lets the others go on also when a rank has failed for good.
	KeepGoing bool
	// FailureGrace is how long the others have to end after that, SignalGrace after a signal.
	FailureGrace, SignalGrace time.Duration
	// Ended, which may be nil, hears of each process that ended, and whether it is started
	// again. If it returns false all others are killed.
	OnExit func(o Outcome, restarted bool) bool
	// Guard, if not nil, ends the ranks if this process is killed.
	Watchdog *Watchdog

	running   []*process // by rank; nil for those that have ended
	exits     chan Outcome
	alive     int       // processes that run
	succeeded bool      // a rank has ended well
	stopping  bool      // the ranks to end
	deadline  time.Time // to end by themselves; the zero time: no limit
}

// Notify returns a channel of those of signals that this process does not ignore, as it does SIGHUP
// under nohup, and of what stops and continues it.
func Notify(signals ...os.Signal) <-chan os.Signal {
	caught := make(chan os.Signal, 8)
	for _, s := range append(signals, syscall.SIGTSTP, syscall.SIGCONT) {
		if !signal.Ignored(s) {
			signal.Notify(caught, s)
		}
	}
	return caught
}

// killGrace is how long what was asked to end has until it is killed.
const killGrace = 2 * time.Second

// Run starts the ranks and returns how the last process of each ended, by rank. The end of ctx
// asks the ranks to end. So does the first of signals that says so, which is passed on; after the
// second they are killed. An error means that a rank could not be started.
func (c *Supervisor) Run(ctx context.Context, signals <-chan os.Signal) ([]Outcome, error) {
	// The kernel ends a rank when the thread that started it ends, so this goroutine keeps
	// its thread.
	runtime.LockOSThread()
	c.running, c.exits = make([]*process, c.Ranks), make(chan Outcome, c.Ranks)
	outcomes := make([]Outcome, c.Ranks)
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
			outcomes[rank] = Outcome{Rank: rank, Stopped: true}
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
			c.running[o.Rank], outcomes[o.Rank] = nil, o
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
	return outcomes, nil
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
		o := p.wait()
		c.Watchdog.remove(o.PID)
		c.exits <- o
	}()
	return nil
}

// handleExit decides what follows from the end of a process.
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

// forward gives the ranks a signal that came to us.
func (c *Supervisor) forward(s syscall.Signal) {
	switch s {
	case syscall.SIGTSTP: // Ctrl-Z, which reaches only us. SIGCONT is passed on later
		c.each(func(p *process) { p.forward(syscall.SIGSTOP) })
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	case syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP:
		if c.stopping {
			c.kill()
			return
		}
		c.terminate(s, c.SignalGrace)
	default:
		c.each(func(p *process) { p.forward(s) })
	}
}

// terminate asks the ranks to end, and gives them some time for it.
func (c *Supervisor) terminate(s syscall.Signal, grace time.Duration) {
	c.stopping, c.deadline = true, time.Now().Add(grace)
	c.each(func(p *process) { p.stop(s) })
}

// expire ends ranks that did not end by themselves.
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
