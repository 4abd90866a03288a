package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// fitJobs completes the jobs of the workload, and checks that each can be simulated on c.
func (sc *scenario) fitJobs(trace *workload.Trace, c *sim.Cluster, costs sim.CostModel) error {
	sc.clusterFiles.matchHistory(trace)
	if err := sc.applyThroughputs(trace, c); err != nil {
		return fmt.Errorf("--throughputs %s: %w", sc.throughputs, err)
	}
	if err := sc.loadTraffic(trace); err != nil {
		return err
	}
	if sc.skipOversized {
		trace.Skip("the job does not fit on the cluster", func(j *sim.Job) bool { return c.Check(j) != nil })
	}
	if sc.definition.Uses(policy.InputNodeCount) {
		dropImpossibleNodeCounts(trace, c)
	}
	for _, a := range trace.Jobs {
		a.Checkpoint = cmp.Or(a.Checkpoint, sc.checkpoint)
	}

	if err := sc.checkJobs(trace, c, costs); err != nil {
		return err
	}
	if isGenerated := sc.trace == ""; isGenerated {
		return nil // the jobs already have their models
	}
	return sc.addCommunication(trace, c)
}

// checkJobs warns of the rows that were skipped or adjusted. It returns an error unless some jobs
// remain and all of them can be simulated.
func (sc *scenario) checkJobs(trace *workload.Trace, c *sim.Cluster, costs sim.CostModel) error {
	source := cmp.Or(sc.trace, "--generate")
	for _, note := range trace.Notes {
		notes.Add(source + ": " + note.String())
	}
	if len(trace.Jobs) == 0 {
		return fmt.Errorf("%s: no job fits; use a larger --cluster", source)
	}

	for _, a := range trace.Jobs {
		err := sc.checkJob(a.Job, c, costs)
		switch {
		case err != nil && a.Line > 0:
			return fmt.Errorf("%s: line %d: %w", source, a.Line, err)
		case err != nil:
			return fmt.Errorf("%s: %w", source, err)
		}
	}
	return nil
}

// addCommunication gives the jobs of --trace their message sizes, and adapts their durations to them.
func (sc *scenario) addCommunication(trace *workload.Trace, c *sim.Cluster) error {
	if err := sc.assignModels(trace); err != nil {
		return fmt.Errorf("--model: %w", err)
	}
	sc.discountSpread(trace, c)

	if !trace.Communicates() && sc.needsMessageSizes() {
		notes.Add("no multi-GPU job in the trace has a message size (column bytes or traffic), " +
			"so communication is free; use --model mixed to assign common models")
	}
	return nil
}

// assignModels applies --model to the jobs of a trace, and warns if that replaces their own models.
func (sc *scenario) assignModels(trace *workload.Trace) error {
	model := cmp.Or(sc.model, "none")

	// Check first, since AssignModels overwrites the models.
	replaces := model != "none" && slices.ContainsFunc(trace.Jobs, func(a workload.Arrival) bool {
		return a.Bytes == 0 && a.Model != "" && a.Model != model
	})
	if err := trace.AssignModels(model, sc.seed); err != nil {
		return err
	}

	if replaces {
		notes.Add("ignoring the jobs' models: --model " + model + " replaces those of jobs without a message size (column bytes)")
	}
	return nil
}

// discountSpread turns the recorded run times of a history into those with the ideal placement. A recorded
// time includes the cost of the job's spread over its nodes, which the simulation would charge again.
func (sc *scenario) discountSpread(trace *workload.Trace, c *sim.Cluster) {
	// The free network of a comparison must run the same jobs as the other variants.
	modelsNetwork := sc.cost == "ring" || sc.isFreeNetwork
	isRecorded := trace.Format != "ringo" // the durations of Ringo's own format are ideal by definition
	if !modelsNetwork || !isRecorded || sc.real || !trace.Communicates() {
		return
	}
	notes.Add("assuming that each run time was recorded on an idle network, on the closest nodes " +
		"of the recorded number, or else on the fewest")

	// Jobs with the same size and traffic have the same slowdown.
	type shape struct {
		gpus, nodes    int
		bytes, overlap float64
		step           sim.Time
		trafficPath    string // the other fields only summarize its groups
	}
	slowdowns := map[shape]float64{}
	network := sim.NewRing(c)
	for _, a := range trace.Jobs {
		key := shape{gpus: a.GPUs, nodes: a.Nodes, bytes: a.Bytes, overlap: a.Overlap, step: a.Step, trafficPath: a.TrafficPath}
		if slowdowns[key] == 0 {
			slowdowns[key] = network.SpreadSlowdown(a.Job, a.Nodes)
		}
		if slowdown := slowdowns[key]; slowdown > 1 {
			a.Duration = sim.Time(math.Ceil(float64(a.Duration) / slowdown))
		}
	}
}

// needsMessageSizes reports whether the flags ask for something that depends on the message sizes in
// the trace. Real jobs are measured instead.
func (sc *scenario) needsMessageSizes() bool {
	return sc.cost == "ring" && sc.emulate == "" && !sc.real
}

// loadInputs returns the cluster, its changes, and the jobs of --trace or else of --generate. A trace
// decides whether the cluster's CPUs count, whereas generated jobs depend on the cluster's size.
func (sc *scenario) loadInputs() (c *sim.Cluster, changes []sim.Change, trace *workload.Trace, err error) {
	if sc.trace != "" {
		trace, err = sc.readTrace()
		if err != nil {
			return nil, nil, nil, err
		}
		c, changes, err = sc.clusterFiles.load(sc.cluster, trace.CPUsAsGPUs)
		return c, changes, trace, err
	}

	const cpusAsGPUs = false
	c, changes, err = sc.clusterFiles.load(sc.cluster, cpusAsGPUs)
	if err != nil {
		return nil, nil, nil, err
	}
	trace, err = sc.generateJobs(c)
	return c, changes, trace, err
}

func (sc *scenario) readTrace() (*workload.Trace, error) {
	if sc.generate != "" {
		return nil, errors.New("--trace and --generate are mutually exclusive")
	}
	wanted := workload.Request{Partition: sc.clusterFiles.options.Partition}
	return workload.ReadFile(sc.trace, sc.format, wanted.Partitions()...)
}

func (sc *scenario) generateJobs(c *sim.Cluster) (*workload.Trace, error) {
	spec, err := workload.ParseSpec(cmp.Or(sc.generate, "philly"))
	if err != nil {
		return nil, err
	}
	if spec.Models != "" && sc.model != "" {
		return nil, errors.New("--model and the model option of --generate are mutually exclusive")
	}
	spec.Seed = sc.seed
	spec.Models = cmp.Or(spec.Models, sc.model)

	defaults, ignored := spec.Unstated()
	if defaults != nil {
		notes.Assume(strings.Join(defaults, ",") + " (--generate)")
	}
	if ignored != nil {
		notes.Add("ignoring " + strings.Join(ignored, ",") + ": the mix " + spec.Mix + " has only the options load and jobs")
	}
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
