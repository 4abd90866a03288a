package ranks

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
)

// Outcome is how a rank's process ended.
type Outcome struct {
	Rank, PID int
	Status    int            // exit status; -1 after a signal
	Signal    syscall.Signal // that ended it
	Stopped   bool           // by us, after another rank had failed or a signal had come
	Elapsed   time.Duration  // it ran for so long
}

// Failed reports whether the process ended otherwise than well.
func (o *Outcome) Failed() bool { return o.Status != 0 }

// Describe says how the process ended.
func (o *Outcome) Describe() string {
	if o.Signal != 0 {
		return fmt.Sprintf("was killed by signal %d (%v)", int(o.Signal), o.Signal)
	}
	return fmt.Sprintf("ended with status %d", o.Status)
}

// ExitCode is the exit status by which a shell would tell how the process ended.
func (o *Outcome) ExitCode() int {
	if o.Signal != 0 {
		return 128 + int(o.Signal)
	}
	return o.Status
}

// process is a rank that runs, with what it starts, in a process group of its own.
type process struct {
	rank   int
	cmd    *exec.Cmd
	began  time.Time
	output []*os.File // what it prints comes out here
	copied sync.WaitGroup

	mu      sync.Mutex
	reaped  bool // it has been waited for: its number may be another's by now
	stopped bool
}

// startProcess starts cmd as rank, and closes its ExtraFiles here. The thread must live as long as
// the process may.
func startProcess(cmd *exec.Cmd, rank int) (*process, error) {
	p := &process{rank: rank, cmd: cmd, began: time.Now()}
	childFiles := cmd.ExtraFiles
	defer func() {
		for _, f := range childFiles {
			f.Close()
		}
	}()
	for _, to := range []*io.Writer{&cmd.Stdout, &cmd.Stderr} {
		lines, ok := (*to).(*LineWriter)
		if !ok {
			continue // a file, which it writes by itself
		}
		from, childEnd, err := os.Pipe()
		if err != nil {
			p.closeOutput()
			return nil, err
		}
		*to, childFiles, p.output = childEnd, append(childFiles, childEnd), append(p.output, from)
		p.copied.Go(func() {
			_, _ = io.Copy(lines, from) // until all writers are gone, or we close it
			lines.flush()
		})
	}
	cmd.SysProcAttr = SysProcAttr()
	if err := cmd.Start(); err != nil {
		p.closeOutput()
		return nil, err
	}
	return p, nil
}

func (p *process) closeOutput() {
	for _, f := range p.output {
		f.Close()
	}
}

// outputGrace is how long the output of a process that has ended may stay open, as by a
// child that left its group.
const outputGrace = time.Second

// wait returns how the process ended. What it leaves behind in its group ends with it.
func (p *process) wait() Outcome {
	_ = p.cmd.Wait() // the state says more
	p.mu.Lock()
	p.signal(syscall.SIGKILL)
	p.reaped = true
	o := Outcome{Rank: p.rank, PID: p.cmd.Process.Pid, Status: p.cmd.ProcessState.ExitCode(), Stopped: p.stopped, Elapsed: time.Since(p.began)}
	p.mu.Unlock()
	if s, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && s.Signaled() {
		o.Signal = s.Signal()
	}
	timer := time.AfterFunc(outputGrace, p.closeOutput)
	p.copied.Wait()
	if timer.Stop() {
		p.closeOutput()
	}
	return o
}

// forward sends s to the process and what it has started.
func (p *process) forward(s syscall.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.signal(s)
}

// stop is pass with a signal that ends the process, as we want.
func (p *process) stop(s syscall.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
	p.signal(s)
}

// signal sends s to the process group; p.mu is held. An error means that the group has
// just ended.
func (p *process) signal(s syscall.Signal) {
	if !p.reaped {
		_ = syscall.Kill(-p.cmd.Process.Pid, s)
	}
}
