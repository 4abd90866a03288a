package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// train runs examples/scheduled. It takes hours, unless it resumes from a checkpoint.
const train = `#!/bin/sh
cd "$RINGSIM_DIR"
step=$(ls | sed -n 's/^checkpoint-.*-\(.*\)\.zip$/\1/p' | sort -n | tail -n 1)
if [ "$step" ]; then
	echo $step >>resumed
	RINGSIM_DURATION=$((step + 5))ms
fi
exec scheduled -step 1ms -duration $RINGSIM_DURATION
`

// A deployment runs "ringsim deploy" with real ddp jobs in a directory.
type deployment struct {
	t        *testing.T
	bin, dir string
}

// command returns the scheduler's command for the rows of a trace.
func (d deployment) command(rows, script string, flags ...string) *exec.Cmd {
	trace := filepath.Join(d.dir, "jobs.csv")
	require.NoError(d.t, os.WriteFile(trace, []byte("job_id,submit_s,duration_s,gpus\n"+rows), 0o666))
	cmd := exec.CommandContext(d.t.Context(), string(binary), "deploy", "--cluster", "1x2", "--trace", trace, "--dir", d.dir,
		"--policy", "srtf", "--retries", "0", "--until", "2m", "--command", script)
	cmd.Args = append(cmd.Args, flags...)
	cmd.Env = []string{"PATH=" + d.bin + ":" + os.Getenv("PATH")}
	cmd.Dir = d.dir
	return cmd
}

// read returns the contents of the files of job 1 that match a pattern.
func (d deployment) read(pattern string) (text string) {
	paths, _ := filepath.Glob(filepath.Join(d.dir, "job-1", pattern))
	for _, path := range paths {
		data, _ := os.ReadFile(path) // it may just have been removed
		text += string(data)
	}
	return text
}

func TestDeploy(t *testing.T) {
	testenv.Long(t)
	bin := t.TempDir()
	output, err := exec.Command("go", "build", "-tags", "noetcd", "-o", bin, "../ringo", "../../examples/scheduled").CombinedOutput()
	require.NoError(t, err, "%s", output)
	require.NoError(t, os.WriteFile(filepath.Join(bin, "train"), []byte(train), 0o777))

	const publish = ` && echo >>"$RINGSIM_DIR/published"`
	for _, test := range []struct {
		name, script string
		ranks        int
	}{
		{"and", "train" + publish, 2},
		{"timeout", "timeout 100 train" + publish, 2},
		{"shell", "sh -c 'set -e; train; true'" + publish, 2},
		{"redirected", "train >/dev/null 2>&1 </dev/null" + publish, 2},
		{"pipeline", "{ train" + publish + "; } | cat", 2},
		{"setsid", "setsid train", 2},
		{"another status", "echo | xargs train" + publish, 2},
		{"ringo run", "ringo run -np 2 --restarts 3 train" + publish, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			testPreemption(deployment{t, bin, t.TempDir()}, test.script, test.ranks)
		})
	}

	t.Run("loss", func(t *testing.T) { testTerminationByLoss(deployment{t, bin, t.TempDir()}) })
	t.Run("traffic", func(t *testing.T) { testMeasuredTraffic(deployment{t, bin, t.TempDir()}) })
	t.Run("killed scheduler", func(t *testing.T) { testKilledScheduler(deployment{t, bin, t.TempDir()}) })
}

// testPreemption has job 2 preempt job 1, which has two processes in all cases.
func testPreemption(d deployment, script string, ranks int) {
	rows := fmt.Sprintf("1,0,9999,%d\n2,0.001,0.01,2\n", ranks)
	log, err := d.command(rows, `[ $RINGSIM_JOB = 1 ] || exit 0; `+script).CombinedOutput()
	require.NoError(d.t, err, "%s%s", log, d.read("output.log"))

	order := regexp.MustCompile(`(?s)stopped job=1 step=([1-9]\d*).*started job=2.*completed job=2.*started job=1.*completed job=1`)
	match := order.FindSubmatch(log)
	require.NotNil(d.t, match, "%s", log)
	assert.NotContains(d.t, string(log), "WARN")

	step := string(match[1])
	assert.Equal(d.t, []string{step, step}, strings.Fields(d.read("resumed")))
	if strings.Contains(script, "published") {
		assert.Len(d.t, d.read("published"), ranks, "once by each rank")
	}
}

func testTerminationByLoss(d deployment) {
	log, err := d.command("1,0,9999,2\n", "train >/dev/null", "--termination", "loss=0.5").CombinedOutput()
	require.NoError(d.t, err, "%s", log)
	assert.Regexp(d.t, `(?s)stopped job=1.*1 jobs completed`, string(log))
}

// testMeasuredTraffic measures a running job, and then takes the traffic of a trace from the result and from the records.
func testMeasuredTraffic(d deployment) {
	var log strings.Builder
	scheduler := d.command("1,0,9999,2\n", `RINGO_TRACE_DIR="$RINGSIM_DIR/trace" train`)
	scheduler.Stderr = &log
	require.NoError(d.t, scheduler.Start())
	isMeasured := func() bool { return d.read("traffic.json") != "" }
	require.Eventually(d.t, isMeasured, testenv.HangTimeout, 10*time.Millisecond)

	require.NoError(d.t, scheduler.Process.Signal(os.Interrupt))
	_ = scheduler.Wait() // reports the interruption
	assert.Regexp(d.t, `measured job=1 bytes=[1-9]`, log.String())

	trace := filepath.Join(d.dir, "measured.csv")
	for _, source := range []string{"job-1/traffic.json", "job-1/trace"} {
		require.NoError(d.t, os.WriteFile(trace, []byte("submit_s,duration_s,gpus,traffic\n0,100,2,"+source+"\n"), 0o666))
		got := mustRun(d.t, "run", "--cluster", "2x1", "--trace", trace)
		assert.NotContains(d.t, got.stderr, "communication is free")
	}
}

func testKilledScheduler(d deployment) {
	const rows = "1,0,9999,2\n"
	scheduler := d.command(rows, `timeout 100 train; echo $? >>"$RINGSIM_DIR/statuses"`)
	require.NoError(d.t, scheduler.Start())
	isRunning := func() bool { return d.read(".lease-*/reports") != "" }
	require.Eventually(d.t, isRunning, testenv.HangTimeout, 10*time.Millisecond)

	require.NoError(d.t, scheduler.Process.Kill())
	require.Error(d.t, scheduler.Wait())

	// The lock on the log lasts until the launcher exits.
	require.NoError(d.t, exec.Command("flock", "-w", "60", filepath.Join(d.dir, "job-1", "output.log"), "true").Run())
	assert.Equal(d.t, "75\n75\n", d.read("statuses"), d.read("output.log"))
	stopped := regexp.MustCompile(`step (\d+): job stopped on request`).FindStringSubmatch(d.read("output.log"))
	require.NotNil(d.t, stopped, d.read("output.log"))
	step := stopped[1]

	log, err := d.command(rows, "train").CombinedOutput()
	require.NoError(d.t, err, "%s", log)
	assert.Equal(d.t, []string{step, step}, strings.Fields(d.read("resumed")))
}
