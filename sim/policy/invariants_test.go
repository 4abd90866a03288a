package policy_test

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// simulation configures a test run on a synthetic workload.
type simulation struct {
	policy   string
	workload workload.Spec
	hints    string
	observe  func(e sim.Event) // optional
}

// eventDigest is a hash of all events of a run.
type eventDigest [sha256.Size]byte

// run simulates 16 nodes of 4 GPUs with the ring cost model, and checks that all jobs complete.
func (s simulation) run(t *testing.T) (*sim.Result, eventDigest) {
	t.Helper()
	const seed = 5
	c := uniformCluster(t, 16, 4)
	trace, err := workload.Generate(s.workload, c.GPUs())
	require.NoError(t, err)

	costs := sim.NewRing(c)
	overrides := policy.Overrides{Hints: s.hints}
	scheduler, err := policy.New(s.policy, &policy.Setup{Cluster: c, Costs: costs, Seed: seed, Customize: overrides.Apply})
	require.NoError(t, err)

	hash := sha256.New()
	result, err := sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  scheduler,
		Costs:      costs,
		Submitters: []sim.Submitter{trace.Submitter()},
		Seed:       seed,
		Observe: func(e sim.Event) {
			fmt.Fprintln(hash, e.At, e.Type, e.Job.ID, e.GPUs)
			if s.observe != nil {
				s.observe(e)
			}
		},
	})
	require.NoError(t, err, s.policy)
	require.Equal(t, s.workload.Jobs, len(result.Jobs))
	return result, eventDigest(hash.Sum(nil))
}

// TestInvariants checks, for every policy, that no GPU is allocated twice, gangs start atomically,
// no fixed-size job beats its ideal run time, GPU time stays within capacity, and runs are
// deterministic.
func TestInvariants(t *testing.T) {
	workloads := []workload.Spec{
		{Jobs: 150, Load: 1.2, Seed: 1},
		{Mix: "multi", Jobs: 120, Load: 0.9, Seed: 2, Arrivals: "bursty"},
	}
	if testing.Short() {
		workloads = []workload.Spec{{Mix: "multi", Jobs: 20, Load: 3, Seed: 2, Arrivals: "bursty"}}
	}

	forEachPolicy(t, func(t *testing.T, spec string) {
		if slow := []string{"specon", "pollux", "optimus"}; slices.Contains(slow, spec) {
			testenv.Long(t)
		}
		for _, jobs := range workloads {
			result, first := simulation{policy: spec, workload: jobs, observe: allocationChecker(t)}.run(t)
			checkTimes(t, result)

			_, second := simulation{policy: spec, workload: jobs}.run(t)
			assert.Equal(t, first, second, "the same seed produced different events")
		}
	})
}

// allocationChecker returns an observer that checks the size of every allocation, and that no other
// job holds its GPUs.
func allocationChecker(t *testing.T) func(e sim.Event) {
	owners := map[sim.GPU]int{} // job IDs
	return func(e sim.Event) {
		// After any event, the job no longer holds its previous GPUs. A migration is just another start.
		maps.DeleteFunc(owners, func(_ sim.GPU, owner int) bool { return owner == e.Job.ID })
		if e.Type != "start" {
			return
		}

		if n := len(e.GPUs); n < e.Job.MinGPUs() || n > e.Job.MaxGPUs() {
			t.Errorf("job %d started with %d GPUs, outside its allowed range", e.Job.ID, n)
		}
		for _, g := range e.GPUs {
			if owner, taken := owners[g]; taken {
				t.Errorf("GPU %d is allocated to both job %d and job %d", g, owner, e.Job.ID)
			}
			owners[g] = e.Job.ID
		}
	}
}

// checkTimes checks that only jobs that can grow beat their ideal run times, and that the jobs got no
// more GPU time than the cluster had.
func checkTimes(t *testing.T, result *sim.Result) {
	t.Helper()
	var served sim.Time
	for _, job := range result.Jobs {
		served += job.GPUTime
		canGrow := job.MaxGPUs() > job.GPUs
		if job.JCT() < job.Duration && !canGrow {
			t.Errorf("job %d: ideal run time %v exceeds JCT %v", job.ID, job.Duration, job.JCT())
		}
	}
	assert.LessOrEqual(t, served, result.End*sim.Time(result.GPUs))
}

func TestHintsIgnoreSingleGPUJobs(t *testing.T) {
	singleGPUJobs := workload.Spec{Mix: "blox", Load: 8, Jobs: 200}
	for _, spec := range []string{"fifo", "las", "tiresias"} {
		_, without := simulation{policy: spec, workload: singleGPUJobs, hints: "none"}.run(t)
		_, with := simulation{policy: spec, workload: singleGPUJobs, hints: "wait"}.run(t)
		assert.Equal(t, without, with, spec)
	}
}

