// Package experiment repeats published scheduling experiments on generated workloads. Parameters
// that a source omits are stated as assumptions and are not fitted to its results.
package experiment

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"text/tabwriter"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
	"gonum.org/v1/gonum/stat"
	"gonum.org/v1/gonum/stat/distuv"
)

// Experiment describes a published experiment.
type Experiment struct {
	Name  string
	Title string
	// Seeds is the default number of seeds. It is 1 if the workload does not depend on the seed.
	Seeds int

	source      string // the publication
	setup       string // what the source specifies, and what is assumed
	differences string // why the simulated figures may differ from the published ones

	// run simulates the experiment with one seed and reports each figure once.
	run func(t *trial)
}

// All lists the experiments.
var All = []*Experiment{
	&drs, &specon, &speconMechanisms, &runai, &runaiMechanisms,
	&bloxPolicies, &bloxAdmission, &bloxLoss, &bloxPlacement, &bloxBandwidth, &bloxAuto,
}

// Figure is one result of an experiment.
type Figure struct {
	Name      string
	Published string    // "-" if the source has no such figure
	Values    []float64 // by seed
}

// Run runs the experiment with seeds 1 to seeds and calls done after each. If e.Seeds is 1, it runs
// only once.
func (e *Experiment) Run(ctx context.Context, seeds int, done func()) ([]Figure, error) {
	if e.Seeds == 1 {
		seeds = 1
	}

	t := &trial{ctx: ctx}
	for seed := uint64(1); seed <= uint64(seeds); seed++ {
		t.seed = seed
		t.rand = rand.New(rand.NewPCG(seed, 0))
		e.run(t)
		if t.err != nil {
			return nil, fmt.Errorf("%s, seed %d: %w", e.Name, t.seed, t.err)
		}
		done()
	}
	return t.figures, nil
}

// Write prints the experiment's setup, its figures and the reasons for differences.
func (e *Experiment) Write(w io.Writer, figures []Figure) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "%s: %s\n%s\n\n", e.Name, e.Title, e.source)

	seeds := float64(len(figures[0].Values))
	fmt.Fprint(table, "\tpublished\tsimulated")
	if seeds > 1 {
		fmt.Fprintf(table, " (95%% CI)\trange of %g seeds", seeds)
	}
	for _, f := range figures {
		mean, deviation := stat.MeanStdDev(f.Values, nil)
		fmt.Fprintf(table, "\n%s\t%s\t%.2f", f.Name, f.Published, mean)
		if seeds > 1 {
			margin := confidenceMargin(deviation, seeds)
			fmt.Fprintf(table, " ± %.2f\t%.2f to %.2f", margin, slices.Min(f.Values), slices.Max(f.Values))
		}
	}

	fmt.Fprintf(table, "\n\n%s\n\n%s\n\n", e.setup, e.differences)
	return table.Flush()
}

// confidenceMargin returns half the width of the 95% confidence interval of the mean of n values with
// the given standard deviation.
func confidenceMargin(deviation, n float64) float64 {
	student := distuv.StudentsT{Sigma: 1, Nu: n - 1}
	return student.Quantile(0.975) * stat.StdErr(deviation, n)
}

// trial is the state of a running experiment. After the first error, simulations are skipped, so an
// experiment need not check for errors: [Experiment.Run] does when it returns.
//
// The workloads are drawn from rand, so the figures depend on the order of the draws.
type trial struct {
	ctx     context.Context
	seed    uint64
	rand    *rand.Rand
	figures []Figure
	err     error
}

// keepError records err, which may be nil, unless there was an earlier error.
func (t *trial) keepError(err error) {
	if t.err == nil {
		t.err = err
	}
}

// report records this seed's value of a figure.
func (t *trial) report(name, published string, value float64) {
	i := slices.IndexFunc(t.figures, func(f Figure) bool { return f.Name == name })
	if i < 0 {
		i = len(t.figures)
		t.figures = append(t.figures, Figure{Name: name, Published: published})
	}
	t.figures[i].Values = append(t.figures[i].Values, value)
}

// between returns a uniformly distributed time.
func (t *trial) between(from, to sim.Time) sim.Time {
	return from + sim.Time(t.rand.Float64()*float64(to-from))
}

// cluster returns count copies of node on a 10 Gbit/s network.
func (t *trial) cluster(count int, node sim.Node) *sim.Cluster {
	nodes := slices.Repeat([]sim.Node{node}, count)
	for i := range nodes {
		nodes[i].Name = "n" + strconv.Itoa(i)
	}
	c, err := sim.New(sim.FlatNetwork(10), nodes)
	t.keepError(err)
	return c
}

// simulate runs s under a policy. customize may be nil. The result is never nil, even after an error.
func (t *trial) simulate(s scenario, spec string, customize func(*policy.Policy) error) *sim.Result {
	if t.err != nil {
		return &sim.Result{}
	}

	s.Costs = sim.NewRing(s.Cluster)
	s.Seed = t.seed
	s.Submitters = []sim.Submitter{s.jobs.Submitter()}
	s.Scheduler, t.err = policy.New(spec, &policy.Setup{
		Cluster:   s.Cluster,
		Costs:     s.Costs,
		Seed:      t.seed,
		Emulate:   s.emulate,
		Customize: customize,
	})
	if t.err != nil {
		return &sim.Result{}
	}

	result, err := sim.Run(t.ctx, s.Config)
	t.keepError(err)
	if result == nil {
		return &sim.Result{}
	}
	return result
}

// simulateWith runs s under a policy with overrides.
func (t *trial) simulateWith(s scenario, spec string, overrides policy.Overrides) *sim.Result {
	return t.simulate(s, spec, overrides.Apply)
}

// scenario is the part of a simulation that is common to the policies being compared.
type scenario struct {
	sim.Config
	jobs    *workload.Trace
	emulate string
}

// newScenario sorts jobs by submission time and numbers them.
func newScenario(c *sim.Cluster, jobs []*sim.Job) scenario {
	slices.SortStableFunc(jobs, func(a, b *sim.Job) int { return cmp.Compare(a.Submit, b.Submit) })
	for i, j := range jobs {
		j.ID = i
	}
	return scenario{Config: sim.Config{Cluster: c}, jobs: workload.FromJobs(jobs...)}
}

// meanJCT returns the mean completion time in seconds.
func meanJCT(r *sim.Result) float64 {
	return trackedJCT(r, 0, math.MaxInt)
}

// trackedJCT returns the mean completion time, in seconds, of the jobs with IDs from first to last.
func trackedJCT(r *sim.Result, first, last int) float64 {
	var times []float64
	for _, jr := range r.Jobs {
		if jr.ID >= first && jr.ID <= last {
			times = append(times, jr.JCT().Seconds())
		}
	}
	return stat.Mean(times, nil)
}

// reduction returns by how many percent after is lower than before.
func reduction(before, after float64) float64 {
	return 100 * (1 - after/before)
}
