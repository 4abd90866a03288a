package status

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// Layouts, as the index of each rank's host.
var (
	oneHost   = []int{0, 0, 0, 0}
	twoHosts  = []int{0, 0, 1, 1}
	fourHosts = []int{0, 1, 2, 3}
	twoRanks  = []int{0, 1}
)

const (
	kib = 1 << 10
	mib = 1 << 20
)

func TestMain(m *testing.M) { os.Exit(harness.Main(m.Run, train)) }

// A scenario runs a job, and checks the diagnosis after it has warmed up.
type scenario struct {
	name   string
	plan   plan
	hostOf []int
	pinned []int // ranks that may use only CPU 0
	// parallel scenarios leave the CPUs mostly idle, so that they do not disturb each other.
	parallel bool
	// timed scenarios can have another diagnosis on a busy machine.
	timed bool
	check func(*job)
}

// buildRingo returns the path of the command, or skips the test if it cannot run.
func buildRingo(t *testing.T) string {
	testenv.Long(t)
	testhosts.New(t, 1) // skips the test if hosts cannot be emulated

	ringo, err := testenv.Build(t.TempDir(), "../../../../cmd/ringo")
	require.NoError(t, err)
	return ringo
}

func TestStatus(t *testing.T) {
	ringo := buildRingo(t)
	scenarios := slices.Concat(rankScenarios(oneHost), rankScenarios(fourHosts), clusterScenarios, healthyScenarios())
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			if s.timed {
				testenv.NeedTimed(t)
			}
			if s.parallel {
				t.Parallel()
			}
			s.check(start(t, ringo, s))
		})
	}
}

// rankScenarios returns the faults of individual ranks, which do not depend on the layout.
func rankScenarios(hostOf []int) []scenario {
	newScenario := func(name string, b behavior, check func(*job)) scenario {
		return scenario{
			name:     fmt.Sprint(name, hostOf),
			plan:     plan{Behavior: b, Bytes: kib},
			hostOf:   hostOf,
			parallel: true,
			timed:    b == mismatch, // the majority must make its calls, and write its dumps, in time
			check:    check,
		}
	}
	return []scenario{
		newScenario("straggler", straggler, func(j *job) { j.expectLive(diagnose.Straggler, culprit) }),
		newScenario("skip", skip, func(j *job) { j.expectLive(diagnose.MissingCall, culprit) }),
		newScenario("deadlock", deadlock, func(j *job) { j.expectLive(diagnose.Deadlock, 2, 3) }),
		newScenario("mismatch", mismatch, func(j *job) { j.expectInDumps(diagnose.Mismatch, culprit) }),
		newScenario("frozen", healthy, func(j *job) {
			j.Ranks[2].Freeze()
			j.expectLive(diagnose.Frozen, 2)
			j.Ranks[2].Kill()
			j.expectInDumps(diagnose.Aborted, 2)
		}),
	}
}

