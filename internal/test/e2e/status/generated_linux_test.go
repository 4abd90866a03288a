package status

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
)

var jobs = flag.Int("jobs", savedJobs, "number of jobs that TestGeneratedJobs runs")

// TestGeneratedJobs runs random jobs, of which a third is healthy, and queries each once. No process of a healthy
// job may be accused, and the culprit must come first in 95% of the others.
func TestGeneratedJobs(t *testing.T) {
	testenv.NeedTimed(t)
	ringo := buildRingo(t)
	rng := testenv.Rand(t)

	var faulty, missed atomic.Int32
	t.Run("jobs", func(t *testing.T) {
		for i := range *jobs {
			s := generate(rng, i)
			offsets := rand.New(rand.NewPCG(rng.Uint64(), 0))
			t.Run(fmt.Sprint(i), func(t *testing.T) {
				t.Parallel()
				p := s.plan.Program
				j := start(t, ringo, s)
				records := j.records()
				if *update {
					save(t, i, p, records)
				}

				offsetClocks(records, offsets)
				report := j.statusOf(records)
				accused := accusedRanks(report)
				if p.Fault == noFault {
					assert.Empty(t, accused, "%v on hosts %v:\n%+v", p, s.hostOf, report.Findings)
					return
				}

				faulty.Add(1)
				if len(accused) == 0 || accused[0] != p.Culprit {
					missed.Add(1)
					t.Logf("missed: %v on hosts %v:\n%s", p, s.hostOf, describe(report))
				}
			})
		}
	})

	t.Logf("named the culprit first in %d of %d faulty jobs", faulty.Load()-missed.Load(), faulty.Load())
	assert.LessOrEqual(t, missed.Load(), max(faulty.Load()/20, 1))
}

// generate returns job number i. Any 18 consecutive jobs have each shape once without a fault and twice with one.
func generate(rng *rand.Rand, i int) scenario {
	shapes := []shape{dataParallel, overlapped, grid, pipeline, poolInRounds, poolOnDemand}
	p := &program{
		Shape:    shapes[i/3%len(shapes)],
		Bytes:    4 << rng.IntN(17),
		Parts:    1 + rng.IntN(4),
		Work:     time.Duration(10+rng.IntN(30)) * time.Millisecond,
		Jitter:   0.25 * rng.Float64(),
		Fault:    noFault,
		Culprit:  -1,
		Slowdown: 2 + 3*rng.Float64(),
		Seed:     rng.Uint64(),
	}

	size := 4 + rng.IntN(5)
	if p.Shape == grid {
		size -= size % 2
	}
	if i%3 > 0 {
		p.Fault = []fault{alwaysSlow, alwaysSlow, sometimeSlow, hangs}[rng.IntN(4)]
		p.Culprit = rng.IntN(size)
	}

	hosts := 1 + rng.IntN(3)
	hostOf := make([]int, size)
	for rank := range hostOf {
		hostOf[rank] = rank * hosts / size
	}
	return scenario{plan: plan{Program: p}, hostOf: hostOf}
}

// accusedRanks returns the ranks of all findings, in order.
func accusedRanks(report *diagnose.Report) []int {
	var accused []int
	for _, f := range report.Findings {
		accused = append(accused, f.Ranks...)
	}
	return accused
}

// records queries the job for its flight records.
func (j *job) records() []*observe.Record {
	path := filepath.Join(j.t.TempDir(), "job"+observe.Extension)
	j.status("--timeout=30s", "--dump", path)
	records, err := observe.Load(path)
	require.NoError(j.t, err)
	return records
}

// statusOf runs "ringo status" on a file with the given records.
func (j *job) statusOf(records []*observe.Record) *diagnose.Report {
	path := filepath.Join(j.t.TempDir(), "job"+observe.Extension)
	f, err := os.Create(path)
	require.NoError(j.t, err)
	require.NoError(j.t, observe.Write(f, records...))
	require.NoError(j.t, f.Close())
	return j.status(path)
}

// offsetClocks changes records as if the clocks of their hosts were up to an hour apart. Emulated hosts cannot have
// real-time clocks of their own.
func offsetClocks(records []*observe.Record, rng *rand.Rand) {
	offsets := map[string]observe.Time{}
	for _, r := range records {
		if offsets[r.Group.Host] == 0 {
			offsets[r.Group.Host] = observe.Time(1 + rng.Int64N(int64(time.Hour)))
		}
		shift(r, offsets[r.Group.Host])
	}
}

// shift adds offset to all times of r that are known.
func shift(r *observe.Record, offset observe.Time) {
	times := []*observe.Time{&r.Time, &r.Account.Start}
	for _, list := range [][]observe.Operation{r.Operations, r.Running, r.Control} {
		for i := range list {
			o := &list[i]
			times = append(times, &o.Start, &o.End, &o.Awaited, &o.Stall.Start, &o.Stall.End)
		}
	}
	for i := range r.Spans {
		times = append(times, &r.Spans[i].Start, &r.Spans[i].End)
	}

	for _, t := range slices.DeleteFunc(times, func(t *observe.Time) bool { return *t == 0 }) {
		*t += offset
	}
}
