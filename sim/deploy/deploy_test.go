package deploy

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/progress"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// These tests use shell scripts as jobs. Those in internal/test/e2e/slurm run ddp jobs with both launchers.
// Each script can call these functions:
//   - note appends a word to a file that all jobs share.
//   - stop saves a checkpoint and exits, as a ddp job does when it is preempted.
//   - train runs until SIGUSR1, and then runs its argument or else stop.
const functions = `note() { echo "$1" >>../notes; }
stop() { echo ringo-report: stopped at step 1; : >checkpoint; note saved; exit 0; }
train() { trap "${1-stop}" USR1; echo ringo-report: running at step 0; while :; do sleep 0.01; done; }
`

// A fixture is a cluster with one GPU under shortest remaining time first.
type fixture struct {
	Config
	t        *testing.T
	scenario sim.Config
}

func newFixture(t *testing.T) *fixture {
	c, err := sim.Uniform(1, 1, sim.FlatNetwork(10))
	require.NoError(t, err)
	overrides := &policy.Overrides{Termination: "loss=0.1"}
	s, err := policy.New("srtf", &policy.Setup{Cluster: c, Customize: overrides.Apply})
	require.NoError(t, err)

	f := &fixture{t: t, scenario: sim.Config{Cluster: c, Scheduler: s, Until: time.Minute}}
	f.Dir = t.TempDir()
	f.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	f.Launcher = func(script string, _ []sim.GPU, dir string) *exec.Cmd {
		cmd := exec.Command("/bin/sh", "-c", functions+script)
		cmd.Dir = dir
		return cmd
	}
	return f
}

// run submits one or two jobs, of which the second preempts the first, and returns what they noted.
func (f *fixture) run(ctx context.Context, commands ...string) (*sim.Result, []string, error) {
	// The second job arrives after 1 ns, and its estimate makes it the shorter one.
	estimates := []sim.Time{time.Hour, 3 * time.Nanosecond}
	var jobs []*sim.Job
	for i, command := range commands {
		jobs = append(jobs, &sim.Job{
			ID:       i,
			GPUs:     1,
			Submit:   sim.Time(i),
			Duration: estimates[i],
			Command:  command,
		})
	}
	f.scenario.Submitters = []sim.Submitter{workload.FromJobs(jobs...).Submitter()}

	result, err := Run(ctx, f.scenario, f.Config)
	require.NotNil(f.t, result, "%v", err)
	notes, _ := os.ReadFile(filepath.Join(f.Dir, "notes")) // missing if there are none
	return result, strings.Fields(string(notes)), err
}

// TestLeases checks the ways in which a job can react to being preempted by a second one. In the
// scripts, mkdir succeeds only in the first lease that reaches it.
func TestLeases(t *testing.T) {
	tests := []struct {
		name      string
		script    string // of the first job
		notes     string
		completed int
	}{
		{
			name:      "resumes",
			script:    "[ -e checkpoint ] || train; note resumed",
			notes:     "saved second resumed",
			completed: 2,
		},
		{
			name:      "completes when preempted",
			script:    "train 'note done; exit 0'",
			notes:     "done second",
			completed: 2,
		},
		{
			name:      "fails to save",
			script:    "mkdir once && train 'exit 1'; note resumed",
			notes:     "second resumed",
			completed: 2,
		},
		{
			name:      "stops on its own",
			script:    "mkdir once && train; mkdir twice && stop; note done",
			notes:     "saved second saved done",
			completed: 2,
		},
		{
			name:      "keeps failing",
			script:    "mkdir once && train; note failed; exit 3",
			notes:     "saved second failed failed",
			completed: 1,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			f := newFixture(t)
			f.Retries = 1
			result, notes, err := f.run(t.Context(), test.script, "note second")

			assert.Equal(t, strings.Fields(test.notes), notes)
			assert.Len(t, result.Jobs, test.completed)
			if test.completed == 2 {
				assert.NoError(t, err)
			} else {
				assert.ErrorContains(t, err, "job 0 failed with no retries left: exit status 3; see "+f.Dir)
			}
		})
	}
}

func TestGrace(t *testing.T) {
	f := newFixture(t)
	f.Grace = time.Millisecond
	const ignoresSignal = "train :"
	_, notes, err := f.run(t.Context(), ignoresSignal, "note second")
	assert.ErrorContains(t, err, "still running 1ms after its lease was revoked")
	assert.Equal(t, []string{"second"}, notes)
}

// TestReportedLossEndsJob checks that a job is stopped once its loss is at most 0.1 times its first
// one, which happens at 0.5 after 8. Losses that are not finite are ignored.
func TestReportedLossEndsJob(t *testing.T) {
	f := newFixture(t)
	f.scenario.Observe = func(e sim.Event) {
		if e.Type == "end" {
			loss, _ := e.Job.ReportedLoss()
			assert.Equal(t, 0.5/8, loss)
			assert.Equal(t, 15*time.Minute, e.Job.Remaining()) // one of four steps
		}
	}

	result, notes, err := f.run(t.Context(), "printf 'ringo-report: loss %s at step 3 of 4\\n' NaN 8 1 -Inf 0.5 0.1; train")
	require.NoError(t, err)
	assert.Len(t, result.Jobs, 1)
	assert.Equal(t, []string{"saved"}, notes)
}

func TestCancellationWaitsForCheckpoints(t *testing.T) {
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	f.scenario.Observe = func(e sim.Event) {
		if e.Job.ID == 1 { // the second job has arrived, so the first one has a process
			cancel()
		}
	}

	_, notes, err := f.run(ctx, "train", "note second")
	assert.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, []string{"saved"}, notes)
}

func TestReportsSpanWrites(t *testing.T) {
	var got []progress.Report
	w := reportWriter{handle: func(r progress.Report) { got = append(got, r) }}
	parts := []string{strings.Repeat("#", 1e5) + "ringo-rep", "ort: stopped at step 1", "2\nother\n"}
	for _, part := range parts {
		_, err := w.Write([]byte(part))
		require.NoError(t, err)
	}
	assert.Equal(t, []progress.Report{{Kind: progress.Stopped, Step: 12}}, got)
}

func TestSelectDevices(t *testing.T) {
	tests := []struct{ env, want string }{
		{env: "OTHER=", want: "2,0\n"},
		{env: "CUDA_VISIBLE_DEVICES=4,5,GPU-6", want: "GPU-6,4\n"},
	}
	for _, test := range tests {
		cmd := exec.Command("/bin/sh", "-c", selectDevices([]sim.GPU{2, 0})+"; printenv CUDA_VISIBLE_DEVICES")
		cmd.Env = []string{test.env}
		got, err := cmd.Output()
		require.NoError(t, err)
		assert.Equal(t, test.want, string(got))
	}
}
