package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/describe"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/report"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// scenario is what is simulated, as the flags say it.
type scenario struct {
	cluster       string
	gbits         float64
	trace         string
	format        string
	generate      string
	cost          string
	round         time.Duration
	emulate       string
	seed          uint64
	until         time.Duration
	overrides     policy.Overrides
	model         string
	warnNoTraffic func() // says, once, that the network takes no time
}

// What flags take whose values are names.
var (
	formats    = cli.Choice{Noun: "format", Available: workload.Formats()}
	emulations = cli.Choice{Noun: "published program", Available: []string{"blox", "pollux", "synergy", "tiresias"}}
	hintLevels = cli.Choice{Noun: "hint", Available: policy.HintLevels}
	leases     = cli.Choice{Noun: "lease", Available: policy.Leases}
	placements = cli.Choice{Noun: "placement", Available: placementNames()}
)

func placementNames() (names []string) {
	for _, p := range policy.Placements {
		names = append(names, p.Name)
	}
	return names
}

// addFlags adds the flags that all simulations have.
func (w *scenario) addFlags(f *cli.Flags) {
	w.cluster, w.cost, w.seed, w.model = "32x4", "ring", 1, "none"
	w.warnNoTraffic = sync.OnceFunc(func() {
		fmt.Fprintln(os.Stderr, "ringsim: the trace does not say what jobs send (column bytes), so that the network takes no time and hints are worth nothing; --model mixed has them train common models")
	})
	f.Group = "Cluster and jobs"
	f.Add("", "cluster", "NxG|FILE", w.cluster, "N nodes of G GPUs, or a description in YAML", cli.Into(&w.cluster, cli.String), cli.Files)
	f.Add("", "gbit", "X", "10", "Gbit/s of each node's network card", cli.Into(&w.gbits, positive), cli.NoCompletion)
	f.Add("", "trace", "FILE", "", "jobs, gzipped or not; without it they are made up", cli.Into(&w.trace, cli.String), cli.Files)
	f.Add("", "format", "NAME", "", "the trace's, if its header does not tell: "+formats.Help(), cli.Into(&w.format, formats.Find), formats.Complete)
	f.Add("", "model", "NAME", w.model, "what jobs train of which the trace does not say what they send: mixed, or the name of a model", cli.Into(&w.model, cli.String), cli.NoCompletion)
	f.Add("", "generate", "KIND,K=V", "", "make jobs up: sizes and lengths philly, multi or blox, or arrivals poisson, uniform, binomial, bursty or diurnal; with load, jobs, users, elastic, model, mix or arrivals (philly)",
		cli.Into(&w.generate, cli.String), cli.NoCompletion)
	f.Add("", "cost", "KIND", w.cost, "what the network takes: ring, the library's model; table=FOLDER, measured steps; constant=X, X times as long on several nodes; none",
		cli.Into(&w.cost, cli.String), cli.NoCompletion)
	f.Add("", "seed", "N", "1", "where random numbers begin", cli.Into(&w.seed, cli.Seed), cli.NoCompletion)
	f.Add("", "until", "D", "", "end at that time although jobs are left", cli.Into(&w.until, cli.Duration), cli.NoCompletion)
	f.Group = "In place of the policy's own pieces"
	f.Add("", "admission", "all|load=X", "", "who comes in: all, or as long as those inside want X times the GPUs", cli.Into(&w.overrides.Admission, cli.String), cli.NoCompletion)
	f.Add("", "placement", "NAME", "", placements.Help(), cli.Into(&w.overrides.Placement, placements.Find), placements.Complete)
	f.Add("", "termination", "epochs|loss=X", "", "jobs end when their work is done, or when their loss falls no more", cli.Into(&w.overrides.Termination, cli.String), cli.NoCompletion)
	f.Add("", "lease", "NAME", "", "how GPUs are taken back: "+leases.Help(), cli.Into(&w.overrides.Lease, leases.Find), leases.Complete)
	f.Add("", "restart", "D", "", "how long a job needs that was stopped or moved", cli.Into(&w.overrides.Restart, cli.Duration), cli.NoCompletion)
	f.Add("", "round", "D", "", "look only every D, not when something changes", cli.Into(&w.round, cli.Duration), cli.NoCompletion)
	f.Add("", "as", "NAME", "", "keep the ways of a published program, rounding and slips included: "+emulations.Help(), cli.Into(&w.emulate, emulations.Find), emulations.Complete)
}

// positive reads a number above 0.
func positive(text string) (float64, error) {
	x, err := cli.Float(text)
	if err == nil && !(x > 0) {
		err = errors.New("give a number above 0")
	}
	return x, err
}

// loadCluster makes the cluster.
func (w *scenario) loadCluster() (*sim.Cluster, []sim.Change, error) {
	if nodes, gpus, ok := describe.ParseSize(w.cluster); ok {
		c, err := sim.Uniform(nodes, gpus, sim.FlatNetwork(cmp.Or(w.gbits, describe.DefaultGbits)))
		return c, nil, err
	}
	text, err := os.ReadFile(w.cluster)
	if err != nil {
		return nil, nil, errors.New("--cluster " + w.cluster + " is neither a size like 32x4 nor a file that can be read")
	}
	return describe.Parse(text, w.gbits)
}

// loadJobs reads the trace, or makes one.
func (w *scenario) loadJobs(gpus int) (*workload.Trace, error) {
	if w.trace == "" {
		m, err := workload.ParseSpec(orElse(w.generate, "philly"))
		if err != nil {
			return nil, err
		}
		m.Seed = w.seed
		return workload.Generate(m, gpus)
	}
	if w.generate != "" {
		return nil, errors.New("--trace and --generate: give one of them")
	}
	f, err := os.Open(w.trace)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return workload.Read(f, w.format)
}

