package allocate_test

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gonum.org/v1/gonum/floats"

	"github.com/ringo-ccl/ringo/sim/internal/allocate"
)

func singleGPUJob(steps float64, rates ...float64) allocate.Job {
	return allocate.Job{GPUs: 1, Rates: rates, Weight: 1, Steps: steps}
}

// solver is one of the objectives of a problem.
type solver func() (allocate.Shares, float64, error)

// TestAnalyticFairness checks that jobs share a GPU in the ratio of their weights, whatever their
// rates.
func TestAnalyticFairness(t *testing.T) {
	p := allocate.Problem{GPUs: []float64{1}, Jobs: []allocate.Job{singleGPUJob(1, 5), singleGPUJob(1, 7)}}
	p.Jobs[0].Weight = 2

	shares, least, err := p.Fairness()
	require.NoError(t, err)
	assert.InDelta(t, 1.0/3, least, 1e-9) // each job's share divided by its weight
	assert.InDelta(t, 2.0/3, shares[0][0], 1e-9)
	assert.InDelta(t, 1.0/3, shares[1][0], 1e-9)
}

// TestAnalyticTwoTypes runs two jobs on a fast and a slow GPU.
func TestAnalyticTwoTypes(t *testing.T) {
	p := allocate.Problem{GPUs: []float64{1, 1}, Jobs: []allocate.Job{singleGPUJob(2, 2, 1), singleGPUJob(4, 4, 1)}}

	// The jobs end together if the second uses the fast type for a fraction s of the time, where
	// (2-s)/2 = (1+3s)/4. Then s = 0.6, and each completes 0.7 of its steps per second.
	shares, seconds, err := p.Makespan()
	require.NoError(t, err)
	assert.InDelta(t, 1/0.7, seconds, 1e-9)
	assert.InDelta(t, 0.6, shares[1][0], 1e-9)

	// The total is largest if the second job keeps the fast type.
	_, stepsPerSecond, err := p.Throughput()
	require.NoError(t, err)
	assert.InDelta(t, 1+4, stepsPerSecond, 1e-9)
}

// TestAnalyticFinishTime checks that a job that has fallen behind gets the larger share of a GPU.
func TestAnalyticFinishTime(t *testing.T) {
	p := allocate.Problem{GPUs: []float64{1}, Jobs: []allocate.Job{singleGPUJob(10, 1), singleGPUJob(10, 1)}}
	p.Jobs[0].Elapsed = 10
	p.Jobs[0].Isolated = 5
	shares, ratio, err := p.FinishTime()
	require.NoError(t, err)

	// With equal shares, the jobs take 25 and 20 seconds. The first job's optimal share a satisfies
	// (10 + 10/a)/25 = 10/(1-a)/20, or a*a + 1.25a - 1 = 0.
	a := (math.Sqrt(1.25*1.25+4) - 1.25) / 2
	assert.InDelta(t, a, shares[0][0], 1e-6)
	assert.InDelta(t, 0.5/(1-a), ratio, 1e-6)
}

