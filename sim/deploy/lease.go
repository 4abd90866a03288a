package deploy

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/leasedir"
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
	dir     string          // of the job
	channel leasedir.Dir    // of this lease, within dir
	valid   context.Context // done once the lease is revoked
	revoke  context.CancelFunc

	// start sets these, and the lease's goroutine releases them.
	output *os.File
	grant  *grant
	store  *store

	// The executor sets these from the job's reports.
	step    int
	stopped bool // the job has stopped before completing
	saved   bool // and has then written a checkpoint
}

func newLease(job *sim.Job, gpus []sim.GPU, root string) *lease {
	name := "job-" + strconv.Itoa(job.ID) // names need not be unique
	if job.Name != "" {
		name += "-" + url.PathEscape(job.Name)
	}

	l := &lease{job: job, gpus: slices.Clone(gpus), dir: filepath.Join(root, name)}
	l.channel = leasedir.Dir(filepath.Join(l.dir, ".lease-"+rand.Text()))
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

// variable returns the entry of the environment that names the channel. It also identifies the lease's processes.
func (l *lease) variable() string { return leasedir.Variable + "=" + string(l.channel) }

// rankScript returns the shell script of each rank. It wraps the job's command for two reasons:
//
//   - A rank that stops on request exits with [leasedir.StatusStopped]. A launcher would take that for
//     a failure, and kill the ranks that are still busy. The script appends a report and succeeds instead.
//   - The script, not the command, leads the rank's process group. If the command were the leader and
//     called setsid(1), that would fork and return at once.
//
// The trap keeps the script alive after SIGTERM, until the command has handled the signal and exited.
func (l *lease) rankScript() string {
	const script = `trap : TERM
/bin/sh -c %s
status=$?
[ $status = %d ] || exit $status
echo %s >>%s`

	stop := leasedir.Report{Kind: leasedir.Stopped, Loss: math.NaN()}
	return fmt.Sprintf(script, quote(l.job.Command), leasedir.StatusStopped, stop, quote(l.channel.ReportFile()))
}

// quote returns s as one word of the shell.
func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// command returns the launcher's command for the job.
func (l *lease) command(launcher Launcher) *exec.Cmd {
	cmd := launcher.Command(l.rankScript(), l.gpus, l.dir)
	cmd.Env = append(cmd.Environ(), l.store.variables()...)
	cmd.Env = append(cmd.Env,
		l.variable(),
		"RINGSIM_JOB="+l.job.Label(),
		"RINGSIM_DIR="+l.dir,
		"RINGSIM_DURATION="+l.job.Duration.String(),
	)
	cmd.Stdout = l.output
	cmd.Stderr = l.output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must leave time for a checkpoint
	return cmd
}

// start launches the job. Its reports, followed by the end of the lease, are sent to updates.
func (l *lease) start(c *Config, updates chan<- update) error {
	if l.job.Command == "" {
		return errors.New("Job.Command is empty")
	}

	if err := l.acquire(c.Launcher); err != nil {
		return errors.Join(err, l.release())
	}
	cmd := l.command(c.Launcher)
	if err := cmd.Start(); err != nil {
		return errors.Join(err, l.release())
	}

	go func() {
		stopMeasuring := l.startMeasuring(c.Logger, updates)
		err := l.supervise(cmd, c, updates)
		stopMeasuring() // no update may follow the end of the lease

		if err := l.release(); err != nil {
			c.Logger.Warn("cannot clean up", "job", l.job.Label(), "error", err)
		}
		updates <- update{lease: l, err: err}
	}()
	return nil
}

// acquire creates what the job needs to run.
func (l *lease) acquire(launcher Launcher) (err error) {
	if err := l.channel.Create(); err != nil {
		return err
	}
	if l.output, err = openOutput(l.outputFile()); err != nil {
		return err
	}
	if l.grant, err = holdGrant(l.channel); err != nil {
		return err
	}
	l.store, err = newStore(launcher, string(l.channel))
	return err
}

// release undoes as much as acquire has done.
func (l *lease) release() error {
	var errs []error
	if l.store != nil {
		errs = append(errs, l.store.close())
	}
	if l.grant != nil {
		errs = append(errs, l.grant.withdraw())
	}
	if l.output != nil {
		errs = append(errs, closeOutput(l.output))
	}
	errs = append(errs, os.RemoveAll(string(l.channel)))
	return errors.Join(errs...)
}

const (
	reportPoll = 100 * time.Millisecond
	killDelay  = 15 * time.Second // for a launcher to terminate its ranks
)

// supervise passes on the job's reports until cmd has exited, and stops it if the lease is revoked. It leaves
// no process of the lease on this host.
func (l *lease) supervise(cmd *exec.Cmd, c *Config, updates chan<- update) error {
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	var offset int64
	forwardReports := func() error {
		reports, next, err := l.channel.Read(offset)
		offset = next
		for _, r := range reports {
			updates <- update{lease: l, report: &r}
		}
		return err
	}

	poll := time.NewTicker(reportPoll)
	defer poll.Stop()
	revoked := l.valid.Done()
	var expired <-chan time.Time
	for {
		select {
		case <-poll.C:
			_ = forwardReports() // only the last read decides the result
		case <-revoked:
			revoked = nil
			expired = time.After(c.Grace)
			if err := l.grant.withdraw(); err != nil {
				c.Logger.Warn("cannot ask the job to stop", "job", l.job.Label(), "error", err)
			}
		case <-expired:
			l.terminate(cmd, exited)
			l.killRemaining(c.Logger)
			return fmt.Errorf("still running %v after its lease was revoked (exit on ddp.ErrStopped, let wrappers pass on %s, "+
				"or allow more time)", c.Grace, leasedir.Variable)
		case err := <-exited:
			l.killRemaining(c.Logger)
			return errors.Join(err, forwardReports())
		}
	}
}

// terminate ends a job that has not stopped in time, and waits until cmd has exited.
func (l *lease) terminate(cmd *exec.Cmd, exited <-chan error) {
	// The launcher does not reach the processes that a wrapper has moved to another process group. Signals
	// fail only after an exit.
	_ = cmd.Process.Signal(syscall.SIGTERM)
	for _, pid := range processesWith(l.variable()) {
		if pid != cmd.Process.Pid {
			_ = syscall.Kill(pid, syscall.SIGTERM)
		}
	}

	kill := time.AfterFunc(killDelay, func() { _ = cmd.Process.Kill() })
	defer kill.Stop()
	<-exited
}

// killRemaining kills the processes that have outlived the launcher, and would share GPUs with the next job.
func (l *lease) killRemaining(logger *slog.Logger) {
	pids := processesWith(l.variable())
	if len(pids) > 0 {
		logger.Warn("killing processes that the command has left behind", "job", l.job.Label(), "pids", pids)
	}

	// A process may fork before it dies, or be stuck in a driver.
	deadline := time.Now().Add(killDelay)
	for len(pids) > 0 && time.Now().Before(deadline) {
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
		}
		time.Sleep(10 * time.Millisecond)
		pids = processesWith(l.variable())
	}
}
