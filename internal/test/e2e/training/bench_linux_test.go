package training

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, runExperiment)) }

// BenchmarkSmallTensors compares a step with 2,000 gradients of 2 KiB to an AllReduce of one ordinary slice.
func BenchmarkSmallTensors(b *testing.B) {
	for _, transport := range []string{"shm", "tcp"} {
		b.Run(transport, func(b *testing.B) {
			host := testhosts.New(b, 1).Hosts[0]
			r := runJob(b, "small-tensors", "RINGO_TRANSPORT="+transport, host, host)
			report(b, r, "x-one-slice")
		})
	}
}

// BenchmarkLargeModel compares a step with 124 million parameters to an AllReduce of one ordinary slice, and
// logs the peak memory. It needs 7 GiB.
func BenchmarkLargeModel(b *testing.B) {
	for _, transport := range []string{"shm", "tcp"} {
		for _, experiment := range []string{"large-run", "large-wait"} {
			b.Run(transport+"/"+experiment, func(b *testing.B) {
				host := testhosts.New(b, 1).Hosts[0]
				r := runJob(b, experiment, "RINGO_TRANSPORT="+transport, host, host)
				report(b, r, "x-one-slice")
			})
		}
	}
}

// BenchmarkOverlap measures how much communication the backward pass hides on a shaped link.
func BenchmarkOverlap(b *testing.B) {
	setups := []struct{ experiment, env string }{
		{"free-cpu", "GOMAXPROCS=2"},
		{"busy-cpu", "GOMAXPROCS=2"},
		{"busy-cpu", "GOMAXPROCS=1"},
	}
	for _, rate := range []string{"1gbit", "250mbit"} {
		for _, setup := range setups {
			b.Run(rate+"/"+setup.experiment+","+setup.env, func(b *testing.B) {
				n := testhosts.New(b, 2)
				require.NoError(b, n.Racks(1, rate, rate))
				r := runJob(b, setup.experiment, setup.env, n.Hosts...)
				report(b, r, "%-hidden")
			})
		}
	}
}

// runJob runs an experiment with one rank on each of hosts and an additional environment entry. It
// returns the result of rank 0.
func runJob(b *testing.B, experiment, env string, hosts ...*testhosts.Host) result {
	j := harness.NewTestJob(b, "training", experiment, hosts...)
	j.Variables = harness.RingoVariables
	j.InheritEnv = true
	j.Env = []string{env, "RINGO_PLAINTEXT=true", "RINGO_LOG=error"}
	require.NoError(b, j.StartAll())

	harness.RequireSuccess(b, j.Ranks...)
	results := harness.Reports[result](b, j.Ranks[0].Output())
	require.Len(b, results, 1)
	return results[0]
}

// report makes the median of r the only metric of b.
func report(b *testing.B, r result, unit string) {
	b.Logf("ms: %s; result %s", r.Timings, summary(r.Rounds))
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(quantile.Of(r.Rounds, 0.5), unit)
}
