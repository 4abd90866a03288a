package emulate

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// rankVariable makes a test run one rank of its job.
const rankVariable = "EMULATE_TEST_RANK"

// limitedConnections takes five connections to fill a link.
var limitedConnections = Spec{Hosts: 3, Gbit: 0.2, Latency: time.Millisecond, Flow: 0.04}

func TestRingoAddsConnections(t *testing.T)        { testAddsConnections(t, false) }
func TestRingoAddsConnectionsWithTLS(t *testing.T) { testAddsConnections(t, true) }

// testAddsConnections runs a job with the default settings on a network that limits each connection.
func testAddsConnections(t *testing.T, encrypted bool) {
	switch {
	case os.Getenv(rankVariable) != "":
		reduceUntilConnectionsGrow(t, encrypted)
	case Isolated():
		start(t, limitedConnections)
		runRanks(t, limitedConnections.Hosts, fmt.Sprint("RINGO_PLAINTEXT=", !encrypted))
	default:
		t.Parallel()
		runIsolated(t)
	}
}

// runRanks runs t as a rank on each host.
func runRanks(t *testing.T, hosts int, env ...string) {
	addresses := Hosts(hosts)
	self, err := os.Executable()
	require.NoError(t, err)

	var running sync.WaitGroup
	for rank, address := range addresses {
		// The hosts are new, so every port is free.
		job := fmt.Sprintf("RINGO_RANK=%d RINGO_WORLD_SIZE=%d RINGO_STORE=tcp://%s:29000 RINGO_JOB=test RINGO_TOKEN=%s",
			rank, hosts, addresses[0], strings.Repeat("secret", 6))
		test := fmt.Sprintf("%s=1 RINGO_TEST_TIMED=%s '%s' -test.v -test.run '^%s$' -test.timeout %v",
			rankVariable, os.Getenv("RINGO_TEST_TIMED"), self, t.Name(), testenv.HangTimeout/2)

		running.Go(func() {
			out, err := exec.CommandContext(t.Context(), Login, address, job, strings.Join(env, " "), test).CombinedOutput()
			t.Logf("rank %d: %s", rank, out)
			assert.NoError(t, err)
		})
	}
	running.Wait()
}

// reduceUntilConnectionsGrow repeats an AllReduce until all ranks have several connections after a few calls in a
// row. On an idle machine, those calls must also take half the time that one connection per peer would.
func reduceUntilConnectionsGrow(t *testing.T, encrypted bool) {
	const elements, callsInARow = 1 << 19, 3

	g, err := allreduce.Join(t.Context(), allreduce.Config{})
	require.NoError(t, err)
	defer g.Close()
	require.Equal(t, encrypted, g.Info().Encrypted)
	require.Equal(t, 1, g.Info().Conns)

	// In a ring, a rank sends all its bytes to one peer.
	ringBytes := 4 * elements * 2 * (g.Size() - 1) / g.Size()
	withOneConnection := time.Duration(float64(8*ringBytes) / limitedConnections.Flow)

	values := make([]int32, elements)
	for call, successes := 0, 0; successes < callsInARow; call++ {
		took := checkedAllReduce(t, g, values, call)
		conns := g.Info().Conns
		t.Logf("call %d: %v, %d connections", call, took, conns)

		succeeded := []bool{conns > 1 && took < testenv.TimeLimit(withOneConnection/2)}
		require.NoError(t, allreduce.AllReduce(t.Context(), g, succeeded, reduce.And))
		successes++
		if !succeeded[0] {
			successes = 0
		}
	}
	require.NoError(t, g.Close())
}

// checkedAllReduce sums values that differ between elements, ranks and calls, and returns the time of the call.
func checkedAllReduce(t *testing.T, g *allreduce.Group, values []int32, call int) time.Duration {
	for i := range values {
		values[i] = int32((i + call) * (g.Rank() + 1))
	}

	begin := time.Now()
	require.NoError(t, allreduce.AllReduce(t.Context(), g, values, reduce.Sum))
	took := time.Since(begin)

	sumOfFactors := g.Size() * (g.Size() + 1) / 2
	for i, got := range values {
		if want := int32((i + call) * sumOfFactors); got != want {
			t.Fatalf("call %d: element %d is %d, want %d", call, i, got, want)
		}
	}
	return took
}