// clusterScenarios need large messages or a particular layout. In the ring of fourHosts, rank 1 sends to
// rank 2.
var clusterScenarios = []scenario{
	{
		name:   "large straggler",
		plan:   plan{Behavior: straggler, Bytes: mib},
		hostOf: fourHosts,
		timed:  true,
		check:  func(j *job) { j.expectLive(diagnose.Straggler, culprit) },
	},
	{
		name:     "slow link",
		plan:     plan{Bytes: 4 * mib},
		hostOf:   fourHosts,
		parallel: true,
		timed:    true,
		check: func(j *job) {
			require.NoError(j.t, harness.Throttle(j.net.Hosts[1], "50mbit"))
			j.expectLive(diagnose.SlowLink, 1, 2)
		},
	},
	{
		name:   "straggler in started calls",
		plan:   plan{Behavior: straggler, Bytes: mib, Buckets: 16},
		hostOf: fourHosts,
		timed:  true,
		check:  func(j *job) { j.expectLive(diagnose.Straggler, culprit) },
	},
	{
		name:     "slow link in started calls",
		plan:     plan{Bytes: 4 * mib, Buckets: 8},
		hostOf:   twoRanks,
		parallel: true,
		timed:    true,
		check: func(j *job) {
			require.NoError(j.t, harness.Throttle(j.net.Hosts[1], "50mbit"))
			j.expectLive(diagnose.SlowLink, 0, 1)
		},
	},
	{
		name:     "equally slow links in started calls",
		plan:     plan{Bytes: 4 * mib, Buckets: 16},
		hostOf:   fourHosts,
		parallel: true,
		timed:    true,
		check: func(j *job) {
			for _, host := range j.net.Hosts {
				require.NoError(j.t, harness.Throttle(host, "200mbit"))
			}
			for range 6 { // while the evidence accumulates
				<-time.After(500 * time.Millisecond)
				j.expectHealthy()
			}
		},
	},
	{
		name:   "one-way partition",
		plan:   plan{Bytes: 4 * mib},
		hostOf: fourHosts,
		check: func(j *job) {
			sender, receiver := j.net.Hosts[1:2], j.net.Hosts[2:3]
			require.NoError(j.t, harness.Block(j.net, sender, receiver))
			j.expectLive(diagnose.Partition, 1, 2)
			require.NoError(j.t, harness.Block(j.net, sender, nil))
			j.expectLive(diagnose.Partition, 1)
		},
	},
	{
		name:   "shared CPU",
		plan:   plan{Bytes: kib},
		hostOf: twoHosts,
		pinned: []int{2, 3},
		check:  func(j *job) { j.expectLive(diagnose.SharedCPU, 2, 3) },
	},
}

// healthyScenarios check for false alarms, with every combination of a layout and a size.
func healthyScenarios() []scenario {
	var scenarios []scenario
	for _, hostOf := range [][]int{oneHost, twoHosts, fourHosts, twoRanks} {
		for _, size := range []int{4, kib, 64 * kib, mib, 4 * mib} {
			scenarios = append(scenarios, scenario{
				name:   fmt.Sprint("healthy ", size, hostOf),
				plan:   plan{Bytes: size},
				hostOf: hostOf,
				timed:  true,
				check:  (*job).expectHealthy,
			})
		}
	}
	return scenarios
}

// A job is the running job of a scenario.
type job struct {
	*harness.Job
	t       *testing.T
	net     *testhosts.Network
	ringo   string // the path of the command
	dumpDir string
}

// start launches a job with default settings, except for a peer timeout that leaves time for the
// diagnosis. It returns when all ranks have warmed up.
func start(t *testing.T, ringo string, s scenario) *job {
	if len(s.pinned) > 0 {
		needSeveralCPUs(t)
	}

	j := &job{t: t, ringo: ringo, dumpDir: t.TempDir()}
	j.net = testhosts.New(t, slices.Max(s.hostOf)+1)
	j.Job = harness.NewTestJob(t, "status", s.plan, harness.HostsByIndex(j.net, s.hostOf)...)
	j.Variables = harness.RingoVariables
	j.InheritEnv = true
	j.Env = []string{"RINGO_PEER_TIMEOUT=2m", "RINGO_DUMP_DIR=" + j.dumpDir}

	for rank := range s.hostOf {
		var override harness.Override
		if slices.Contains(s.pinned, rank) {
			override.Wrapper = []string{"taskset", "-c", "0"}
		}
		require.NoError(t, j.StartWith(rank, override))
	}
	for _, r := range j.Ranks {
		_, err := r.WaitFor(t.Context(), harness.Reported)
		require.NoError(t, err)
	}
	return j
}

func needSeveralCPUs(t *testing.T) {
	var allowed unix.CPUSet
	require.NoError(t, unix.SchedGetaffinity(0, &allowed))
	if allowed.Count() < 2 || !allowed.IsSet(0) {
		testenv.Missing(t, "affinity", "the test must be able to use CPU 0 and another one")
	}
}

