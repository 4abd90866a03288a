package racks

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/placement"
)

// arbench and ringo are the paths of the binaries built by TestMain.
var arbench, ringo string

func TestMain(m *testing.M) {
	os.Exit(harness.Main(func() int { return runTests(m) }, runProgram))
}

func runTests(m *testing.M) int {
	flag.Parse()
	if testing.Short() || !testenv.Timed() {
		return m.Run() // skips the tests that need the commands
	}

	dir, err := os.MkdirTemp("", "racks")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)

	if arbench, err = testenv.Build(dir, "../../../../cmd/arbench"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	if ringo, err = testenv.Build(dir, "../../../../cmd/ringo"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.Run()
}

// hosts creates 8 hosts in the given number of racks, with 50 MB/s NICs and 25 MB/s uplinks.
func hosts(t *testing.T, racks int) *testhosts.Network {
	testenv.Long(t)
	testenv.NeedTimed(t)
	n := testhosts.New(t, 8)
	require.NoError(t, n.Racks(racks, "400mbit", "200mbit"))
	return n
}

// run runs arbench with rank i on host on[i] and returns the output of rank 0. env, if not nil, returns
// more variables for each host.
func run(t *testing.T, n *testhosts.Network, on []int, env func(host int) []string, args ...string) string {
	t.Helper()
	return wait(t, launch(t, arbenchJob(t, n, on, args...), on, env))
}

// newJob returns a job with rank i on host on[i].
func newJob(t *testing.T, n *testhosts.Network, on []int, p plan) *harness.Job {
	j := harness.NewTestJob(t, "racks", p, harness.HostsByIndex(n, on)...)
	j.Variables = harness.RingoVariables

	// The tests check a model of the network. If the ranks encrypted the traffic of all links on this machine's few
	// CPUs, those CPUs would be the bottleneck.
	j.Env = []string{"RINGO_LOG=error", "RINGO_PLAINTEXT=true"}
	return j
}

// arbenchJob is like newJob for ranks that run arbench.
func arbenchJob(t *testing.T, n *testhosts.Network, on []int, args ...string) *harness.Job {
	j := newJob(t, n, on, plan{})
	j.Program = append([]string{arbench}, args...)
	return j
}

// launch starts the ranks of j. on and env are as for run.
func launch(t *testing.T, j *harness.Job, on []int, env func(host int) []string) []*harness.Rank {
	t.Helper()
	for rank, host := range on {
		var o harness.Override
		if env != nil {
			o.Env = env(host)
		}
		require.NoError(t, j.StartWith(rank, o))
	}
	return j.Ranks
}

// wait waits for ranks to succeed, and returns the output of rank 0.
func wait(t *testing.T, ranks []*harness.Rank) string {
	t.Helper()
	harness.RequireSuccess(t, ranks...)
	return ranks[0].Output()
}

var allHosts = []int{0, 1, 2, 3, 4, 5, 6, 7}

// rackOf returns the name of the rack of a host.
func rackOf(host int) string {
	return fmt.Sprint("rack", host/hostsPerRack+1)
}

// locationEnv returns the location variable that a scheduler would set for a host.
func locationEnv(host int) []string {
	return []string{fmt.Sprintf("RINGO_PLACE=rack=%s/node=host%d", rackOf(host), host+1)}
}

// oneConnection is the setting with which a test compares times with the cost model, which describes one connection
// between two ranks. By default, Ringo tries more connections from time to time. They gain nothing on these links, but
// they change how the flows share an uplink, and so make the times depend on when the trials happen.
const oneConnection = "RINGO_CONNS=1"

// modeledEnv returns the variables of a host in a job whose time the cost model predicts.
func modeledEnv(host int) []string {
	return append(locationEnv(host), oneConnection)
}

// TestCalibration checks the racks that arbench tune infers and the predictions from its profile.
func TestCalibration(t *testing.T) {
	n := hosts(t, 2)
	file := filepath.Join(t.TempDir(), "profile.json")

	checkTiming(t, func(c assert.TestingT) {
		output := run(t, n, allHosts, nil, "tune", "-o", file)
		t.Log(output)
		assert.Contains(c, output, "No slow hosts or links found.")

		text, err := os.ReadFile(file)
		require.NoError(t, err)
		profile, err := calibration.Parse(text)
		require.NoError(t, err)
		for host, node := range profile.Topology.Nodes() {
			assert.Equal(c, rackOf(host), node.Location, "rack inferred for %s", node.Name)
		}

		// The measured profile must predict the times, and must not make the library choose worse.
		plain := checkPredictions(t, c, n, profile.Topology, alternating)
		tuned := parseResults(t, run(t, n, alternating, modeledEnv, append(sweep(), "--profile", file)...))
		for i, m := range tuned {
			t.Logf("with the profile, %.0f bytes: measured %.4f s", m.bytes, m.seconds)
			assert.Less(c, m.seconds, maxProfileLoss*plain[i].seconds)
		}
	})
}

// These limits are the promises in the section "Accuracy" of docs/guides/placement.md.
const (
	// The largest errors of the cost model, relative to the measured time.
	maxErrorAlone  = 0.15
	maxErrorShared = 0.3 // if another job uses the same uplink

	// The factors by which a profile may raise the time of an AllReduce, and by which locations must lower it.
	maxProfileLoss  = 1.1
	minLocationGain = 2.5
)

// alternating puts consecutive ranks in different racks.
var alternating = []int{0, 4, 1, 5, 2, 6, 3, 7}

// sweep returns the arguments that measure an AllReduce of 1 MiB and of 4 MiB, and print the results as JSON.
func sweep() []string {
	return []string{"-b", "1M", "-e", "4M", "-f", "4", "-n", "5", "-w", "1", "-c", "0", "--repeats", "0", "-J", "-"}
}

// nominal returns the topology of two racks with the configured link rates.
func nominal(t *testing.T, n *testhosts.Network) *placement.Topology {
	var nodes []placement.Node
	for host := range n.Hosts {
		nodes = append(nodes, placement.Node{Name: n.Hosts[host].Name, Location: rackOf(host), Slots: 1})
	}

	topology, err := placement.NewTopology([]placement.Level{
		{Name: "node", GBPerS: 1},
		{Name: "rack", GBPerS: 0.05},     // a NIC
		{Name: "cluster", GBPerS: 0.025}, // an uplink
	}, nodes)
	require.NoError(t, err)
	return topology
}

// TestPredictions compares measured and predicted times, in one subtest per placement.
func TestPredictions(t *testing.T) {
	n := hosts(t, 2)
	for name, on := range map[string][]int{
		"one-rack":     {4, 5, 6, 7},
		"two-racks":    alternating[:4],
		"all":          alternating,
		"two-per-host": {0, 0, 4, 4},
		"uneven":       {0, 0, 0, 1, 2, 2},
		"random":       testenv.Rand(t).Perm(8)[:5],
	} {
		t.Run(name, func(t *testing.T) {
			checkTiming(t, func(c assert.TestingT) { checkPredictions(t, c, n, nominal(t, n), on) })
		})
	}
}

// TestLocationBenefit checks that ranks that know their racks avoid most of the uplink traffic.
func TestLocationBenefit(t *testing.T) {
	n := hosts(t, 2)
	args := append(sweep(), "-b", "4M") // large enough for the ring

	checkTiming(t, func(c assert.TestingT) {
		located := parseResults(t, run(t, n, alternating, locationEnv, args...))

		// Without locations, the ring is in rank order and uses each uplink four times instead of once.
		unlocated := parseResults(t, run(t, n, alternating, nil, args...))
		for i, m := range unlocated {
			t.Logf("%.0f bytes: %.4f s with locations, %.4f s without", m.bytes, located[i].seconds, m.seconds)
			assert.Greater(c, m.seconds, minLocationGain*located[i].seconds)
		}
	})
}

// TestUplinkContention measures a job while another one saturates the network. It validates the
// simulator's model: rings that use the same uplink share its bandwidth, and other rings do not
// interfere.
func TestUplinkContention(t *testing.T) {
	n := hosts(t, 2)
	topology := nominal(t, n)
	args := []string{"-b", "4M", "-e", "4M", "-w", "1", "-c", "0", "--repeats", "0", "-J", "-"}
	job := &placement.Job{Bytes: 4 << 20}

	// The measured job spans both racks. The competing one does too, and then stays in one.
	on := placement.Placement{0, 4}
	for _, other := range []placement.Placement{{1, 5}, {1, 2}} {
		traffic := topology.NewTraffic()
		cost := topology.AllReduce(on, job)
		traffic.Add(cost, 1)
		traffic.Add(topology.AllReduce(other, job), 1)

		busy := launch(t, arbenchJob(t, n, other, append(args, "-n", "100000")...), other, modeledEnv)
		checkTiming(t, func(c assert.TestingT) {
			for _, a := range parseResults(t, run(t, n, on, modeledEnv, append(args, "-n", "7")...)) {
				predicted := traffic.AllReduce(cost, 1)
				t.Logf("ring on hosts %v, competing ring on %v, %.0f bytes: predicted %.4f s, measured %.4f s",
					on, other, a.bytes, predicted, a.seconds)
				assert.InEpsilon(c, a.seconds, predicted, maxErrorShared, "the jobs should share bandwidth about equally")
			}
		})

		for _, p := range busy {
			_, ended := p.Lines()
			assert.False(t, ended, "the competing job exited early")
			p.Signal(syscall.SIGKILL)
			_, err := p.Wait(t.Context())
			require.NoError(t, err)
		}
	}
}

// checkPredictions times AllReduce on the given hosts, and reports to c if a prediction is off by more than
// maxErrorAlone.
func checkPredictions(t *testing.T, c assert.TestingT, n *testhosts.Network, topology *placement.Topology, on []int) []measurement {
	all := parseResults(t, run(t, n, on, modeledEnv, sweep()...))
	for _, a := range all {
		cost := topology.AllReduce(on, &placement.Job{Bytes: a.bytes})
		t.Logf("%s on hosts %v, %.0f bytes: predicted %.4f s, measured %.4f s", cost.Algorithm, on, a.bytes, cost.Seconds, a.seconds)
		assert.InEpsilon(c, a.seconds, cost.Seconds, maxErrorAlone, "the job ran %s, and the model assumes %s", a.algorithm, cost.Algorithm)
	}
	return all
}

type measurement struct {
	bytes, seconds float64
	algorithm      string
}

// parseResults parses the JSON in the output of arbench, which also has its table.
func parseResults(t *testing.T, text string) (all []measurement) {
	var r struct {
		Results []struct {
			Size      float64 `json:"size"`
			P50       float64 `json:"p50_us"`
			Algorithm string  `json:"algorithm"`
		} `json:"results"`
	}

	start := strings.Index(text, "{\n")
	end := strings.LastIndex(text, "}")
	found := start >= 0 && end > start
	require.True(t, found, "no results: %s", text)
	require.NoError(t, json.Unmarshal([]byte(text[start:end+1]), &r), text)

	for _, result := range r.Results {
		all = append(all, measurement{bytes: result.Size, seconds: result.P50 / 1e6, algorithm: result.Algorithm})
	}
	require.NotEmpty(t, all)
	return all
}

// TestSlowLinkIsReported checks that arbench tune reports a host throttled to a third of its rate,
// and no healthy host.
func TestSlowLinkIsReported(t *testing.T) {
	n := hosts(t, 1)
	tune := func() (slow []string) {
		for line := range strings.Lines(run(t, n, allHosts, nil, "tune", "-o", "-")) {
			if strings.HasPrefix(line, "SLOW: ") {
				slow = append(slow, strings.TrimSpace(line))
			}
		}
		return slow
	}

	checkTiming(t, func(c assert.TestingT) { assert.Empty(c, tune()) })

	throttled := n.Hosts[testenv.Rand(t).IntN(len(n.Hosts))]
	require.NoError(t, n.Limit(throttled, "133mbit"))
	checkTiming(t, func(c assert.TestingT) {
		slow := tune()
		if assert.Len(c, slow, 1, "%s is slow", throttled.Name) {
			assert.Contains(c, slow[0], "SLOW: host "+throttled.Name+": ")
		}
	})
}
