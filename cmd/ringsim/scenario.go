package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/report"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// scenario holds the flags that describe what to simulate, which run, compare, view and deploy
// share. A comparison gives each simulation a copy; the copies share clusterFiles.
type scenario struct {
	// The cluster.
	cluster      string
	clusterFiles *clusterFiles

	// The workload.
	trace         string
	format        string
	generate      string
	model         string
	throughputs   string
	checkpoint    time.Duration
	skipOversized bool

	// The policy.
	definition    *policy.Definition // set by prepare
	overrides     policy.Overrides
	round         time.Duration
	emulate       string
	consolidate   bool // replace best-fit placement with the baseline for hints
	isReference   bool // a comparison has changed the flags, so a report on them would mislead
	isFreeNetwork bool // a comparison has replaced --cost ring with none

	// The run.
	cost   string
	seed   uint64
	until  time.Duration
	window sim.Window             // zero means the default of the command
	real   bool                   // the jobs are run, not simulated
	given  func(flag string) bool // reports whether a flag is on the command line
	// protect returns an error if an output would overwrite one of the given files, which no flag names.
	protect func(inputs ...string) error
}

// emulatedRound is the length of a round in the simulators of Blox and Synergy.
const emulatedRound = 300 * time.Second

// Values of enumerated flags.
var (
	formats    = cli.Choice{Noun: "format", Available: workload.Formats()}
	emulations = cli.Choice{Noun: "simulator", Available: []string{"blox", "pollux", "synergy", "tiresias"}}
	hintLevels = cli.Choice{Noun: "hint level", Available: slices.Concat(policy.HintLevels, []string{"require"})}
	leases     = cli.Choice{Noun: "lease", Available: policy.Leases}
	placements = cli.Choice{Noun: "placement", Available: placementNames()}
)

func placementNames() []string {
	var names []string
	for _, p := range policy.Placements {
		names = append(names, p.Name)
	}
	return names
}

// addFlags registers the shared flags and sets their defaults.
func (sc *scenario) addFlags(f *cli.Flags) {
	sc.cluster = "32x4"
	sc.cost = "ring"
	sc.seed = 1
	sc.given = f.Command.Flags().Changed
	sc.protect = func(inputs ...string) error { return cli.CheckOutputs(f.Command, inputs...) }
	sc.clusterFiles = &clusterFiles{}

	sc.addClusterAndWorkloadFlags(f)
	sc.addOverrideFlags(f)
}

func (sc *scenario) addClusterAndWorkloadFlags(f *cli.Flags) {
	f.Group = "Cluster and workload"
	f.Add("", "cluster", "NxG|FILE", sc.cluster,
		"N nodes with G GPUs each, a YAML cluster description, a Kubernetes node list, "+
			"or comma-separated Slurm files (topology.conf or topology.yaml, and slurm.conf)", cli.Into(&sc.cluster, cli.String), cli.Files)
	sc.clusterFiles.addFlags(f)

	f.Add("", "trace", "FILE", "",
		"job trace, optionally gzipped, to use instead of a synthetic workload", cli.Into(&sc.trace, cli.String), cli.Files)
	f.Add("", "format", "NAME", "", "trace format, detected by default: "+formats.Help(),
		cli.Into(&sc.format, formats.Find), formats.Complete)
	f.Add("", "model", "NAME", sc.model,
		"model of generated jobs (default mixed) or of trace jobs without a message size (default none): "+
			"a model name, mixed or none",
		cli.Into(&sc.model, cli.String), cli.NoCompletion)
	f.Add("", "throughputs", "FILE", "",
		"speed of each model by GPU type, in the format of Gavel's simulation_throughputs.json",
		cli.Into(&sc.throughputs, cli.String), cli.Files)
	f.Add("", "skip-oversized", "", "", "skip jobs that do not fit on the idle cluster instead of failing",
		cli.Into(&sc.skipOversized, strconv.ParseBool), cli.NoCompletion)

	f.Add("", "cost", "KIND", sc.cost,
		"communication cost model: ring, table=DIR (measured step times), constant=X (multi-node slowdown) or none",
		cli.Into(&sc.cost, cli.String), cli.NoCompletion)
	f.Add("", "seed", "N", "1", "random seed", cli.Into(&sc.seed, cli.Seed), cli.NoCompletion)
	f.Add("", "until", "D", "", "stop at this simulated time even if jobs remain",
		cli.Into(&sc.until, cli.Duration), cli.NoCompletion)
	f.Add("", "window", "FROM:TO", "", "measure the jobs submitted in this part of the arrival period, in percent "+
		"(default 0:100; 20:90 to compare generated workloads)", cli.Into(&sc.window, parseWindow), cli.NoCompletion)
}

