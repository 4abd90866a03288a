package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/internal/netflag"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// inputReport names the inputs that have no effect on a simulation, and the defaults that have one.
// What concerns only one file is reported where that file is read.
type inputReport struct {
	*scenario
	simulation *simulation
	jobs       *workload.Trace
}

// reportInputs adds the report for one policy to the notes.
func (sc *scenario) reportInputs(spec string, s *simulation, jobs *workload.Trace) {
	r := inputReport{scenario: sc, simulation: s, jobs: jobs}
	r.reportCluster()
	r.reportNetwork()
	r.reportWorkloadFlags()
	r.reportJobFields()
	r.reportFailures()
	r.reportPolicyOptions(spec)
	r.reportPolicyInputs()
	r.reportPolicyFlags()
}

// ignoreFlags names those of flags that are on the command line.
func (r inputReport) ignoreFlags(reason string, flags ...string) {
	for _, flag := range flags {
		if r.given(flag) {
			notes.Ignore("--"+flag, reason)
		}
	}
}

// ignoreField names a field of the jobs if has is true for any of them.
func (r inputReport) ignoreField(field, reason string, has func(workload.Arrival) bool) {
	if r.anyJob(has) {
		notes.Ignore("the jobs' "+field, reason)
	}
}

func (r inputReport) anyJob(has func(workload.Arrival) bool) bool {
	return slices.ContainsFunc(r.jobs.Jobs, has)
}

func (r inputReport) anyNode(has func(sim.Node) bool) bool {
	return slices.ContainsFunc(r.simulation.Cluster.Nodes, has)
}

func (r inputReport) reportCluster() {
	if !r.given("cluster") {
		nodes := r.simulation.Cluster.Nodes
		notes.Assume(fmt.Sprintf("%d nodes of %d %s (--cluster)", len(nodes), nodes[0].GPUs, r.clusterFiles.slotName()))
	}

	jobsHavePartitions := r.anyJob(func(a workload.Arrival) bool { return a.Request.Partition != "" })
	switch {
	case !jobsHavePartitions && !r.clusterFiles.hasPartitions:
		r.ignoreFlags("neither the cluster nor the jobs have partitions", "partition")
	case !jobsHavePartitions && r.trace != "" && r.given("partition"):
		notes.Add("assuming that all jobs are in --partition, since the trace has no column Partition")
	}
}

func (r inputReport) reportNetwork() {
	communicates := r.jobs.Communicates() || r.real // real jobs are measured
	wantsHints := r.overrides.Hints != "" && r.overrides.Hints != "none"

	switch {
	case r.cost != "ring" && wantsHints && communicates:
		notes.Add("--hints " + r.overrides.Hints + " plans as with --cost ring, although the jobs run with --cost " + r.cost)
		r.reportLinkCosts()
	case r.cost != "ring":
		r.ignoreFlags("only --cost ring models the network", netflag.Names...)
		if r.trace != "" {
			r.ignoreField("message sizes", "only --cost ring uses them", func(a workload.Arrival) bool { return a.Bytes > 0 })
		}
	case !communicates:
		r.ignoreFlags("no job communicates", netflag.Names...)
	default:
		r.reportLinkCosts()
	}

	if wantsHints && !communicates {
		notes.Ignore("--hints "+r.overrides.Hints, "no job communicates")
	}
	if wantsHints && communicates && r.overrides.Placement != "" {
		notes.Add("under --hints " + r.overrides.Hints + ", --placement applies only to jobs that do not communicate")
	}
	if r.overrides.Placement == policy.Bandwidth.Name && !r.anyNode(func(n sim.Node) bool { return n.Links != nil }) {
		notes.Add("--placement bandwidth is the same as best-fit, because no node has links")
	}
}

func (r inputReport) reportLinkCosts() {
	for _, note := range r.clusterFiles.networkNotes {
		notes.Add(note)
	}
}

func (r inputReport) reportWorkloadFlags() {
	if r.trace == "" {
		r.ignoreFlags("there is no --trace", "format")
		return
	}

	r.ignoreFlags("a trace has the same jobs for every seed", "seeds")
	if !r.usesSeed() {
		r.ignoreFlags("nothing in this run is random", "seed")
	}
	if r.jobs.Ignored != nil {
		notes.Add(r.trace + ": ignoring " + strings.Join(r.jobs.Ignored, ", "))
	}
	if !r.anyJob(func(a workload.Arrival) bool { return a.Command == "" }) {
		r.ignoreFlags("every job has its own", "command")
	}

	hasTypes := r.anyNode(func(n sim.Node) bool { return n.Type != "" })
	if r.throughputs != "" && !hasTypes {
		notes.Add("assuming the fastest GPU type of --throughputs, because no node has a type")
	}
}

// usesSeed reports whether the replay of a trace draws random numbers.
func (r inputReport) usesSeed() bool {
	drawsLossCurves := strings.HasPrefix(r.overrides.Termination, "loss")
	placesAtRandom := r.overrides.Placement == policy.Random.Name || r.definition.Program != ""
	return r.model == "mixed" || drawsLossCurves || placesAtRandom
}

