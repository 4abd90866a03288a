package ranks

import (
	"context"
	"errors"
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

	exited     context.Context
	markExited context.CancelFunc

	mu      sync.Mutex
	reaped  bool // the PID may have been reused
	stopped bool
}

// startProcess starts cmd and closes the parent's copies of its ExtraFiles. The calling thread must
// outlive the process; see SysProcAttr.
func startProcess(cmd *exec.Cmd, rank int) (*process, error) {
	p := &process{rank: rank, cmd: cmd, began: time.Now()}
	p.exited, p.markExited = context.WithCancel(context.Background())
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
		p.copied.Go(func() { p.copyOutput(lines, from) })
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

// After a process exits, its pipes are read for outputGrace or up to maxOutputAfterExit bytes, which
// exceeds their capacity. A child that left the process group can hold them open and keep writing.
const (
	outputGrace        = 250 * time.Millisecond
	maxOutputAfterExit = 4 << 20
)

// copyOutput copies from a pipe. It waits for a slow reader only while the process is running.
func (p *process) copyOutput(to *LineWriter, from *os.File) {
	defer to.flush()
	buf := make([]byte, 32<<10)
	for left := maxOutputAfterExit; left > 0; {
		select {
		case <-to.printer.drained(maxQueued):
		case <-p.exited.Done():
		}
		n, err := from.Read(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			n, err = readBuffered(from, buf)
		}
		if n <= 0 || err != nil {
			return
		}
		_, _ = to.Write(buf[:n])
		if p.exited.Err() != nil {
			left -= n
		}
	}
}

// readBuffered reads what a non-blocking pipe holds, even if its deadline has passed.
func readBuffered(pipe *os.File, buf []byte) (n int, err error) {
	raw, err := pipe.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { n, _ = syscall.Read(int(fd), buf) })
	}
	return n, err
}

// wait waits for the process to exit, kills the rest of its group and drains its output.
func (p *process) wait(onReaped func(pid int)) Outcome {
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
	if onReaped != nil {
		onReaped(o.PID)
	}
	p.markExited()
	for _, f := range p.output {
		_ = f.SetReadDeadline(time.Now().Add(outputGrace)) // pipes support deadlines
	}
	p.copied.Wait()
	p.closeOutput()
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