func (sc *scenario) addOverrideFlags(f *cli.Flags) {
	f.Group = "Policy overrides"
	f.Add("", "admission", "all|load=X", "",
		"admit all jobs, or admit while GPU demand is at most X times the cluster size",
		cli.Into(&sc.overrides.Admission, cli.String), cli.NoCompletion)
	f.Add("", "placement", "NAME", "", "placement policy: "+placements.Help(),
		cli.Into(&sc.overrides.Placement, placements.Find), placements.Complete)
	f.Add("", "termination", "epochs|loss=X", "",
		"run jobs in full, or stop each once its normalized loss is within X of the final loss",
		cli.Into(&sc.overrides.Termination, cli.String), cli.NoCompletion)
	f.Add("", "round", "D", "", "schedule in rounds of this length, at least 100ms, instead of on every event",
		cli.Into(&sc.round, cli.Duration), cli.NoCompletion)
}

// addSimulationFlags registers the flags that do not apply to real jobs.
func (sc *scenario) addSimulationFlags(f *cli.Flags) {
	sc.checkpoint = time.Hour

	f.Group = "Simulated jobs"
	f.Add("", "generate", "KIND,K=V", "philly",
		"synthetic workload: a job mix (philly, multi, modern, gangs, blox) or an arrival process (poisson, uniform, "+
			"binomial, bursty, diurnal), with the options load, jobs, users, elastic, model, mix and arrivals",
		cli.Into(&sc.generate, cli.String), cli.NoCompletion)
	f.Add("", "checkpoint", "D", "1h", "work between checkpoints for jobs without checkpoint_s; with 0, failures lose no work",
		cli.Into(&sc.checkpoint, cli.Duration), cli.NoCompletion)
	f.Add("", "lease", "NAME", "", "lease overhead model: "+leases.Help(),
		cli.Into(&sc.overrides.Lease, leases.Find), leases.Complete)
	f.Add("", "restart", "D", "",
		"overhead of resuming a job after a preemption, failure or migration",
		cli.Into(&sc.overrides.Restart, cli.Duration), cli.NoCompletion)
	f.Add("", "as", "NAME", "",
		"emulate a published simulator, including its rounding and bugs: "+emulations.Help(),
		cli.Into(&sc.emulate, emulations.Find), emulations.Complete)
}

// prepare configures a simulation of one policy. All of its errors are usage errors.
func (sc *scenario) prepare(spec string) (*simulation, error) {
	if sc.until < 0 || sc.round < 0 || sc.checkpoint < 0 || sc.overrides.Restart < 0 {
		return nil, errors.New("--until, --round, --checkpoint and --restart must not be negative")
	}
	if sc.round > 0 && sc.round < policy.MinRound {
		return nil, fmt.Errorf("--round %v: want at least %v; omit it to schedule on every event", sc.round, policy.MinRound)
	}

	def, options, err := policy.Find(spec)
	if err != nil {
		return nil, err
	}
	sc.definition = def
	s, trace, err := sc.newSimulation(spec)
	if err != nil {
		return nil, err
	}

	if !sc.isReference {
		sc.reportInputs(spec, s, trace)
	}

	if def.Program != "" {
		err = sc.prepareRemote(s, def, options, trace)
	} else {
		err = sc.prepareInProcess(s, spec, trace)
	}
	return s, err
}

// tableFiles returns the files of --cost table=DIR, which has a directory for each model.
func (sc *scenario) tableFiles() []string {
	dir, isTable := strings.CutPrefix(sc.cost, "table=")
	if !isTable {
		return nil
	}

	var files []string
	for _, model := range input.FilesIn(dir, "") {
		if info, err := os.Stat(model); err == nil && info.IsDir() {
			files = append(files, input.FilesIn(model, ".csv")...)
		}
	}
	return files
}