// TestGavel compares objective values with those of Gavel's solver, using its measured throughputs.
func TestGavel(t *testing.T) {
	resnet := []float64{13.180372871036058, 57.51885541851509, 94.24893164660543}
	lm := []float64{17.142289692304086, 58.17267240669826, 64.74245099960703}
	p := allocate.Problem{
		GPUs: []float64{6, 3, 9},
		Jobs: []allocate.Job{
			{
				GPUs:     2,
				Weight:   5,
				Steps:    125052,
				Elapsed:  29458,
				Isolated: 25428,
				Rates:    []float64{3.0630786746251895, 7.886748284628143, 15.876496488983058},
			},
			{GPUs: 2, Weight: 1, Steps: 352472, Elapsed: 17656, Isolated: 10015, Rates: resnet},
			{GPUs: 1, Weight: 1, Steps: 908226, Elapsed: 21650, Isolated: 21413, Rates: lm},
			{
				GPUs:     1,
				Weight:   1,
				Steps:    407375,
				Elapsed:  2720,
				Isolated: 1137,
				Rates:    []float64{0.4583310125271042, 1.6776964927127545, 1.5951407072133263},
			},
			{GPUs: 1, Weight: 1, Steps: 321667, Elapsed: 21077, Isolated: 14986, Rates: lm},
			{
				GPUs:     1,
				Weight:   1,
				Steps:    692939,
				Elapsed:  2203,
				Isolated: 447,
				Rates:    []float64{23.794428965833195, 77.0846780814848, 81.65163491883021},
			},
			{
				GPUs:     2,
				Weight:   1,
				Steps:    374909,
				Elapsed:  43389,
				Isolated: 28667,
				Rates:    []float64{0.8491945073883904, 2.941399294868527, 2.8852436298687203},
			},
			{GPUs: 2, Weight: 1, Steps: 778260, Elapsed: 26204, Isolated: 25636, Rates: resnet},
		},
	}

	for _, test := range []struct {
		solve solver
		want  float64
	}{
		{p.Fairness, 0.6181393748772052},
		{p.FinishTime, 1.3555923342517873},
		{p.Makespan, 242818.03117070266},
		{p.Throughput, 420.12999248781944},
	} {
		_, got, err := test.solve()
		require.NoError(t, err)
		assert.InEpsilon(t, test.want, got, 1e-6)
	}
}

// TestFeasible checks the time and capacity constraints on random, often degenerate problems.
func TestFeasible(t *testing.T) {
	const seed = 7
	r := rand.New(rand.NewPCG(seed, 0))
	for n := range 300 {
		p := randomProblem(r)
		for _, solve := range []solver{p.Fairness, p.FinishTime, p.Makespan, p.Throughput} {
			shares, _, err := solve()
			require.NoError(t, err, "problem %d of seed %d", n, seed)
			checkFeasible(t, p, shares)
		}
	}
}

// randomProblem draws from few distinct values, so that ties are common.
func randomProblem(r *rand.Rand) *allocate.Problem {
	p := &allocate.Problem{}
	types := 1 + r.IntN(5)
	for range types {
		p.GPUs = append(p.GPUs, float64(1+r.IntN(40)))
	}

	jobs := 1 + r.IntN(50)
	for range jobs {
		j := allocate.Job{
			GPUs:    float64(int(1) << r.IntN(4)),
			Weight:  float64(1 + r.IntN(2)),
			Steps:   float64(1+r.IntN(9)) * 1000,
			Elapsed: float64(r.IntN(10000)),
			Rates:   make([]float64, types),
		}
		for t := range j.Rates {
			j.Rates[t] = float64(r.IntN(4))
		}
		j.Rates[0]++ // every job can use at least one type
		p.Jobs = append(p.Jobs, j)
	}
	return p
}

func checkFeasible(t *testing.T, p *allocate.Problem, shares allocate.Shares) {
	t.Helper()
	used := make([]float64, len(p.GPUs))
	for i, jobShares := range shares {
		assert.LessOrEqual(t, floats.Sum(jobShares), 1+1e-9)
		assert.GreaterOrEqual(t, floats.Min(jobShares), 0.0)
		floats.AddScaled(used, p.Jobs[i].GPUs, jobShares)
	}
	for gpuType := range used {
		assert.LessOrEqual(t, used[gpuType], p.GPUs[gpuType]+1e-6)
	}
}

func TestNoRate(t *testing.T) {
	p := allocate.Problem{GPUs: []float64{1}, Jobs: []allocate.Job{singleGPUJob(1, 0)}}
	_, _, err := p.Makespan()
	require.ErrorIs(t, err, allocate.ErrNoRate)
	_, _, err = p.Throughput()
	require.ErrorIs(t, err, allocate.ErrNoRate)
}