// reportJobFields names the fields that the cluster or the command leaves without effect.
func (r inputReport) reportJobFields() {
	if !r.anyNode(func(n sim.Node) bool { return n.CPUs > 0 }) && !r.jobs.CPUsAsGPUs {
		r.ignoreField("CPUs", "the cluster states none", func(a workload.Arrival) bool { return a.CPUs > 0 || a.CPUUsage > 0 })
	}
	if !r.anyNode(func(n sim.Node) bool { return n.MemoryGB > 0 }) {
		r.ignoreField("memory", "the cluster states none", func(a workload.Arrival) bool { return a.MemoryGB > 0 })
	}
	if r.real {
		return
	}

	r.reportModels()
	r.ignoreField("switch_wait_s", "it needs the column switches", func(a workload.Arrival) bool {
		return a.SwitchWait > 0 && a.Switches == 0
	})
	r.ignoreField("commands", "only ringsim deploy runs them", func(a workload.Arrival) bool { return a.Command != "" })
	usesLoss := strings.HasPrefix(r.overrides.Termination, "loss") || r.definition.Name == "specon"
	switch {
	case !usesLoss && r.trace != "":
		r.ignoreField("loss curves", "only --termination loss and specon use them", func(a workload.Arrival) bool { return a.Loss != 0 })
	case usesLoss && r.anyJob(func(a workload.Arrival) bool { return a.Loss == 0 }):
		notes.Add("assuming default loss curves for jobs without one (column loss_decay)")
	}
}

// reportModels names the parts of a trace that describe a job's model but give it no message size.
func (r inputReport) reportModels() {
	if r.trace == "" {
		return
	}

	r.ignoreField("step_s and overlap", "they need the column bytes", func(a workload.Arrival) bool {
		describesStep := a.Step > 0 || a.Overlap > 0
		return describesStep && a.Bytes == 0 && r.needsMessageSizes()
	})

	looksUpModels := r.throughputs != "" || strings.HasPrefix(r.cost, "table") || r.overrides.Placement == policy.Skew.Name
	if !looksUpModels && r.emulate == "" {
		r.ignoreField("models", "a name implies no message size; use the column bytes or --model", func(a workload.Arrival) bool {
			hasProfile := a.ProportionalSpeed > 0 // which Synergy's traces select by the model
			return a.Model != "" && a.Bytes == 0 && !hasProfile
		})
	}
}

func (r inputReport) reportFailures() {
	if r.real { // real jobs write their own checkpoints
		return
	}

	// fitJobs has given the value of --checkpoint to the jobs without checkpoint_s.
	hasOwnCheckpoint := func(a workload.Arrival) bool { return a.Checkpoint != r.checkpoint }
	switch {
	case !r.hasFailures():
		r.ignoreFlags("nothing fails; list failures under changes in --cluster", "checkpoint")
		r.ignoreField("checkpoint_s", "nothing fails", hasOwnCheckpoint)
	case !r.given("checkpoint"):
		notes.Addf("assuming that jobs without checkpoint_s save their work every %v (--checkpoint)", r.checkpoint)
	}
}

func (r inputReport) hasFailures() bool {
	return slices.ContainsFunc(r.simulation.Changes, func(c sim.Change) bool { return !c.Up && !c.Cancel })
}

// reportPolicyOptions names the options that spec leaves at their defaults, and the users in it that have no job.
func (r inputReport) reportPolicyOptions(spec string) {
	var defaults []string
	for _, o := range r.definition.Options {
		if o.Default != "" && !strings.Contains(spec, ","+o.Name+"=") {
			defaults = append(defaults, o.Name+"="+o.Default)
		}
	}
	if defaults != nil {
		notes.AddItem("assuming ", r.definition.Name+","+strings.Join(defaults, ","), " (--policy)")
	}

	for _, user := range policy.NamedUsers(spec) {
		if !r.anyJob(func(a workload.Arrival) bool { return a.User == user }) {
			notes.Addf("ignoring user %q in --policy: no job has that user", user)
		}
	}
}

// reportPolicyInputs names what other policies would take into account.
func (r inputReport) reportPolicyInputs() {
	def := r.definition
	firstPriority := r.jobs.Jobs[0].Priority // priorities matter only if they differ
	for _, field := range []struct {
		input policy.Input
		name  string
		has   func(workload.Arrival) bool
	}{
		{policy.InputPriority, "priorities", func(a workload.Arrival) bool { return a.Priority != firstPriority }},
		{policy.InputElastic, "size ranges", func(a workload.Arrival) bool { return a.MinGPUs() != a.MaxGPUs() }},
		{policy.InputNodeCount, "node counts", func(a workload.Arrival) bool { return a.Nodes > 0 && a.GPUs > 1 }},
		{policy.InputNodeCount, "switch counts", func(a workload.Arrival) bool { return a.Switches > 0 }},
	} {
		if !def.Uses(field.input) && r.anyJob(field.has) {
			notes.AddItem("ignoring the jobs' "+field.name+" under policy ", def.Name, "")
		}
	}

	if def.Name == "slurm" && r.clusterFiles.hasBlocks {
		notes.Add("assuming topology/tree with a switch for each block; policy slurm does not model topology/block")
	}
	if def.Uses(policy.InputUser) && !r.anyJob(func(a workload.Arrival) bool { return a.User != "" }) {
		notes.Add("assuming that all jobs belong to one user (column user)")
	}
}

// reportPolicyFlags names the flags that have no effect under the policy.
func (r inputReport) reportPolicyFlags() {
	def := r.definition
	if r.emulate != "" && !def.Emulates(r.emulate) {
		notes.AddItem("there is no variant for --as "+r.emulate+" of policy ", def.Name, "")
	}
	if r.emulate != "" { // an emulation may preempt where the policy itself does not
		return
	}

	if !def.Uses(policy.InputRestart) && !r.hasFailures() && r.given("restart") {
		notes.AddItem("ignoring --restart: under policy ", def.Name, ", it applies only after a failure")
	}
	if !def.Uses(policy.InputExitDelay) && r.overrides.Lease == "optimistic" && r.given("lease") {
		notes.AddItem("ignoring --lease: under policy ", def.Name, ", no job waits for another to exit")
	}
}
