package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/progress"
	"github.com/ringo-ccl/ringo/sim"
)

// A lease is one run of a job's command on a set of GPUs.
//
//	"start"  +---------+  no active lease  +--------+  next event  +---------+
//	-------> | pending | ----------------> | active | -----------> | revoked |
//	event    +---------+  conflicts        +--------+  of the job  +---------+
//	              |                            |                        |
//	              | next event of the job      | the process exits      | the process exits, or is
//	              v                            v                        v terminated after Grace
//	           dropped                       ended                    ended
//
// The executor makes all transitions. A revoked lease stays in executor.active, and so blocks its job
// and its GPUs, until its goroutine has reported the exit.
type lease struct {
	job     *sim.Job
	gpus    []sim.GPU
	dir     string
	valid   context.Context // done once the lease is revoked
	revoke  context.CancelFunc
	stopped *progress.Report // set if the job stopped before completing
}

func newLease(job *sim.Job, gpus []sim.GPU, root string) *lease {
	name := "job-" + strconv.Itoa(job.ID) // names need not be unique
	if job.Name != "" {
		name += "-" + url.PathEscape(job.Name)
	}
	l := &lease{job: job, gpus: slices.Clone(gpus), dir: filepath.Join(root, name)}
	l.valid, l.revoke = context.WithCancel(context.Background())
	return l
}

func (l *lease) outputFile() string { return filepath.Join(l.dir, "output.log") }

func (l *lease) revoked() bool { return l.valid.Err() != nil }

// conflicts reports whether two leases have their job or a GPU in common.
func (l *lease) conflicts(other *lease) bool {
	if l.job.ID == other.job.ID {
		return true
	}
	return slices.ContainsFunc(l.gpus, func(g sim.GPU) bool { return slices.Contains(other.gpus, g) })
}

// command returns the launcher's command for the job.
func (l *lease) command(launch Launcher) *exec.Cmd {
	// SIGUSR1 reaches every process of a rank, and would kill shells and other wrappers.
	cmd := launch("trap '' USR1\n"+l.job.Command, l.gpus, l.dir)
	cmd.Env = append(cmd.Environ(),
		progress.Variable+"=1",
		"RINGSIM_JOB="+l.job.Label(),
		"RINGSIM_DIR="+l.dir,
		"RINGSIM_DURATION="+l.job.Duration.String(),
	)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must leave time for a checkpoint
	cmd.WaitDelay = killDelay
	return cmd
}

// start launches the job. Its reports, followed by the end of the lease, are sent to updates.
func (l *lease) start(c *Config, updates chan<- update) error {
	if l.job.Command == "" {
		return errors.New("Job.Command is empty")
	}
	if err := os.MkdirAll(l.dir, 0o777); err != nil {
		return err
	}
	output, err := os.OpenFile(l.outputFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o666)
	if err != nil {
		return err
	}

	running := make(chan struct{})
	markRunning := sync.OnceFunc(func() { close(running) })
	handleReport := func(r progress.Report) {
		if r.Kind == progress.Running {
			markRunning()
		} else {
			updates <- update{lease: l, report: &r}
		}
	}

	cmd := l.command(c.Launcher)
	cmd.Stderr = output
	cmd.Stdout = io.MultiWriter(output, &reportWriter{handle: handleReport})
	if err := cmd.Start(); err != nil {
		return errors.Join(err, output.Close())
	}

	go func() {
		// cmd.Wait also waits for the output to be copied, so no report follows this update.
		err := l.supervise(cmd, running, c.Grace)
		closeErr := output.Close()
		if err == nil {
			err = closeErr
		}
		updates <- update{lease: l, err: err}
	}()
	return nil
}

// killDelay is the time that a launcher has to terminate its ranks.
const killDelay = 15 * time.Second

// supervise waits for cmd, and stops it if the lease is revoked. It delays the signal until the job is
// running, so that the signal cannot be lost and every lease completes at least one step.
func (l *lease) supervise(cmd *exec.Cmd, running <-chan struct{}, grace time.Duration) error {
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	select {
	case err := <-exited:
		return err
	case <-l.valid.Done():
	}

	signal := func(s os.Signal) { _ = cmd.Process.Signal(s) } // fails only after the exit
	expired := time.After(grace)
	for {
		select {
		case err := <-exited:
			return err
		case <-running:
			running = nil // signal only once
			signal(syscall.SIGUSR1)
		case <-expired:
			signal(syscall.SIGTERM)
			kill := time.AfterFunc(killDelay, func() { signal(syscall.SIGKILL) })
			<-exited
			kill.Stop()
			return fmt.Errorf("still running %v after its lease was revoked (exit on ddp.ErrStopped, or allow more time)", grace)
		}
	}
}

// maxReportLen exceeds the length of any report.
const maxReportLen = 256

// A reportWriter extracts the reports from a job's output.
type reportWriter struct {
	handle func(progress.Report)
	tail   []byte // end of the current line
}

func (w *reportWriter) Write(b []byte) (int, error) {
	for part := range bytes.Lines(b) {
		w.tail = append(w.tail, part...)
		// A report ends its line, so the start of a long line can be dropped.
		if excess := len(w.tail) - maxReportLen; excess > 0 {
			w.tail = slices.Delete(w.tail, 0, excess)
		}

		endsLine := part[len(part)-1] == '\n'
		if !endsLine {
			continue
		}
		if r, ok := progress.Parse(string(w.tail)); ok {
			w.handle(r)
		}
		w.tail = w.tail[:0]
	}
	return len(b), nil
}
