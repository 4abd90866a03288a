package combination

import (
	"context"
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

var (
	sampleSize  = flag.Int("combinations", 0, "run this many random combinations instead of the pairwise set")
	only        = flag.String("only", "", "use only these values of their dimensions, as in layout=uneven,ending=kill")
	parallel    = flag.Int("jobs", 3*runtime.NumCPU(), "number of jobs that run at a time")
	hangLimit   = flag.Duration("hang", testenv.TimeLimit(30*time.Second), "time after which a job counts as hung")
	opTimeout   = flag.Duration("op-timeout", 4*time.Second, "OpTimeout of the jobs with pending=past-timeout")
	maxFailures = flag.Int64("failures", 10, "start no more jobs after this many have failed")
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, runRank)) }

func TestCombinations(t *testing.T) {
	testenv.Long(t)
	g := generatorForMachine(t)
	s := &suite{t: t, seed: testenv.Seed(t)}

	combinations := g.sample(*sampleSize)
	if *sampleSize == 0 {
		combinations = g.pairwise()
	}
	require.NotEmpty(t, combinations, "no valid combination has the values %q", *only)

	// These run one at a time, because load makes it less likely that a rank closes before the late one starts.
	s.runAll(validRegressions(t, g), 1)
	s.runAll(combinations, *parallel)
	t.Logf("ran %d combinations and their baselines", s.ran.Load())
}

// generatorForMachine returns a generator of the values that are selected and can run here. It reports the
// ones that cannot as skipped subtests.
func generatorForMachine(t *testing.T) *generator {
	g, err := newGenerator(dimensions, testenv.Rand(t))
	require.NoError(t, err)

	selected, err := dimensions.parse(*only)
	require.NoError(t, err)
	for _, c := range selected {
		g.disable(g.alternatives(c)...)
	}

	for _, c := range dimensions.choices() {
		needs := dimensions.value(c).needs
		if needs != nil && needs.probe() != nil {
			g.disable(c)
			t.Run(dimensions.name(c), func(t *testing.T) { testenv.Need(t, needs.name, needs.probe) })
		}

		// A healthy rank on a busy machine can miss a short timeout.
		if s := dimensions.scenario(dimensions.with(0, c)); (s.shortTimeout || s.hasShortDeadline) && !testenv.Timed() {
			g.disable(c)
			t.Run(dimensions.name(c), func(t *testing.T) { testenv.NeedTimed(t) })
		}
	}
	return g
}

func validRegressions(t *testing.T, g *generator) []combination {
	var all []combination
	for _, list := range regressions {
		choices, err := dimensions.parse(list)
		require.NoError(t, err)
		if c := dimensions.with(0, choices...); g.valid(c) {
			all = append(all, c)
		}
	}
	return all
}

// A suite runs combinations and reports their failures. It is safe for concurrent use.
type suite struct {
	t         *testing.T
	seed      uint64
	baselines sync.Map // from the name of a combination to a func() ([]result, error) that runs it once

	ran, failed atomic.Int64
}

// runAll runs up to width combinations at a time.
func (s *suite) runAll(combinations []combination, width int) {
	queue := make(chan combination, len(combinations))
	for _, c := range combinations {
		queue <- c
	}
	close(queue)

	var running sync.WaitGroup
	for range min(width, len(combinations)) {
		bed := newTestbed(s.t)
		running.Go(func() {
			for c := range queue {
				if s.failed.Load() < *maxFailures {
					s.report(c, s.check(s.t.Context(), bed, c))
				}
			}
		})
	}
	running.Wait()
}

func (s *suite) report(c combination, err error) {
	s.ran.Add(1)
	if err != nil {
		s.failed.Add(1)
		s.t.Errorf("to reproduce: %s\n%v", s.command(c), err)
	}
}

// command returns a command line that runs only c, with the same delays.
func (s *suite) command(c combination) string {
	env := fmt.Sprint("RINGO_TEST_SEED=", s.seed)
	if testenv.Timed() {
		env += " RINGO_TEST_TIMED=1"
	}
	return env + " .ci/env go test ./internal/test/e2e/combination -only " + dimensions.format(c)
}

// check runs c, and makes the checks that involve several ranks or jobs.
func (s *suite) check(ctx context.Context, bed *testbed, c combination) error {
	results, err := s.run(ctx, bed, c)
	if err != nil {
		return err
	}
	traits := dimensions.scenario(c).traits
	if err := compareRanks(results, traits); err != nil {
		return err
	}

	baseline := baselineOf(c)
	name := dimensions.format(baseline)
	runOnce, _ := s.baselines.LoadOrStore(name, sync.OnceValues(func() ([]result, error) { return s.run(ctx, bed, baseline) }))
	want, err := runOnce.(func() ([]result, error))()
	if err == nil {
		err = compareJobs(results, want, traits)
	}
	if err != nil {
		return fmt.Errorf("baseline %s: %w", name, err)
	}
	return nil
}

// run runs the job of c and returns the result of each rank of its group.
func (s *suite) run(ctx context.Context, bed *testbed, c combination) ([]result, error) {
	scenario := dimensions.scenario(c)
	p := plan{
		Combination: dimensions.format(c),
		Seed:        s.seed,

		// These expire before the job counts as hung, so that the error has the missing ranks or the report.
		JoinTimeout: *hangLimit * 3 / 4,
		StatusLimit: *hangLimit / 3,
	}
	if scenario.shortTimeout {
		p.Timeout = *opTimeout
	}
	return bed.run(ctx, scenario, p)
}

// baselineOf returns the plainest combination that must select the same algorithms and compute the same
// sums as c.
func baselineOf(c combination) combination {
	hasSums := dimensions.scenario(c).traits.has(sums)
	baseline := slices.Clone(c)
	for d, dimension := range dimensions {
		// Without sums, only the algorithms are compared, so many jobs can share a baseline.
		describesCall := slices.Contains([]string{"operation", "size", "root"}, dimension.name)
		if !dimension.affectsBits || (describesCall && !hasSums) {
			baseline[d] = 0
		}
	}
	return baseline
}

func compareRanks(results []result, t traits) error {
	for _, a := range results {
		for _, b := range results {
			if t.has(sameOnAllRanks) && a.Checksum != b.Checksum {
				return fmt.Errorf("the results of ranks %d and %d have different bits", a.Rank, b.Rank)
			}
			for round := range rounds {
				if t.has(synchronizes) && a.Left[round] < b.Entered[round] {
					return fmt.Errorf("rank %d left round %d before rank %d entered it", a.Rank, round, b.Rank)
				}
			}
		}
	}
	return nil
}

func compareJobs(got, want []result, t traits) error {
	for rank := range got {
		if t.has(sums) && got[rank].Checksum != want[rank].Checksum {
			return fmt.Errorf("the sums of rank %d have different bits", rank)
		}
		if !slices.Equal(got[rank].Algorithms, want[rank].Algorithms) {
			return fmt.Errorf("rank %d selects %s, want %s",
				rank, strings.Join(got[rank].Algorithms, ", "), strings.Join(want[rank].Algorithms, ", "))
		}
	}
	return nil
}
