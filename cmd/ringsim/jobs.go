package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// loadJobs returns the workload, after checking that each job can be simulated on c.
func (sc *scenario) loadJobs(c *sim.Cluster, costs sim.CostModel) (*workload.Trace, error) {
	trace, err := sc.readOrGenerate(c)
	if err != nil {
		return nil, err
	}
	if err := sc.applyThroughputs(trace, c); err != nil {
		return nil, fmt.Errorf("--throughputs %s: %w", sc.throughputs, err)
	}
	if sc.skipOversized {
		trace.Skip("the job does not fit on the cluster", func(j *sim.Job) bool { return c.Check(j) != nil })
	}

	source := cmp.Or(sc.trace, "--generate")
	for _, note := range trace.Notes {
		sc.warn(source + ": " + note.String())
	}
	if len(trace.Jobs) == 0 {
		return nil, fmt.Errorf("%s: no job fits; use a larger --cluster", source)
	}

	for _, a := range trace.Jobs {
		a.Checkpoint = cmp.Or(a.Checkpoint, sc.checkpoint)
		if err := sc.checkJob(a.Job, c, costs); err != nil {
			if a.Line > 0 {
				source += fmt.Sprintf(": line %d", a.Line)
			}
			return nil, fmt.Errorf("%s: %w", source, err)
		}
	}

	// Generated jobs already have their models.
	if sc.trace == "" {
		return trace, nil
	}
	if err := trace.AssignModels(cmp.Or(sc.model, "none"), sc.seed); err != nil {
		return nil, fmt.Errorf("--model: %w", err)
	}
	if !trace.Communicates() && sc.needsMessageSizes() {
		sc.warn("no multi-GPU job in the trace has a message size (column bytes), " +
			"so communication is free and hints have no effect; use --model mixed to assign common models")
	}
	return trace, nil
}

// needsMessageSizes reports whether the flags ask for something that depends on the message sizes of
// the jobs. Real jobs communicate by themselves, so only their hints do.
func (sc *scenario) needsMessageSizes() bool {
	modelsNetwork := sc.cost == "ring" && sc.emulate == ""
	if !modelsNetwork {
		return false
	}
	return !sc.real || sc.overrides.Hints != ""
}

// readOrGenerate returns the jobs of --trace or, without it, of --generate.
func (sc *scenario) readOrGenerate(c *sim.Cluster) (*workload.Trace, error) {
	if sc.trace != "" {
		if sc.generate != "" {
			return nil, errors.New("--trace and --generate are mutually exclusive")
		}
		return workload.ReadFile(sc.trace, sc.format)
	}

	spec, err := workload.ParseSpec(cmp.Or(sc.generate, "philly"))
	if err != nil {
		return nil, err
	}
	if spec.Models != "" && sc.model != "" {
		return nil, errors.New("--model and the model option of --generate are mutually exclusive")
	}
	spec.Seed = sc.seed
	spec.Models = cmp.Or(spec.Models, sc.model)
	return workload.Generate(spec, c.GPUs())
}

// applyThroughputs applies the table of --throughputs, if any, to the jobs.
func (sc *scenario) applyThroughputs(trace *workload.Trace, c *sim.Cluster) error {
	if sc.throughputs == "" {
		return nil
	}
	f, err := os.Open(sc.throughputs)
	if err != nil {
		return err
	}
	defer f.Close()
	return trace.ApplyThroughputs(f, c)
}

// checkJob returns an error unless j fits on c and its run time can be determined.
func (sc *scenario) checkJob(j *sim.Job, c *sim.Cluster, costs sim.CostModel) error {
	if err := c.Check(j); err != nil {
		return fmt.Errorf("%w; use a larger --cluster or --skip-oversized", err)
	}

	hasStepTimes := costs.Progress(j) != nil
	if hasStepTimes && strings.HasPrefix(sc.overrides.Termination, "loss") {
		return errors.New("--termination loss cannot be combined with measured step times")
	}
	if hasStepTimes || !j.LacksDuration() {
		return nil
	}

	if j.Batch > 0 {
		return fmt.Errorf("the job has no duration; use --cost table=DIR with step times of %q", j.Model)
	}
	return fmt.Errorf("the job has no duration; use --throughputs with a table that lists %q on %d GPUs", j.Model, j.GPUs)
}

// warn prints a message once, however many simulations share the scenario.
func (sc *scenario) warn(message string) {
	_, alreadyPrinted := sc.warned.LoadOrStore(message, true)
	if !alreadyPrinted {
		fmt.Fprintln(os.Stderr, "ringsim:", message)
	}
}
