package racks

import (
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/placement"
)

var (
	jobs        = flag.String("jobs", "ddp", "comma-separated programs whose hints are measured")
	layoutCount = flag.Int("layouts", 2, "number of layouts on which each of them runs, up to 4")
	steps       = flag.Int("steps", 8, "number of steps of each run")
	tolerance   = flag.Float64("tolerance", 10, "largest error of a predicted step time, in percent")
	queue       = flag.Duration("queue", time.Second, "time for which the slow links can delay a packet; they drop none in 1s")
)

// The cluster of TestMeasuredHints has four racks of four hosts. Its links are so slow that the CPUs hardly matter.
const (
	measuredRacks = 4
	hostsPerRack  = 4
	nicMbit       = 200
	uplinkMbit    = 100
)

func slowRacks(t *testing.T) *testhosts.Network {
	testenv.Long(t)
	testenv.NeedTimed(t)
	n := testhosts.New(t, measuredRacks*hostsPerRack)
	n.Queue = *queue
	require.NoError(t, n.Racks(measuredRacks, fmt.Sprint(nicMbit, "mbit"), fmt.Sprint(uplinkMbit, "mbit")))
	return n
}

// layouts holds the host of each of 8 ranks.
var layouts = []struct {
	name  string
	hosts []int
}{
	{"one rack", []int{0, 0, 1, 1, 2, 2, 3, 3}},
	{"two racks", []int{0, 4, 1, 5, 2, 6, 3, 7}},
	{"three racks", []int{8, 0, 4, 1, 2, 5, 3, 6}},
	{"four racks", []int{0, 4, 8, 12, 13, 9, 5, 1}},
}

// TestMeasuredHints runs each program on several layouts. The hint that "ringo hint" takes from the traces of the
// first run must predict the step time of all others within 10%. The errors of the other hints are only logged.
func TestMeasuredHints(t *testing.T) {
	n := slowRacks(t)
	topology := writeTopology(t, n)

	for program := range strings.SplitSeq(*jobs, ",") {
		require.NotNil(t, findProgram(program), "unknown program %q", program)
		t.Run(program, func(t *testing.T) {
			checkTiming(t, func(c assert.TestingT) { checkMeasuredHints(t, c, n, topology, program) })
		})
	}
}

func checkMeasuredHints(t *testing.T, c assert.TestingT, n *testhosts.Network, topology, program string) {
	used := layouts[:*layoutCount]
	var traces []string
	var measured []float64
	for _, layout := range used {
		dir := t.TempDir()
		traces = append(traces, dir)
		measured = append(measured, runSteps(t, n, plan{Program: program, Steps: *steps}, layout.hosts, dir))
	}

	for target, layout := range used {
		var nodes []string
		for _, host := range layout.hosts {
			nodes = append(nodes, n.Hosts[host].Name)
		}

		row := fmt.Sprintf("| %s | %s | %.0f", program, layout.name, 1000*measured[target])
		for source, dir := range traces {
			var prediction placement.Prediction
			ringoHint(t, &prediction, "--from", dir, "--topology", topology, "--score", strings.Join(nodes, ","))

			percent := 100 * (prediction.StepS/measured[target] - 1)
			row += fmt.Sprintf(" | %+.1f%%", percent)
			isRequired := source == 0 && target > 0
			if isRequired && math.Abs(percent) > *tolerance {
				c.Errorf("the hint from %s is off by %+.1f%% on %s", used[source].name, percent, layout.name)
			}
		}
		t.Log(row + " |")
	}
}

// runSteps runs a program, and returns the seconds per step that rank 0 has seen. It saves traces unless traceDir is empty.
func runSteps(t *testing.T, n *testhosts.Network, p plan, on []int, traceDir string) float64 {
	j := newJob(t, n, on, p)
	j.Env = append(j.Env, "RINGO_TRACE_DIR="+traceDir)
	output := wait(t, launch(t, j, on, modeledEnv))

	seconds := harness.Reports[float64](t, output)
	require.Len(t, seconds, 1, output)
	return seconds[0]
}

// ringoHint runs "ringo hint" and decodes its output into result.
func ringoHint(t *testing.T, result any, args ...string) {
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), ringo, append([]string{"hint"}, args...)...)
	cmd.Stderr = &stderr

	output, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	require.NoError(t, json.Unmarshal(output, result))
}

// writeTopology returns a file that describes n with the nominal rates of its links.
func writeTopology(t *testing.T, n *testhosts.Network) string {
	var nodes []placement.Node
	for host := range n.Hosts {
		nodes = append(nodes, placement.Node{Name: n.Hosts[host].Name, Location: rackOf(host), Slots: 2})
	}

	const mbitPerGB = 8000.0
	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", GBPerS: 1},
		{Name: "rack", GBPerS: nicMbit / mbitPerGB},
		{Name: "cluster", GBPerS: uplinkMbit / mbitPerGB},
	}, nodes)
	require.NoError(t, err)

	text, err := json.Marshal(topology)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "topology.json")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	return file
}
