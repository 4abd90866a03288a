// Package deploy runs real training jobs under any [sim.Scheduler], like the deployment mode of
// S. Agarwal et al., "Blox", 2024.
//
// A job holds a lease on its GPUs until the scheduler preempts, moves, resizes or ends it. A program that
// uses package ddp notices the revocation through a file, whatever wraps it, and its ranks stop at the same
// step. It must then save a checkpoint and exit, and load the checkpoint when it starts again. The next
// lease on those GPUs begins after it has exited.
//
// The traffic of each job is measured while it runs, and replaces that in its description. See docs/guides/simulator.md.
package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/leasedir"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim"
)

// DefaultGrace is the default of [Config.Grace].
const DefaultGrace = 2 * time.Minute

// Config configures [Run]. Launcher and Dir are required.
type Config struct {
	Launcher Launcher
	// Dir gets a subdirectory for each job's checkpoints and output. All nodes must share it.
	Dir string
	// Grace is the time that a job has to exit after its lease is revoked. It is then terminated,
	// which counts as a failure.
	Grace time.Duration
	// Retries is the number of failures after which a job is still requeued.
	Retries int
	// Logger receives the start and end of each lease. It defaults to [slog.Default].
	Logger *slog.Logger
}

// Run is like [sim.Run], but runs each job's [sim.Job.Command] in real time. If a job runs out of
// retries, the others continue, and Run returns an error along with the result.
//
// Before it returns, even if ctx is canceled, Run revokes all leases and waits for the jobs to exit,
// which c.Grace bounds. If this process is killed, the leases are revoked too.
func Run(ctx context.Context, scenario sim.Config, c Config) (*sim.Result, error) {
	incomplete := c.Launcher.Command == nil || c.Dir == ""
	if incomplete || c.Grace < 0 || c.Retries < 0 {
		return nil, errors.New("deploy: Config needs a Launcher and a Dir, and Grace and Retries must not be negative")
	}

	dir, err := filepath.Abs(c.Dir)
	if err != nil {
		return nil, fmt.Errorf("deploy: %w", err)
	}
	c.Dir = dir
	c.Grace = cmp.Or(c.Grace, DefaultGrace)
	c.Logger = cmp.Or(c.Logger, slog.Default())

	e := &executor{
		Config:   c,
		began:    time.Now(),
		updates:  make(chan update),
		failures: map[int]int{},
		programs: newPrograms(),
	}
	scenario.Executor = e
	scenario.Submitters = e.programs.wrap(scenario.Submitters)
	result, err := sim.Run(ctx, scenario)
	e.shutDown()
	return result, errors.Join(err, e.abandoned)
}

// executor implements [sim.Executor]. Only the engine's goroutine uses its state.
type executor struct {
	Config
	began     time.Time
	pending   []*lease    // granted, but waiting for earlier leases to end
	active    []*lease    // with a process
	updates   chan update // from the goroutines of the active leases
	failures  map[int]int // by job ID
	abandoned error       // joins the errors of the jobs that ran out of retries

	programs *programs
	measured []*sim.Report // not yet passed to the engine
}

// An update is a job's report, a measurement of its traffic or, without either, the end of its lease.
type update struct {
	lease   *lease
	report  *leasedir.Report
	traffic *placement.Job
	err     error // why the command failed
}

// Observe implements [sim.Executor]. Every event of a job ends its current lease.
func (e *executor) Observe(event sim.Event) {
	if event.Job == nil {
		return
	}

	ofJob := func(l *lease) bool { return l.job.ID == event.Job.ID }
	e.pending = slices.DeleteFunc(e.pending, ofJob)
	if i := slices.IndexFunc(e.active, ofJob); i >= 0 {
		e.active[i].revoke()
	}

	// Observe must not block, so Wait starts the process.
	if event.Type == "start" {
		e.pending = append(e.pending, newLease(event.Job.Job, event.GPUs, e.Dir))
	}
}

// Wait implements [sim.Executor].
func (e *executor) Wait(ctx context.Context, until sim.Time) (*sim.Report, error) {
	timer := time.NewTimer(until - time.Since(e.began))
	defer timer.Stop()

	for ctx.Err() == nil {
		if err := e.startLeases(); err != nil {
			return nil, err
		}
		if len(e.measured) > 0 {
			report := e.measured[0]
			e.measured = e.measured[1:]
			report.At = time.Since(e.began)
			return report, nil
		}

		select {
		case <-ctx.Done(): // ends the loop
		case <-timer.C:
			return nil, nil
		case u := <-e.updates:
			report := e.handle(u)
			if report == nil {
				continue
			}
			report.At = time.Since(e.began)
			report.Job = u.lease.job.ID
			return report, nil
		}
	}
	return nil, context.Cause(ctx)
}

