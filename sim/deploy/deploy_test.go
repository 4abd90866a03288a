package deploy

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// These tests use shell scripts as jobs. Those of cmd/ringsim and internal/test/e2e/slurm run ddp jobs.
// Each script can call these functions:
//   - note appends a word to a file that all jobs share.
//   - report reports a state, and optionally a loss.
//   - stop saves a checkpoint and exits, as a ddp job does when it is preempted.
//   - train runs until its lease is revoked, and then runs its argument or else stop.
const functions = `note() { echo "$1" >>../notes; }
report() { echo "$1 at step 3 of 4 with loss ${2-NaN}" >>"$RINGO_LEASE_DIR/reports"; }
stop() { : >checkpoint; note saved; exit 75; }
train() { while [ -e "$RINGO_LEASE_DIR/granted" ]; do sleep 0.01; done; eval "${1-stop}"; }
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

	f := &fixture{t: t, scenario: sim.Config{Cluster: c, Scheduler: s, Until: testenv.HangTimeout}}
	f.Dir = t.TempDir()
	f.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	f.Launcher.Command = func(script string, _ []sim.GPU, dir string) *exec.Cmd {
		cmd := exec.Command("/bin/sh", "-c", script)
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
			Command:  functions + command,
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
			name:      "a wrapper hides the status",
			script:    "[ -e checkpoint ] && note resumed || train 'report stopped; stop' | cat",
			notes:     "saved second resumed",
			completed: 2,
		},
		{
			name:      "a wrapper fails after the checkpoint",
			script:    "mkdir once && train 'report saved; exit 2'; mkdir twice && exit 1; note resumed",
			notes:     "second resumed",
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
			script:    "mkdir once && train 'report stopped; exit 1'; note failed; exit 3",
			notes:     "second failed",
			completed: 1,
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

// notesWhenGPUIsFree is a job that waits for the lock that stands for the GPU.
var notesWhenGPUIsFree = fmt.Sprintf("flock -w %g ../gpu true && note second", testenv.TimeLimit(10*time.Second).Seconds())

// TestGrace checks that a job that ignores the request is gone before the next one starts, even if it has left
// the launcher's session.
func TestGrace(t *testing.T) {
	if runtime.GOOS != "linux" {
		testenv.Missing(t, "linux", "the test uses setsid, flock and /proc")
	}

	f := newFixture(t)
	f.Grace = 50 * time.Millisecond
	_, notes, err := f.run(t.Context(), "setsid flock ../gpu sleep 600", notesWhenGPUIsFree)
	assert.ErrorContains(t, err, "still running 50ms after its lease was revoked")
	assert.Equal(t, []string{"second"}, notes)
}

func TestDetachedProcessesEndWithTheLease(t *testing.T) {
	if runtime.GOOS != "linux" {
		testenv.Missing(t, "linux", "the test uses setsid, flock and /proc")
	}

	f := newFixture(t)
	const detaches = "[ -e checkpoint ] && exit; exec 9>../gpu; flock 9; setsid sleep 600 & train"
	_, notes, err := f.run(t.Context(), detaches, notesWhenGPUIsFree)
	assert.NoError(t, err)
	assert.Equal(t, []string{"saved", "second"}, notes)
}

func TestJobOfAnotherRunIsNotStartedAgain(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, os.Mkdir(filepath.Join(f.Dir, "job-0"), 0o777))
	output, err := openOutput(filepath.Join(f.Dir, "job-0", "output.log"))
	require.NoError(t, err)
	defer output.Close()

	_, notes, err := f.run(t.Context(), "note started")
	assert.ErrorContains(t, err, "another run of the job is still writing to")
	assert.Empty(t, notes)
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

	result, notes, err := f.run(t.Context(), "for loss in NaN 8 1 -Inf 0.5 0.1; do report running $loss; done; train")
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
