package main

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// binary is the path of the ringsim executable.
var binary cmdtest.Program

func TestMain(m *testing.M) {
	if cmdtest.StartedAs("ringsim") {
		main()
	}
	os.Exit(binary.Main(m, "ringsim"))
}

func TestScripts(t *testing.T) { binary.RunScripts(t) }

func TestManPage(t *testing.T) {
	binary.CheckManPage(t, `.TH "RINGSIM" "1"`, `\fB--seeds\fP=N`, ".SH EXIT STATUS")
}

// outcome is what one execution of ringsim left behind.
type outcome struct {
	status int
	stdout string
	stderr string
	dir    string // working directory
}

// readFile returns the contents of an output file.
func (o outcome) readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(o.dir, name))
	require.NoError(t, err)
	return string(text)
}

// readJSON decodes an output file into v.
func (o outcome) readJSON(t *testing.T, name string, v any) {
	t.Helper()
	text := o.readFile(t, name)
	require.NoError(t, json.Unmarshal([]byte(text), v))
}

// ringsim runs the command in a temporary directory with no executables in PATH.
func ringsim(t *testing.T, args ...string) outcome {
	t.Helper()
	dir := t.TempDir()
	files := historyFiles()
	maps.Copy(files, inputFiles)
	for name, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}

	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), string(binary), args...)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=/nowhere"}
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr

	_ = cmd.Run() // callers check the exit status
	require.NotNil(t, cmd.ProcessState)
	return outcome{
		status: cmd.ProcessState.ExitCode(),
		stdout: stdout.String(),
		stderr: stderr.String(),
		dir:    dir,
	}
}

// mustRun is like ringsim, but ends the test unless the command succeeds.
func mustRun(t *testing.T, args ...string) outcome {
	t.Helper()
	got := ringsim(t, args...)
	require.Zero(t, got.status, got.stderr)
	return got
}

// inputFiles holds the inputs written to each temporary directory.
var inputFiles = map[string]string{
	"jobs.csv":   "job_id,submit_s,duration_s,gpus\n7,0,100,4\n8,10,50,2\n9,20,1.5,1\n",
	"long.csv":   "job_id,submit_s,duration_s,gpus\n1,0,36000,4\n2,3600,100,4\n",
	"pair.csv":   "job_id,submit_s,duration_s,gpus\n1,0,100,2\n",
	"large.csv":  "job_id,submit_s,duration_s,gpus\n1,0,100,40\n",
	"broken.csv": "job_id,submit_s,duration_s,gpus\n1,0,100,2\n2,0,soon,2\n",
	"cluster.yaml": "gbit_per_s: 25\nnodes: [{name: a, count: 2, gpus: 2}]\n" +
		"changes: [{at: 30s, node: a1}, {at: 70s, node: a1, up: true}]\n",
	"levels.yaml": "levels: [{name: node, gb_per_s: 50}, {name: cluster, gb_per_s: 1}]\nnodes: [{name: a, gpus: 2}]\n",
	"wrong.yaml":  "nodes: [{name: a, gpu: 2}]\n",
	"small.yaml":  "nodes: [{name: a, gpus: 4, memory_gb: 16}]\n",
	"gavel":       "LM\tx\tx\t-n\t1\t1000\t1\t1\t-1\t0\n",
	"pollux":      "name,time,application,num_replicas,batch_size\na,0,bert,2,256\n",
	"sacct": "JobID|User|Submit|Start|End|AllocTRES\n1|ann|0|0|60|gres/gpu=4\n1.0||0|0|60|gres/gpu=4\n" +
		"2_1|bob|10|65|99|gres/gpu=1\n3|bob|20|99|120|gres/gpu=1,mem=500G\n",
	"empty.yaml": "",
	"racks.conf": "NodeName=n[1-8] Gres=gpu:2\nSwitchName=a Nodes=n[1-4]\nSwitchName=b Nodes=n[5-8]\nSwitchName=s Switches=a,b\n",
}

