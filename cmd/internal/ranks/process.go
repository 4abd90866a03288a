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

	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/internal/control/progress"
)

// Outcome describes how a rank's process exited.
type Outcome struct {
	Rank, PID int
	Status    int            // exit status, or -1 if killed by a signal
	Signal    syscall.Signal // the fatal signal, or 0
	Stopped   bool           // the Supervisor sent a termination signal
	Elapsed   time.Duration  // run time

	// Host names the host of a remote process, and is "" for a local one.
	Host string
	// Lost is set if the connection to Host has ended before the process. Its Status is then StatusLost.
	Lost error

	// LastOutput holds the last lines that the process wrote to a LineWriter.
	LastOutput []string

	// Part is the last state that the process reported. It is zero with NoReporting.
	Part notify.State
	// Unused is set for a spare, replacement, added or evicted rank that the job ended without. Its status says
	// nothing about the job.
	Unused bool

	// RestartErr is set if the rank was due for a restart, but its new process could not be started.
	RestartErr error
}

// StatusLost is the Status of a process whose host was lost. ssh exits with the same if its connection fails.
const StatusLost = 255

// Failed reports whether the process was killed, exited with a nonzero status other than for a suspension, or was
// refused by the running job.
func (o *Outcome) Failed() bool { return (o.Status != 0 && !o.Suspended()) || o.Part.Refused }

// Suspended reports whether the process was a member of a job that has stopped on request, with work left.
func (o *Outcome) Suspended() bool { return o.Status == progress.StatusStopped && o.Part.IsMember() }

// Describe returns a phrase such as "exited with status 1".
func (o *Outcome) Describe() string {
	if o.Lost != nil {
		return fmt.Sprintf("was lost with the host (%v)", o.Lost)
	}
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

// process is a Process on this host. It leads a process group that includes its children.
type process struct {
	host    *Local
	rank    int
	cmd     *exec.Cmd
	began   time.Time
	output  []outputPipe
	lines   *LineWriter    // one of the writers of output, or nil
	copying sync.WaitGroup // the goroutines that read output

	notifyFile *notifyFile // nil if there is none

	exited     context.Context // canceled once the process has been reaped
	markExited context.CancelFunc

	mu      sync.Mutex
	reaped  bool // the PID may have been reused
	stopped bool // see Outcome.Stopped
}

// An outputPipe carries one output stream of a process.
type outputPipe struct {
	from *os.File // the read end
	to   Output
}

// start starts p.cmd and closes the parent's copies of its ExtraFiles. The calling thread must
// outlive the process; see SysProcAttr.
func (p *process) start() error {
	cmd := p.cmd
	p.began = time.Now()
	p.exited, p.markExited = context.WithCancel(context.Background())

	// A pipe reports its end only after this process has closed its copy of the child's end.
	childFiles := cmd.ExtraFiles
	defer func() {
		for _, f := range childFiles {
			f.Close()
		}
	}()

	// Replace each Output with a pipe. The one that os/exec would create would make Wait block
	// until the rank's children have exited too.
	for _, stream := range []*io.Writer{&cmd.Stdout, &cmd.Stderr} {
		output, ok := (*stream).(Output)
		if !ok {
			continue // the child writes to the file directly
		}
		parentEnd, childEnd, err := os.Pipe()
		if err != nil {
			p.closeOutput()
			return err
		}
		*stream = childEnd
		p.lines, _ = output.(*LineWriter)
		childFiles = append(childFiles, childEnd)
		p.output = append(p.output, outputPipe{from: parentEnd, to: output})
	}

	cmd.SysProcAttr = SysProcAttr()
	if err := p.host.Watchdog.Start(cmd); err != nil {
		p.closeOutput()
		return err
	}
	return nil
}

func (p *process) closeOutput() {
	for _, pipe := range p.output {
		pipe.from.Close()
	}
}

// After a process exits, its pipes are read for outputGrace or up to maxOutputAfterExit bytes, which
// exceeds their capacity. A child that left the process group can hold them open and keep writing.
const (
	outputGrace        = 250 * time.Millisecond
	maxOutputAfterExit = 4 << 20
)

// copyOutput copies from a pipe. It waits for a slow reader only while the process is running.
func (p *process) copyOutput(to Output, from *os.File) {
	defer to.Flush()

	buf := make([]byte, 32<<10)
	readAfterExit := 0
	for readAfterExit < maxOutputAfterExit {
		select {
		case <-to.Ready():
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
			readAfterExit += n
		}
	}
}

// readBuffered reads what a non-blocking pipe holds, even if its deadline has passed.
func readBuffered(pipe *os.File, buf []byte) (int, error) {
	raw, err := pipe.SyscallConn()
	if err != nil {
		return 0, err
	}

	var n int // negative if the pipe is empty
	err = raw.Control(func(fd uintptr) { n, _ = syscall.Read(int(fd), buf) })
	return n, err
}

// Part implements Process.
func (p *process) Part() notify.State { return p.notifyFile.state() }

// Wait implements Process. It also kills the rest of the process group.
func (p *process) Wait() Outcome {
	// Copying begins only here, after the watchdog and the launcher have been told the PID. Both can then
	// act on the rank if someone kills this process in response to the rank's output.
	for _, pipe := range p.output {
		p.copying.Go(func() { p.copyOutput(pipe.to, pipe.from) })
	}

	o := p.reap()
	if p.host.OnReaped != nil {
		p.host.OnReaped(o.PID)
	}
	p.host.Watchdog.Remove(o.PID)

	o.Part = p.Part()
	p.notifyFile.close()

	p.drainOutput()
	if p.lines != nil {
		o.LastOutput = p.lines.Last()
	}
	return o
}

// reap waits for the process to exit and kills the rest of its group.
func (p *process) reap() Outcome {
	awaitExit(p.cmd.Process.Pid)
	_ = p.cmd.Wait() // the status is read from ProcessState
	state := p.cmd.ProcessState

	p.mu.Lock()
	defer p.mu.Unlock()
	p.signal(syscall.SIGKILL) // before reaped is set, which suppresses signals
	p.reaped = true

	o := Outcome{
		Rank:    p.rank,
		PID:     p.cmd.Process.Pid,
		Status:  state.ExitCode(),
		Stopped: p.stopped,
		Elapsed: time.Since(p.began),
	}
	if status, ok := state.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		o.Signal = status.Signal()
	}
	return o
}

// drainOutput lets copyOutput read what the exited process has left in its pipes, and closes them.
func (p *process) drainOutput() {
	p.markExited()
	for _, pipe := range p.output {
		_ = pipe.from.SetReadDeadline(time.Now().Add(outputGrace)) // pipes support deadlines
	}
	p.copying.Wait()
	p.closeOutput()
}

// Forward implements Process.
func (p *process) Forward(s syscall.Signal) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.signal(s)
}

// Stop implements Process.
func (p *process) Stop(s syscall.Signal) {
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
