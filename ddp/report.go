package ddp

import (
	"fmt"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/leasedir"
)

// ReportLoss gives the training loss of the latest step to the job's scheduler, such as "ringsim deploy".
// steps is the step at which training will end, or 0 if unknown. The GoMLX and Gorgonia adapters make this
// call themselves. A [Reducer] sees only gradients, so without the call the scheduler learns just [Job.Step].
//
// The scheduler receives the mean of rank 0's losses about once a second. ReportLoss neither blocks nor
// communicates, and does nothing unless a scheduler has started the job and set RINGO_LEASE_DIR. Use [Job.Mean] to
// average the ranks' losses.
func (j *Job) ReportLoss(loss float64, steps int) {
	j.scheduler.setPosition(j.rank, j.step)
	j.scheduler.addLoss(loss, max(steps, 0))
}

const (
	revocationPoll = 100 * time.Millisecond
	reportInterval = time.Second
)

// A schedulerClient connects a job to its scheduler; see package leasedir. To spare a shared file system, only
// the current rank 0 uses the directory, and steps never wait for it.
//
// The methods do nothing on a nil client, which a job without a scheduler has. They are for the job's goroutine.
type schedulerClient struct {
	dir    leasedir.Dir
	logger *slog.Logger
	warned sync.Once

	closing chan struct{} // nil unless the goroutine is running
	polling sync.WaitGroup

	mu        sync.Mutex
	leading   bool // this is rank 0
	step      int
	steps     int
	firstLoss *leasedir.Report // until it is sent; schedulers relate the other losses to it
	hasLoss   bool             // there has been a first loss
	lossSum   float64          // since the latest report
	losses    int              // in lossSum

	stopped bool // a stop was reported
}

// firstGroups holds, for each scheduler's directory, the group of the first job that has used it.
var firstGroups sync.Map

// speaksForJob reports whether a Job with the group configuration c may report to the scheduler through dir. A
// process can have several Jobs, but the scheduler knows only one. A Job that uses the launcher's own group may
// report. A Job whose group has the launcher's ranks under another name may report only if it is the first in
// this process to ask, because the program may have no Job with the launcher's group.
func speaksForJob(c *allreduce.Config, dir leasedir.Dir) bool {
	group := launcherGroupOf(c)
	scope := group.Scope(env.Get)
	if scope < env.Ranks {
		return false
	}

	first, _ := firstGroups.LoadOrStore(dir, group)
	return scope == env.Job || first == group
}

// newSchedulerClient returns the client that the environment describes for a job with the group c, or nil.
func newSchedulerClient(c *allreduce.Config, logger *slog.Logger) (*schedulerClient, error) {
	dir := leasedir.Dir(env.Get(leasedir.Variable))
	if dir == "" || !speaksForJob(c, dir) {
		return nil, nil
	}
	if err := dir.Append(); err != nil { // without reports, this only checks access
		return nil, fmt.Errorf("ddp: %s: %w; give all ranks access to the scheduler's directory", leasedir.Variable, err)
	}
	return &schedulerClient{dir: dir, logger: logger}, nil
}

// start begins to send reports, and stops j from another goroutine once the scheduler asks for it. Later
// calls have no effect.
func (s *schedulerClient) start(j *Job) {
	if s == nil || s.closing != nil {
		return
	}
	closing := make(chan struct{})
	s.closing = closing
	s.polling.Go(func() { s.poll(j.preempt, closing) })
}

func (s *schedulerClient) poll(stop func(), closing <-chan struct{}) {
	ticker := time.NewTicker(revocationPoll)
	defer ticker.Stop()

	var reportedAt time.Time
	for {
		if s.isLeading() {
			revoked, err := s.dir.Revoked()
			s.warnOf(err)
			if revoked {
				stop()
			}

			if time.Since(reportedAt) >= reportInterval {
				s.send(leasedir.Running)
				reportedAt = time.Now()
			}
		}

		select {
		case <-ticker.C:
		case <-closing:
			return
		}
	}
}

// close ends the goroutine of start.
func (s *schedulerClient) close() {
	if s == nil || s.closing == nil {
		return
	}
	close(s.closing)
	s.polling.Wait()
	s.closing = nil
}

func (s *schedulerClient) isLeading() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leading
}

func (s *schedulerClient) setPosition(rank, step int) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leading = rank == 0
	s.step = step
}

func (s *schedulerClient) addLoss(loss float64, steps int) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	s.steps = steps
	switch {
	case !s.leading: // only set hasLoss, so that a later rank 0 does not report a second first loss
	case !s.hasLoss:
		s.firstLoss = &leasedir.Report{Kind: leasedir.Running, Step: s.step, Steps: steps, Loss: loss}
	default:
		s.lossSum += loss
		s.losses++
	}
	s.hasLoss = true
}

// reportStop tells the scheduler that the job has work left. It waits for the write, because the process may
// exit at any time after a stop.
func (s *schedulerClient) reportStop() {
	if s == nil || s.stopped {
		return
	}
	s.close()
	s.stopped = true
	s.send(leasedir.Stopped)
}

// reportSave tells the scheduler that a stopped job has a checkpoint, whatever becomes of its exit status.
func (s *schedulerClient) reportSave() {
	if s != nil && s.stopped {
		s.send(leasedir.Saved)
	}
}

// send writes a report if this is rank 0.
func (s *schedulerClient) send(kind string) {
	if s.isLeading() {
		s.warnOf(s.dir.Append(s.takeReports(kind)...))
	}
}

// takeReports returns a report of the given kind, after that of the first loss if it is still unsent.
func (s *schedulerClient) takeReports(kind string) (reports []leasedir.Report) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.firstLoss != nil {
		reports = append(reports, *s.firstLoss)
		s.firstLoss = nil
	}

	loss := math.NaN()
	if s.losses > 0 {
		loss = s.lossSum / float64(s.losses)
	}
	s.lossSum = 0
	s.losses = 0
	return append(reports, leasedir.Report{Kind: kind, Step: s.step, Steps: s.steps, Loss: loss})
}

// warnOf logs the first error. Training goes on, and the scheduler terminates a job that fails to stop.
func (s *schedulerClient) warnOf(err error) {
	if err != nil {
		s.warned.Do(func() { s.logger.Warn("cannot reach the scheduler through "+leasedir.Variable, "cause", err) })
	}
}