// TestJobs checks every output of a run. Job 7 occupies all 4 GPUs for 100 s, so jobs 8 and 9 wait
// until then, and job 8 ends last, 50 s later.
func TestJobs(t *testing.T) {
	got := mustRun(t, "run", "--cluster", "2x2", "--trace", "jobs.csv",
		"--jobs", "out.csv", "--summary", "out.json", "--plot", "out.svg", "--why", "8")
	assert.Contains(t, got.stdout, "3 jobs completed in 2m30s, policy fifo, placement best-fit")
	assert.Contains(t, got.stdout, "10s: job 8: needs 2 GPUs, but none are free")
	assert.Contains(t, got.stdout, "1m40s: job 8: started with 2 GPUs on n0")

	table := got.readFile(t, "out.csv")
	rows, err := csv.NewReader(strings.NewReader(table)).ReadAll()
	require.NoError(t, err)
	const header = "job,user,gpus,submit_s,start_s,end_s,jct_s,gpu_s,preemptions,nodes,slowdown,version,wait_s,total_wait_s"
	require.Equal(t, header, strings.Join(rows[0], ","))
	assert.Equal(t, []string{"7", "", "4", "0", "0", "100", "100", "400", "0", "2"}, rows[1][:10])
	assert.Equal(t, []string{"9", "", "1", "20", "100", "101.5", "81.5", "1.5", "0", "1"}, rows[3][:10])

	assert.Contains(t, got.readFile(t, "out.svg"), "requested")

	var summary map[string]any
	got.readJSON(t, "out.json", &summary)
	for name, want := range map[string]any{
		"jobs":         3.0,
		"makespan_s":   150.0,
		"median_jct_s": 100.0,
		"policy":       "fifo",
		"hints":        "none",
		"preemptions":  0.0,
	} {
		assert.Equal(t, want, summary[name], name)
	}
	for _, name := range []string{"avg_jct_s", "p95_jct_s", "p99_jct_s", "avg_wait_s", "utilization", "lost_to_network"} {
		assert.Contains(t, summary, name)
	}
}

func TestDeterministicEvents(t *testing.T) {
	events := func(seed int) string {
		got := mustRun(t, "run", "--generate", "multi,jobs=200", "--policy", "tiresias", "--hints", "wait",
			"--events", "log", "--seed", fmt.Sprint(seed))
		log := got.readFile(t, "log")
		require.NotEmpty(t, log)
		return log
	}

	assert.Equal(t, events(1), events(1))
	assert.NotEqual(t, events(1), events(2))
}

// TestTraceWithoutMessageSizes checks the warning for such a trace, and that --model adds
// communication costs.
func TestTraceWithoutMessageSizes(t *testing.T) {
	lost := func(flags ...string) (fraction float64, stderr string) {
		args := append([]string{"run", "--cluster", "2x2", "--trace", "jobs.csv", "--summary", "out"}, flags...)
		got := mustRun(t, args...)

		var summary struct {
			Lost float64 `json:"lost_to_network"`
		}
		got.readJSON(t, "out", &summary)
		return summary.Lost, got.stderr
	}

	fraction, stderr := lost()
	assert.Zero(t, fraction)
	assert.Contains(t, stderr, "use --model mixed")

	fraction, stderr = lost("--model", "vgg16", "--placement", "spread", "--gbit", "1")
	assert.Greater(t, fraction, 0.1)
	assert.NotContains(t, stderr, "--model")

	_, stderr = lost("--cost", "none")
	assert.NotContains(t, stderr, "--model")
}

// TestNodeFailure runs a job that needs both nodes, one of which is down from 30 s to 70 s.
func TestNodeFailure(t *testing.T) {
	got := mustRun(t, "run", "--cluster", "cluster.yaml", "--trace", "jobs.csv", "--why", "7")
	assert.Contains(t, got.stdout, "30s: job 7: requeued after a rank failure")
	assert.Contains(t, got.stdout, "1m10s: job 7: started with 4 GPUs on a0, a1")
	assert.Contains(t, got.stdout, "2m50s: job 7: completed", "the first 30 s should be lost")
}

// TestReplay replays a Slurm accounting log. Bob's job, submitted at 10 s, started at 65 s in the log
// and starts at 60 s in the simulation, which gives the two waits in the table.
func TestReplay(t *testing.T) {
	got := mustRun(t, "run", "--cluster", "small.yaml", "--trace", "sacct",
		"--policy", "slurm", "--skip-oversized", "--why", "2_1")
	assert.Contains(t, got.stderr, "sacct: skipped 1 row (line 3): a step of another job")
	assert.Contains(t, got.stderr, "sacct: skipped 1 row (line 5): the job does not fit")
	assert.Contains(t, got.stdout, "1m0s: job 2_1: started")
	assert.Regexp(t, `user bob +1 +55s +50s`, got.stdout)
	assert.Regexp(t, `gpus 3-4 +1 +0s +0s`, got.stdout)
}

func TestReproduce(t *testing.T) {
	got := mustRun(t, "reproduce", "drs", "--seeds", "3")
	assert.Regexp(t, `up to 26.56 +[\d.]+ ± `, got.stdout)
}

// TestRounds checks that Tiresias still tracks attained service with --round. Job 2 arrives after an
// hour and preempts job 1 in the next round, which starts at 9 × 7 minutes.
func TestRounds(t *testing.T) {
	got := mustRun(t, "run", "--cluster", "1x4", "--trace", "long.csv", "--policy", "tiresias", "--round", "7m", "--why", "2")
	assert.Contains(t, got.stdout, "1h3m0s: job 2: started with 4 GPUs on n0")
}