// TestFIFO checks that jobs start in submission order, which is that of their IDs.
func TestFIFO(t *testing.T) {
	lastStarted := -1
	simulation{
		policy:   "fifo",
		workload: workload.Spec{Mix: "multi", Jobs: 200, Load: 1.5},
		observe: func(e sim.Event) {
			if e.Type == "start" {
				assert.Greater(t, e.Job.ID, lastStarted)
				lastStarted = e.Job.ID
			}
		},
	}.run(t)
}

// TestTermination checks that the termination override applies to both fifo and auto.
func TestTermination(t *testing.T) {
	c := uniformCluster(t, 1, 4)
	overrides := policy.Overrides{Termination: "loss=0.002"}
	stopFractions := func(spec string) []float64 {
		scheduler, err := policy.New(spec, &policy.Setup{Cluster: c, Costs: sim.NewRing(c), Customize: overrides.Apply})
		require.NoError(t, err)
		terminator := scheduler.(sim.Terminator)

		var fractions []float64
		for id := range 20 {
			fractions = append(fractions, terminator.StopFraction(&sim.Job{ID: id}))
		}
		return fractions
	}

	// Jobs that converge early reach this loss after 40% of their work.
	assert.InDelta(t, 0.4, slices.Min(stopFractions("fifo")), 1e-4)
	assert.Equal(t, stopFractions("fifo"), stopFractions("auto"))
}

// TestBandwidthPlacementOnLargeNode checks that the GPU subset search is bounded.
func TestBandwidthPlacementOnLargeNode(t *testing.T) {
	const gpus = 40
	row := slices.Repeat([]float64{1}, gpus)
	c := newCluster(t, sim.Node{Name: "n", GPUs: gpus, Links: slices.Repeat([][]float64{row}, gpus)})
	overrides := policy.Overrides{Placement: "bandwidth"}
	scheduler, err := policy.New("fifo", &policy.Setup{Cluster: c, Costs: sim.NewRing(c), Customize: overrides.Apply})
	require.NoError(t, err)

	result, err := sim.Run(t.Context(), sim.Config{
		Cluster:   c,
		Scheduler: scheduler,
		Submitters: submit(
			&sim.Job{ID: 0, GPUs: 8, Duration: time.Hour},
			&sim.Job{ID: 1, GPUs: 20, Duration: time.Hour},
		),
	})
	require.NoError(t, err)
	assert.Equal(t, time.Hour, result.End)
}

// TestHintsDoNotIncreaseJCT compares the place level with no hints on one workload.
func TestHintsDoNotIncreaseJCT(t *testing.T) {
	jobs := workload.Spec{Mix: "multi", Jobs: 200, Load: 0.5, Models: "vgg16"}
	without, _ := simulation{policy: "fifo", workload: jobs, hints: "none"}.run(t)
	with, _ := simulation{policy: "fifo", workload: jobs, hints: "place"}.run(t)
	assert.LessOrEqual(t, with.Summary().AvgJCT, without.Summary().AvgJCT)
}

// TestBlox reproduces results of the Blox artifact: the mean JCT of jobs 1000 to 2000 with 128
// GPUs, 300 s rounds and 8 arrivals per hour.
func TestBlox(t *testing.T) {
	testenv.Long(t)

	for _, test := range []struct {
		policy, admission string
		wantSeconds       float64
	}{
		{"fifo", "", 77469.6204},
		{"las", "load=1.2", 89664.4256},
		{"srtf", "load=1.4", 77520.5694},
	} {
		result := runAsBlox(t, test.policy, test.admission)

		tracked := slices.DeleteFunc(result.Jobs, func(job sim.JobResult) bool { return job.ID < 1000 || job.ID > 2000 })
		totalSeconds := 0.0
		for _, job := range tracked {
			totalSeconds += job.JCT().Seconds()
		}
		assert.InDelta(t, test.wantSeconds, totalSeconds/float64(len(tracked)), 0.0001, "%s %s", test.policy, test.admission)
	}
}

// runAsBlox simulates the cluster and the workload of the Blox artifact.
func runAsBlox(t *testing.T, spec, admission string) *sim.Result {
	t.Helper()
	c := uniformCluster(t, 32, 4)
	trace, err := workload.Generate(workload.Spec{Mix: "blox", Load: 8, Jobs: 22356}, c.GPUs())
	require.NoError(t, err)

	overrides := policy.Overrides{Admission: admission}
	scheduler, err := policy.New(spec, &policy.Setup{
		Cluster:   c,
		Costs:     &sim.Constant{Cluster: c},
		Emulate:   "blox",
		Customize: overrides.Apply,
	})
	require.NoError(t, err)

	result, err := sim.Run(t.Context(), sim.Config{
		Cluster:    c,
		Scheduler:  scheduler,
		Submitters: []sim.Submitter{trace.Submitter()},
		Quantum:    300 * time.Second,
	})
	require.NoError(t, err)
	return result
}