func orElse(text, other string) string {
	if text == "" {
		return other
	}
	return text
}

// simulation is one that can begin.
type simulation struct {
	sim.Config
	report  report.Run // but for what comes out
	jobs    []workload.Arrival
	program string          // that simulates it; "": ringsim itself
	request *remote.Request // to the program
}

// observe has f hear of all events, too.
func (s *simulation) observe(f func(sim.Event)) {
	before := s.Observe
	s.Observe = func(e sim.Event) {
		if before != nil {
			before(e)
		}
		f(e)
	}
}

// run simulates.
func (s *simulation) run(ctx context.Context) (*sim.Result, error) {
	if s.program == "" {
		return sim.Run(ctx, s.Config)
	}
	if s.Explain != nil {
		s.request.ExplainID = &s.ExplainID
	}
	return remote.Run(ctx, s.program, s.request, s.Observe, s.Explain)
}

// prepare makes a simulation of one policy. Errors are about what was asked for.
func (w *scenario) prepare(spec string) (*simulation, error) {
	if min(w.until, w.round, w.overrides.Restart) < 0 {
		return nil, errors.New("--until, --round and --restart take no negative times")
	}
	def, options, err := policy.Find(spec)
	if err != nil {
		return nil, err
	}
	c, changes, err := w.loadCluster()
	if err != nil {
		return nil, err
	}
	trace, err := w.loadJobs(c.GPUs())
	if err != nil {
		return nil, err
	}
	if largest := slices.MaxFunc(trace.Jobs, func(a, b workload.Arrival) int { return a.MinGPUs() - b.MinGPUs() }); largest.MinGPUs() > c.GPUs() {
		return nil, fmt.Errorf("job %d wants %d GPUs, and the cluster has %d; give a larger --cluster", largest.ID, largest.MinGPUs(), c.GPUs())
	}
	if w.trace != "" {
		if err := trace.AssignModels(w.model, w.seed); err != nil {
			return nil, fmt.Errorf("--model: %w", err)
		}
		if !trace.Communicates() && w.cost == "ring" && w.emulate == "" {
			w.warnNoTraffic()
		}
	}
	costs, err := remote.ParseCostModel(w.cost, c)
	if err != nil {
		return nil, fmt.Errorf("--cost: %w", err)
	}
	s := &simulation{jobs: trace.Jobs, Config: sim.Config{Cluster: c, Changes: changes, Costs: costs, Submitters: []sim.Submitter{trace.Submitter()}, Seed: w.seed, Until: w.until},
		report: report.Run{Policy: spec, Hints: orElse(w.overrides.Hints, "none"), Cluster: w.cluster, Gbits: cmp.Or(w.gbits, describe.DefaultGbits), Workload: orElse(w.trace, orElse(w.generate, "philly")), Cost: w.cost, Seed: w.seed}}
	if w.emulate == "blox" || w.emulate == "synergy" {
		s.Quantum = 300 * time.Second
	}
	if def.Program != "" {
		return s, w.prepareRemote(s, def, options, trace)
	}
	setup := &policy.Setup{Cluster: c, Costs: costs, Seed: w.seed, Emulate: w.emulate, Customize: func(p *policy.Policy) error {
		w.overrides.Seed = w.seed
		if w.round > 0 {
			p.Trigger = p.Trigger.InRounds(w.round)
		}
		err := w.overrides.Apply(p)
		s.report.Placement = p.Placement.Name
		return err
	}}
	s.Scheduler, err = policy.New(spec, setup)
	return s, err
}

// prepareRemote has another program simulate s: the one beside ringsim, or else that in PATH.
func (w *scenario) prepareRemote(s *simulation, def *policy.Definition, options map[string]string, trace *workload.Trace) error {
	if own := (policy.Overrides{Hints: w.overrides.Hints}); w.overrides != own || w.round > 0 || w.emulate != "" {
		return fmt.Errorf("policy %s has pieces of its own; leave out --admission, --placement, --termination, --lease, --restart, --round and --as", def.Name)
	}
	if !slices.Contains(remote.HintLevels, s.report.Hints) {
		return fmt.Errorf("policy %s does not %s; it has --hints %s", def.Name, s.report.Hints, strings.Join(remote.HintLevels, ", "))
	}
	ringsched := options["ringsched"]
	if ringsched != "yes" && ringsched != "no" {
		return fmt.Errorf("ringsched=%s of policy %s: give yes or no", ringsched, def.Name)
	}
	s.report.Placement = def.Name
	s.request = &remote.Request{Levels: s.Cluster.Topology.Levels(), Nodes: s.Cluster.Nodes, Jobs: trace.Jobs, Changes: s.Changes, Cost: w.cost, Quantum: s.Quantum,
		Until: s.Until, Seed: s.Seed, Options: remote.Options{Ringsched: ringsched == "yes", Hints: s.report.Hints}}
	if own, err := os.Executable(); err == nil {
		s.program = filepath.Join(filepath.Dir(own), def.Program)
		if _, err := os.Stat(s.program); err == nil {
			return nil
		}
	}
	var err error
	if s.program, err = exec.LookPath(def.Program); err != nil {
		return fmt.Errorf("policy %s needs the program %s, which is neither beside ringsim nor in PATH; make %s builds it", def.Name, def.Program, def.Program)
	}
	return nil
}