// startLeases starts the pending leases whose job and GPUs have no process.
func (e *executor) startLeases() error {
	var blocked []*lease
	for _, l := range e.pending {
		if slices.ContainsFunc(e.active, l.conflicts) {
			blocked = append(blocked, l)
			continue
		}
		if err := l.start(&e.Config, e.updates); err != nil {
			return fmt.Errorf("deploy: start job %s: %w", l.job.Label(), err)
		}
		e.Logger.Info("started", "job", l.job.Label(), "gpus", l.gpus)
		e.active = append(e.active, l)
	}
	e.pending = blocked
	return nil
}

// handle returns what the engine must learn from u, if anything.
func (e *executor) handle(u update) *sim.Report {
	switch {
	case u.traffic != nil:
		e.recordTraffic(u.lease, u.traffic)
		return nil
	case u.report == nil:
		return e.endLease(u.lease, u.err)
	}

	l := u.lease
	l.step = max(l.step, u.report.Step)
	l.saved = l.saved || u.report.Kind == leasedir.Saved
	l.stopped = l.stopped || u.report.Kind != leasedir.Running

	report := &sim.Report{Kind: sim.Progressed, Loss: u.report.Loss}
	if u.report.Steps != 0 {
		report.Done = float64(u.report.Step) / float64(u.report.Steps)
	}
	return report
}

// recordTraffic queues a report for each job that a measurement of l describes.
func (e *executor) recordTraffic(l *lease, traffic *placement.Job) {
	e.Logger.Info("measured", "job", l.job.Label(), "bytes", int64(traffic.BytesPerStep()), "step_s", traffic.StepS)
	for _, id := range e.programs.record(l.job, traffic) {
		e.measured = append(e.measured, &sim.Report{Kind: sim.Measured, Job: id, Traffic: traffic})
	}
}

// endLease handles the exit of l's process, and returns what the engine must learn from it, if anything.
func (e *executor) endLease(l *lease, exitErr error) *sim.Report {
	e.active = slices.DeleteFunc(e.active, func(other *lease) bool { return other == l })

	// A job that has reported a checkpoint has stopped cleanly, whatever its exit status. The status is
	// unreliable because wrappers change it: a pipeline to 0, and make to 2.
	_, hasStatus := errors.AsType[*exec.ExitError](exitErr)
	if l.saved && hasStatus {
		exitErr = nil
	}

	switch {
	case exitErr != nil:
		return e.recordFailure(l, exitErr)
	case !l.stopped: // the job ran to its end, which it may reach even after a revocation
		e.Logger.Info("completed", "job", l.job.Label())
		return &sim.Report{Kind: sim.Completed}
	case l.revoked(): // the engine caused the stop, so it needs no report
		e.Logger.Info("stopped", "job", l.job.Label(), "step", l.step)
		return nil
	default:
		return e.recordFailure(l, errors.New("stopped although its lease was not revoked"))
	}
}

// recordFailure counts a failure of l's job, and returns what the engine must learn from it, if anything.
func (e *executor) recordFailure(l *lease, cause error) *sim.Report {
	e.Logger.Warn("failed", "job", l.job.Label(), "error", cause, "output", l.outputFile())
	e.failures[l.job.ID]++

	if e.failures[l.job.ID] > e.Retries {
		err := fmt.Errorf("deploy: job %s failed with no retries left: %w; see %s", l.job.Label(), cause, l.outputFile())
		e.abandoned = errors.Join(e.abandoned, err)
		return &sim.Report{Kind: sim.Abandoned}
	}
	if l.revoked() { // the scheduler has already requeued or moved the job
		return nil
	}
	return &sim.Report{Kind: sim.Failed}
}

// shutDown revokes the active leases and waits until their processes have exited.
func (e *executor) shutDown() {
	for _, l := range e.active {
		e.Logger.Info("waiting for a checkpoint", "job", l.job.Label(), "grace", e.Grace)
		l.revoke()
	}
	for len(e.active) > 0 {
		u := <-e.updates
		e.handle(u) // the engine has stopped, so the report has no recipient
	}
}
