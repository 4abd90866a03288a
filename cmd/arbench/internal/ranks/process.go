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

// Outcome describes how a rank's process exited.
type Outcome struct {
	Rank, PID int
	Status    int            // exit status, or -1 if killed by a signal
	Signal    syscall.Signal // the fatal signal, or 0
	Stopped   bool           // the Supervisor sent a termination signal
	Elapsed   time.Duration  // run time
}

// Failed reports whether the process was killed or exited with a nonzero status.
func (o *Outcome) Failed() bool { return o.Status != 0 }

// Describe returns a phrase such as "exited with status 1".
func (o *Outcome) Describe() string {
	if o.Signal != 0 {
		return fmt.Sprintf("was killed by signal %d (%v)", int(o.Signal), o.Signal)
	}
	return fmt.Sprintf("exited with status %d", o.Status)
}

// ExitCode returns the exit status by shell convention: 128+N for signal N.
func (o *Outcome) ExitCode() int {
	if o.Signal != 0 {
		return 128 + int(o.Signal)
	}
	return o.Status
}

// process is a running rank. It leads a process group that includes its children.
type process struct {
	rank   int
	cmd    *exec.Cmd
	began  time.Time
	output []*os.File // read ends of the output pipes
	copied sync.WaitGroup

	mu      sync.Mutex
	reaped  bool // the PID may have been reused
	stopped bool
}

// startProcess starts cmd and closes the parent's copies of its ExtraFiles. The calling thread must
// outlive the process; see SysProcAttr.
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
			continue // the child writes to the file directly
		}
		from, childEnd, err := os.Pipe()
		if err != nil {
			p.closeOutput()
			return nil, err
		}
		*to, childFiles, p.output = childEnd, append(childFiles, childEnd), append(p.output, from)
		p.copied.Go(func() {
			_, _ = io.Copy(lines, from) // until EOF or closeOutput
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

// outputGrace is how long to keep reading after a process exits. A child that left the process
// group can hold the pipes open.
const outputGrace = time.Second

// wait waits for the process to exit, kills the rest of its group and drains its output.
func (p *process) wait() Outcome {
	_ = p.cmd.Wait() // the status is read from ProcessState
	p.mu.Lock()
	p.signal(syscall.SIGKILL)
	p.reaped = true
	o := Outcome{Rank: p.rank, PID: p.cmd.Process.Pid, Status: p.cmd.ProcessState.ExitCode(),
		Stopped: p.stopped, Elapsed: time.Since(p.began)}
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

// forward sends s to the process group.
func (p *process) forward(s syscall.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.signal(s)
}

// stop is like forward but marks the process as stopped by the Supervisor.
func (p *process) stop(s syscall.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
	p.signal(s)
}

// signal sends s to the process group, which may already be gone. p.mu must be held.
func (p *process) signal(s syscall.Signal) {
	if !p.reaped {
		_ = syscall.Kill(-p.cmd.Process.Pid, s)
	}
}