func TestCompare(t *testing.T) {
	got := mustRun(t, "compare", "--policy", "fifo-backfill,tiresias,limits=325/720", "--hints", "none,wait",
		"--generate", "multi,jobs=100", "--seeds", "2", "--plot", "out.svg", "--summary", "out.json")
	lines := strings.Split(strings.TrimSpace(got.stdout), "\n")
	const (
		allRows  = 1 + 2*(1+4) // a header, and 2 policies with 2 hint levels, the best rule and the free network
		gainRows = 1 + 2*(1+2) // only the hints and the free network
	)
	assert.Len(t, lines, allRows+1+allRows+1+gainRows, got.stdout)
	for _, line := range lines {
		assert.LessOrEqual(t, len(line), 80, line)
	}
	assert.Contains(t, got.stdout, "tiresias,limits=325/720")

	var runs []map[string]any
	got.readJSON(t, "out.json", &runs)
	assert.Len(t, runs, 16) // each row with 2 seeds

	assert.Contains(t, got.readFile(t, "out.svg"), "</svg>")
}

// TestUsageErrors checks that invalid input produces exit status 2 and a specific message.
func TestUsageErrors(t *testing.T) {
	testenv.Long(t)
	for args, want := range map[string]string{
		"exec --policy fifo":                              `unknown command "exec" (did you mean run?); commands: `,
		"run --policy fifi":                               `unknown policy "fifi"; available: fifo,`,
		"run --policy tiresias,limit=3":                   `policy tiresias has no option "limit=3"; available: `,
		"run --policy las,round=x":                        "policy las: invalid option round=x: want a positive duration",
		"run --policy kube":                               "ringsim-kube not found in ringsim's directory or PATH",
		"run --policy kube --placement spread":            "policy kube does not support --admission, --placement",
		"run --hints all":                                 "available: none, place, wait, require",
		"run --cluster 4by4":                              "--cluster 4by4: want a size such as 32x4 or a readable file",
		"run --cluster 0x4":                               "0 nodes of 4 GPUs",
		"run --cluster wrong.yaml":                        "field gpu is unknown; valid fields: name, count",
		"run --cluster empty.yaml":                        "no nodes",
		"run --trace gavel":                               "gavel: line 1: the job has no duration; use --throughputs",
		"compare --trace pollux":                          "pollux: line 2: the job has no duration; use --cost table",
		"run --trace sacct --cluster small.yaml":          "sacct: line 5: job 3 needs",
		"reproduce":                                       "available: all, blox, drs",
		"run --trace no.csv":                              "no such file",
		"run --trace broken.csv":                          "broken.csv: line 3: duration_s is \"soon\"",
		"run --trace wrong.yaml":                          "a custom trace needs the header job_id,submit_s,duration_s,gpus",
		"run --trace large.csv --cluster 2x4":             "job 1 needs 40 GPUs, but the cluster has 8; use a larger --cluster",
		"run --generate philly,load=0":                    "load=0: want a positive number",
		"run --generate phily":                            `unknown kind "phily"; want a job mix`,
		"run --generate blox,load=-1":                     "want load in (0, 100]",
		"run --cluster 99999999x4":                        "want 1 to 100000 nodes",
		"run --until -5s":                                 "must not be negative",
		"run --until 99999999999999":                      "want a duration",
		"run --jobs out --summary out":                    "--jobs and --summary both write to out",
		"run --policy auto,candidates=fifo/fifi":          `unknown policy "fifi"`,
		"run --policy auto,candidates=auto":               "policy auto cannot be a candidate",
		"run --cost none=3":                               `unknown cost model "none=3"`,
		"run --gbit 0":                                    "want a positive number",
		"run --gbit 500 --cluster levels.yaml":            "level cluster is faster than level node",
		"run --oversubscription 1:4":                      "want ratios of at least 1:1",
		"run --trace jobs.csv --generate philly":          "mutually exclusive",
		"run --trace jobs.csv --model gpt":                "unknown model \"gpt\"",
		"run --why 99 --trace jobs.csv":                   "no job with that ID",
		"run --cost free":                                 `unknown cost model "free"`,
		"run --admission most":                            "want all or load=X",
		"run --events /no/such/dir/log":                   "no such file or directory",
		"run --jobs /no/such/dir/out":                     "directory /no/such/dir does not exist",
		"compare --plot /no/such/dir/x.svg":               "directory /no/such/dir does not exist",
		"compare --seeds 0":                               "want 1 to 1000",
		"compare --plot out.pdf2 --generate multi,jobs=2": "--plot",
		"simulate": `"simulate"`,
	} {
		got := ringsim(t, strings.Fields(args)...)
		assert.Equal(t, 2, got.status, args)
		assert.Contains(t, got.stderr, want, args)
	}
}
