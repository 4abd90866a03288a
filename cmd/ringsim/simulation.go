package main

import (
	"context"
	"errors"
	"os"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/deploy"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/report"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// simulation is a fully configured run, as returned by [scenario.prepare].
type simulation struct {
	sim.Config
	report report.Run // Summary is filled in by measure
	jobs   []workload.Arrival
	waits  map[int]sim.Time // recorded queueing delays by job ID

	communicates bool // some multi-GPU job has a message size

	program string          // subprocess to run; empty for in-process policies
	request *remote.Request // input to the subprocess

	deployment *deploy.Config // nil unless the jobs are real
}

// observe adds f to the event observers.
func (s *simulation) observe(f func(sim.Event)) {
	earlier := s.Observe
	s.Observe = func(e sim.Event) {
		if earlier != nil {
			earlier(e)
		}
		f(e)
	}
}

// run executes the simulation, in a subprocess if the policy requires one.
func (s *simulation) run(ctx context.Context) (*sim.Result, error) {
	if s.program == "" {
		return sim.Run(ctx, s.Config)
	}

	if s.Explain != nil {
		s.request.ExplainID = &s.ExplainID
	}
	return remote.Run(ctx, s.program, s.request, s.Observe, s.Explain)
}

// runWithProgress runs s and shows its progress on standard error. If s is a deployment, it runs the
// real jobs instead.
func (s *simulation) runWithProgress(ctx context.Context) (*sim.Result, error) {
	if s.deployment != nil {
		notes.Flush(os.Stderr) // real jobs may run for days
		return deploy.Run(ctx, s.Config, *s.deployment)
	}

	progress := cli.StartProgress(os.Stderr, "simulating", len(s.jobs))
	defer progress.Stop()
	s.observe(func(e sim.Event) {
		if e.Type == "end" || e.Type == "cancel" {
			progress.Add(1)
		}
	})
	return s.run(ctx)
}

// measure fills in the summary of the jobs in the measurement window.
func (s *simulation) measure(result *sim.Result) error {
	s.report.Summary = result.SummaryOf(s.report.Window)
	if len(result.Jobs)+result.Canceled < len(s.jobs) && s.Until > 0 {
		notes.Add("warning: --until leaves jobs unfinished; the times cover only the completed jobs, " +
			"so they are not comparable between policies")
		return nil
	}
	if s.report.Jobs == 0 && len(result.Jobs) > 0 {
		return errors.New("no job was submitted in the measurement window; use more jobs or --window 0:100")
	}
	return nil
}

// series returns the report of s as a series of one run.
func (s *simulation) series() report.Series {
	return report.Series{Policy: s.report.Policy, Hints: s.report.Hints, Runs: []report.Run{s.report}}
}