// status runs "ringo status" on the host of rank 0, and checks that its exit status matches its report.
func (j *job) status(args ...string) *diagnose.Report {
	var stdout, stderr bytes.Buffer
	cmd := exec.Command(j.ringo, append([]string{"status", "--json"}, args...)...)
	cmd.Env = slices.Concat(os.Environ(), harness.Credentials(j.Name), []string{"RINGO_STORE=" + j.StoreURL()})
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	require.NoError(j.t, j.Hosts[0].Start(cmd))
	exitErr := cmd.Wait()

	var report diagnose.Report
	require.NoError(j.t, json.Unmarshal(stdout.Bytes(), &report), "%s", &stderr)
	succeeded := exitErr == nil
	assert.Equal(j.t, report.Healthy(), succeeded, "exit status")
	return &report
}

// describe returns the shares and the findings of a report that has been read from JSON.
func describe(report *diagnose.Report) string {
	var b strings.Builder
	for _, p := range report.Processes {
		if t := p.Time; t != nil {
			fmt.Fprintf(&b, "rank %d computes %.2f, transfers %.2f, waits %.2f\n", p.LaunchRank, t.Computing, t.Transferring, t.Waiting)
		}
	}
	for _, f := range report.Findings {
		fmt.Fprintln(&b, f.Text)
	}
	return b.String()
}

func (j *job) expectHealthy() {
	report := j.status("--timeout=30s")
	assert.True(j.t, report.Healthy(), "%s", describe(report))
}

// expectLive polls the running job until its first finding has the given cause and ranks, since evidence
// takes time to accumulate.
func (j *job) expectLive(cause diagnose.Cause, ranks ...int) {
	var flags []string
	allRespond := cause != diagnose.Frozen && cause != diagnose.Partition
	if allRespond && !testenv.Timed() {
		flags = []string{"--timeout=" + testenv.HangTimeout.String()}
	}

	deadline := time.Now().Add(testenv.TimeLimit(time.Minute))
	for range time.Tick(500 * time.Millisecond) {
		report := j.status(flags...)
		if leadsWith(report, cause, ranks) {
			j.t.Log(describe(report))
			return
		}
		require.True(j.t, time.Now().Before(deadline), "want %s of ranks %v, got\n%v", cause, ranks, describe(report))
	}
}

// expectInDumps waits for the job to fail. The first finding in its dumps must have the given cause and
// ranks.
func (j *job) expectInDumps(cause diagnose.Cause, ranks ...int) {
	for _, r := range j.Ranks {
		_, err := r.Wait(j.t.Context())
		require.NoError(j.t, err)
	}
	j.checkTokenIsSecret()

	report := j.status(j.dumpDir)
	require.True(j.t, leadsWith(report, cause, ranks), "want %s of ranks %v, got\n%v", cause, ranks, describe(report))
	j.t.Log(describe(report))
}

// checkTokenIsSecret checks that neither the output of the ranks nor their dumps contain the token.
func (j *job) checkTokenIsSecret() {
	for _, r := range j.Ranks {
		assert.NotContains(j.t, r.Output(), harness.Token)
	}

	files, _ := filepath.Glob(j.dumpDir + "/*") // the pattern is valid
	for _, name := range files {
		dump, err := os.ReadFile(name)
		require.NoError(j.t, err)
		assert.NotContains(j.t, string(dump), harness.Token)
	}
}

// leadsWith reports whether the first finding of report has the given cause and ranks, in any order.
func leadsWith(report *diagnose.Report, cause diagnose.Cause, sortedRanks []int) bool {
	findings := report.Findings
	if len(findings) == 0 {
		return false
	}
	ranks := slices.Sorted(slices.Values(findings[0].Ranks))
	return findings[0].Cause == cause && slices.Equal(ranks, sortedRanks)
}