// newSimulation loads the cluster and the workload. The simulation has no scheduler yet.
func (sc *scenario) newSimulation(spec string) (*simulation, *workload.Trace, error) {
	cluster, changes, trace, err := sc.loadInputs()
	if err != nil {
		return nil, nil, err
	}
	if err := sc.protect(sc.tableFiles()...); err != nil {
		return nil, nil, err
	}
	costs, err := remote.ParseCostModel(sc.cost, cluster)
	if err != nil {
		return nil, nil, fmt.Errorf("--cost: %w", err)
	}
	if err := sc.fitJobs(trace, cluster, costs); err != nil {
		return nil, nil, err
	}
	if err := checkChanges(changes, trace); err != nil {
		return nil, nil, fmt.Errorf("--cluster %s: %w", sc.cluster, err)
	}

	s := &simulation{
		jobs:         trace.Jobs,
		waits:        trace.RecordedWaits(),
		communicates: trace.Communicates(),
		Config: sim.Config{
			Cluster:    cluster,
			Changes:    changes,
			Costs:      costs,
			Submitters: []sim.Submitter{trace.Submitter()},
			Seed:       sc.seed,
			Until:      sc.until,
		},
		report: report.Run{
			Policy:   spec,
			Hints:    cmp.Or(sc.overrides.Hints, "none"),
			Cluster:  sc.cluster,
			Gbits:    8 * cluster.Topology.NIC().GBPerS,
			Window:   cmp.Or(sc.window, sim.WholeRun),
			Workload: cmp.Or(sc.trace, sc.generate, "philly"),
			Cost:     sc.cost,
			Seed:     sc.seed,
		},
	}
	if sc.emulate == "blox" || sc.emulate == "synergy" {
		s.Quantum = emulatedRound
	}
	return s, trace, nil
}

// prepareInProcess gives s a scheduler: the policy named by spec, with the overrides of the flags.
func (sc *scenario) prepareInProcess(s *simulation, spec string, trace *workload.Trace) error {
	customize := func(p *policy.Policy) error {
		if sc.round > 0 {
			p.Trigger = p.Trigger.InRounds(sc.round)
		}
		// The overrides come later, so that --placement takes precedence over this baseline.
		if sc.consolidate && p.Placement.Name == policy.BestFit.Name && trace.Communicates() {
			p.Placement = policy.ConsolidateRacks
		}

		sc.overrides.Seed = sc.seed
		err := sc.overrides.Apply(p)
		s.report.Placement = p.Placement.Name
		return err
	}

	var err error
	s.Scheduler, err = policy.New(spec, &policy.Setup{
		Cluster:   s.Cluster,
		Costs:     s.Costs,
		Seed:      sc.seed,
		Emulate:   sc.emulate,
		Customize: customize,
	})
	return err
}

// prepareRemote configures s to run in a subprocess.
func (sc *scenario) prepareRemote(s *simulation, def *policy.Definition, options map[string]string, trace *workload.Trace) error {
	onlyHints := policy.Overrides{Hints: sc.overrides.Hints}
	if sc.overrides != onlyHints || sc.round > 0 || sc.emulate != "" {
		return fmt.Errorf("policy %s does not support --admission, --placement, --termination, "+
			"--lease, --restart, --round or --as", def.Name)
	}
	kube, err := kubeOptions(options, s.report.Hints)
	if err != nil {
		return fmt.Errorf("policy %s: %w", def.Name, err)
	}

	for _, a := range trace.Jobs {
		if a.AllowedNodes != nil {
			a.AllowedNodes = nil
			notes.Add("ignoring the jobs' partitions, GPU types and constraints: policy " + def.Name + " does not use them")
		}
	}

	podPerNode := options["pods"] == "node"
	setPodSizes(trace, s.Cluster, podPerNode)
	s.report.Placement = def.Name
	s.request = &remote.Request{
		Levels:  s.Cluster.Topology.Levels(),
		Nodes:   s.Cluster.Nodes,
		Jobs:    trace.Jobs,
		Changes: s.Changes,
		Cost:    sc.cost,
		Quantum: s.Quantum,
		Until:   s.Until,
		Seed:    s.Seed,
		Options: kube,
	}

	s.program, err = findProgram(def.Program)
	if err != nil {
		return fmt.Errorf("policy %s: %w", def.Name, err)
	}
	return nil
}

// findProgram looks for an executable in ringsim's directory and then in PATH.
func findProgram(name string) (string, error) {
	if self, err := os.Executable(); err == nil {
		sibling := filepath.Join(filepath.Dir(self), name)
		if path, err := exec.LookPath(sibling); err == nil {
			return path, nil
		}
	}

	path, err := exec.LookPath(name)
	if err != nil {
		return "", fmt.Errorf("%s not found in ringsim's directory or PATH; "+
			"see https://github.com/ringo-ccl/ringo/blob/main/docs/guides/installation.md", name)
	}
	return path, nil
}
