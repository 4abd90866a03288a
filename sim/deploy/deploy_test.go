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
//
// train runs until SIGUSR1, and then runs its argument or stops as a ddp job does.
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
	s, err := policy.New("srtf", &policy.Setup{Cluster: c, Customize: (&policy.Overrides{Termination: "loss=0.1"}).Apply})
	require.NoError(t, err)
	f := &fixture{t: t, scenario: sim.Config{Cluster: c, Scheduler: s, Until: time.Minute}}
	f.Dir, f.Logger = t.TempDir(), slog.New(slog.NewTextHandler(t.Output(), nil))
	f.Launcher = func(script string, _ []sim.GPU, dir string) *exec.Cmd {
		cmd := exec.Command("/bin/sh", "-c", functions+script)
		cmd.Dir = dir
		return cmd
	}
	return f
}

// run submits jobs of which each preempts the previous one, and returns what they noted.
func (f *fixture) run(ctx context.Context, commands ...string) (*sim.Result, []string, error) {
	var jobs []*sim.Job
	for i, command := range commands {
		jobs = append(jobs, &sim.Job{ID: i, GPUs: 1, Submit: sim.Time(i), Duration: time.Hour >> (40 * i), Command: command})
	}
	f.scenario.Submitters = []sim.Submitter{workload.FromJobs(jobs...).Submitter()}
	result, err := Run(ctx, f.scenario, f.Config)
	require.NotNil(f.t, result, "%v", err)
	notes, _ := os.ReadFile(filepath.Join(f.Dir, "notes")) // missing if there are none
	return result, strings.Fields(string(notes)), err
}

func TestLeases(t *testing.T) {
	for name, c := range map[string]struct {
		first, notes string
		completed    int
	}{
		"resumes":                  {"[ -e checkpoint ] || train; note resumed", "saved second resumed", 2},
		"completes when preempted": {"train 'note done; exit 0'", "done second", 2},
		"fails to save":            {"mkdir once && train 'exit 1'; note resumed", "second resumed", 2},
		"stops on its own":         {"mkdir once && train; mkdir twice && stop; note done", "saved second saved done", 2},
		"keeps failing":            {"mkdir once && train; note failed; exit 3", "saved second failed failed", 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.Retries = 1
			result, notes, err := f.run(t.Context(), c.first, "note second")
			assert.Equal(t, strings.Fields(c.notes), notes)
			assert.Len(t, result.Jobs, c.completed)
			if c.completed == 2 {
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
	_, notes, err := f.run(t.Context(), "train :", "note second")
	assert.ErrorContains(t, err, "still running 1ms after its lease was revoked")
	assert.Equal(t, []string{"second"}, notes)
}

func TestReportedLossEndsJob(t *testing.T) {
	f := newFixture(t)
	f.scenario.Observe = func(e sim.Event) {
		if e.Type == "end" {
			loss, _ := e.Job.ReportedLoss()
			assert.Equal(t, 0.5/8, loss)
			assert.Equal(t, 15*time.Minute, e.Job.Remaining())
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
		if e.Job.ID == 1 {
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
	for _, part := range []string{strings.Repeat("#", 1e5) + "ringo-rep", "ort: stopped at step 1", "2\nother\n"} {
		_, err := w.Write([]byte(part))
		require.NoError(t, err)
	}
	assert.Equal(t, []progress.Report{{Kind: progress.Stopped, Step: 12}}, got)
}

func TestSelectDevices(t *testing.T) {
	for variable, want := range map[string]string{"OTHER=": "2,0\n", "CUDA_VISIBLE_DEVICES=4,5,GPU-6": "GPU-6,4\n"} {
		cmd := exec.Command("/bin/sh", "-c", selectDevices([]sim.GPU{2, 0})+"; printenv CUDA_VISIBLE_DEVICES")
		cmd.Env = []string{variable}
		got, err := cmd.Output()
		require.NoError(t, err)
		assert.Equal(t, want, string(got))
	}
}
