package linerate

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

const (
	linkRate     = "1gbit" // of all NICs and uplinks
	messageBytes = 8 << 20
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, measureOperations)) }

// TestBytesSent reads the NIC counters, which include headers and acknowledgments.
func TestBytesSent(t *testing.T) {
	testenv.Long(t)
	for _, l := range layouts {
		t.Run(l.name, func(t *testing.T) {
			for _, r := range l.run(t, "allreduce", "allreduce-bf16", "reducescatter", "allgather", "broadcast") {
				limit := 1.1 // 10% for headers and acknowledgments
				if r.Operation == "allreduce-bf16" {
					limit = 1.55 // partial sums travel as float32, so half of the traffic doubles
				}

				ratio := float64(r.BytesSent) / l.minimumBytes(r.Operation)
				t.Logf("%-15s %-21s %.3f times the minimum", r.Operation, r.Algorithm, ratio)
				assert.GreaterOrEqual(t, ratio, 1.0, r.Operation)
				assert.LessOrEqual(t, ratio, limit, r.Operation)
			}
		})
	}
}

// A layout places ranks on hosts, which are divided evenly among racks.
type layout struct {
	name   string // hosts x ranks per host
	hostOf []int  // by rank
	racks  int
}

var layouts = []layout{
	{"4x1", []int{0, 1, 2, 3}, 1},
	{"2x2", []int{0, 0, 1, 1}, 1},
	{"4x2", []int{0, 0, 1, 1, 2, 2, 3, 3}, 1},
	{"2x4-round-robin", []int{0, 1, 0, 1, 0, 1, 0, 1}, 1},
	{"8x1-two-racks", []int{0, 1, 2, 3, 4, 5, 6, 7}, 2},
}

func (l layout) hosts() int { return slices.Max(l.hostOf) + 1 }

// minimumBytes returns the lower bound on the bytes that the busiest host sends.
func (l layout) minimumBytes(operation string) float64 {
	whole := float64(messageBytes)
	sharesOfOtherHosts := whole * (1 - 1/float64(l.hosts()))

	switch operation {
	case "broadcast":
		return whole
	case "allreduce", "allreduce-bf16": // a ReduceScatter and an AllGather
		return 2 * sharesOfOtherHosts
	default:
		return sharesOfOtherHosts
	}
}

// run measures the operations on a new network and returns a result for each.
func (l layout) run(t *testing.T, operations ...string) []result {
	n := testhosts.New(t, l.hosts())
	require.NoError(t, n.Racks(l.racks, linkRate, linkRate))

	p := plan{Operations: operations, Bytes: messageBytes}
	j := harness.NewTestJob(t, "linerate", p, harness.HostsByIndex(n, l.hostOf)...)
	j.Variables = harness.RingoVariables
	j.InheritEnv = true
	j.Env = []string{"RINGO_LOG=error"}
	for rank, host := range l.hostOf {
		rack := host * l.racks / l.hosts() // as in Network.Racks
		place := fmt.Sprintf("RINGO_PLACE=rack=rack%d/node=%s", rack, n.Hosts[host].Name)
		require.NoError(t, j.StartWith(rank, harness.Override{Env: []string{place}}))
	}

	harness.RequireSuccess(t, j.Ranks...)
	results := harness.Reports[result](t, j.Ranks[0].Output()) // the same on all ranks
	require.Len(t, results, len(operations))
	return results
}
