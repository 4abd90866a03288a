// Package test runs whole training programs under "ringo run", interrupts them, and compares their results with
// those of one uninterrupted process.
package test

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gomlx/compute"
	"github.com/gomlx/gomlx/ml/model"
	"github.com/gomlx/gomlx/ml/model/checkpoint"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/testenv"
)

var (
	launcher = flag.String("ringo", "ringo", "`path` of the ringo command")
	rounds   = flag.Int("rounds", 1, "number of times that TestThreeWays interrupts each program in each way")
	kills    = flag.Int("kills", 12, "number of runs of TestCampaign")
)

// tolerance allows for the order of additions, in programs that compute in float64.
const tolerance = 1e-7

// A launch is one call of "ringo run".
type launch struct {
	order
	ranks int
	waits bool // the survivors of a failure wait for the replacement, which short programs would otherwise outrun
}

// An outcome is what a launch has left.
type outcome struct {
	status   int
	output   string
	reports  []report
	activity string // at the time of the fault, or "" if the job ended before it
}

// launcherPath skips the test if the ringo command is missing.
func launcherPath(t *testing.T) string {
	path, err := exec.LookPath(*launcher)
	if err != nil && !testenv.Required("all") {
		t.Skipf("%v; pass -ringo", err)
	}
	require.NoError(t, err)
	return path
}

func (l launch) run(t *testing.T) outcome {
	l.Control = t.TempDir()
	path := launcherPath(t)

	// A rank that starts while others are being killed finds the state gone, and is restarted once more.
	cmd := exec.CommandContext(t.Context(), path, "run", "-np", fmt.Sprint(l.ranks), "--restarts", fmt.Sprint(2*l.ranks), "--", os.Args[0])
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.Env = append(os.Environ(), orderVariable+"="+string(must(json.Marshal(l.order))),
		compute.ConfigEnvVar+"="+cmp.Or(os.Getenv(compute.ConfigEnvVar), "go:ops_sequential"))
	if l.waits {
		cmd.Env = append(cmd.Env, fmt.Sprint("RINGO_MIN_SIZE=", l.ranks))
	}

	output, err := cmd.CombinedOutput()
	if _, exited := errors.AsType[*exec.ExitError](err); !exited {
		require.NoError(t, err)
	}

	activity, _ := os.ReadFile(l.path("fault")) // missing without a fault
	o := outcome{status: cmd.ProcessState.ExitCode(), output: string(output), activity: string(activity)}
	for _, name := range must(filepath.Glob(l.path("report-*"))) {
		var r report
		require.NoError(t, json.Unmarshal(must(os.ReadFile(name)), &r))
		o.reports = append(o.reports, r)
	}
	return o
}

// A reference holds the results of a program in one process without a fault.
type reference struct {
	program    string
	result     result
	files      files
	operations int // of a rank in a job with several
}

func newReference(t *testing.T, program string) reference {
	alone := launch{order: order{Program: program, Dir: t.TempDir()}, ranks: 1}
	o := alone.run(t)
	require.Zero(t, o.status, o.output)
	require.NotContains(t, o.output, "WARN")
	r := reference{program: program, result: o.reports[0].Result, files: readFiles(t, alone.Dir)}

	several := launch{order: order{Program: program, Dir: t.TempDir()}, ranks: 2}
	o = several.run(t)
	r.check(t, several, o)
	r.operations = o.reports[0].Operations
	return r
}

// check compares the outcome of a program's last launch with the reference.
func (r reference) check(t *testing.T, l launch, o outcome) {
	t.Helper()
	about := fmt.Sprintf("%+v while %s, on %d ranks:\n%s", l.Fault, o.activity, l.ranks, o.output)
	require.Zero(t, o.status, about)
	require.NotEmpty(t, o.reports, about)

	for _, got := range o.reports {
		requireClose(t, r.result, got.Result, about)
	}
	got := readFiles(t, l.Dir)
	require.Equal(t, r.files.lines, got.lines, about)
	requireClose(t, r.files.variables, got.variables, about)
}

func requireClose(t *testing.T, want, got result, about string) {
	t.Helper()
	require.Equal(t, slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(got)), about)
	for name := range want {
		require.InDeltaSlice(t, want[name], got[name], tolerance, "%s after %s", name, about)
	}
}

// files holds what a program has written.
type files struct {
	lines     map[string][]string // by file, sorted and without repetitions
	variables result              // of each directory's latest checkpoint, as plain GoMLX reads them
}

func readFiles(t *testing.T, dir string) files {
	f := files{lines: map[string][]string{}, variables: result{}}
	for _, entry := range must(os.ReadDir(dir)) {
		path := filepath.Join(dir, entry.Name())
		if !entry.IsDir() {
			lines := strings.Split(string(must(os.ReadFile(path))), "\n")
			f.lines[entry.Name()] = slices.Compact(slices.Sorted(slices.Values(lines)))
			continue
		}

		// Without a final Save, the step of the last checkpoint with the state depends on the interruptions.
		if entry.Name() == "latest" {
			continue
		}
		store := model.NewStore()
		_, err := checkpoint.Build(store).Dir(path).Immediate().Done()
		require.NoError(t, err)
		for name, values := range variablesOf(store) {
			f.variables[entry.Name()+name] = values
		}
	}
	return f
}

// interrupt runs the program with a fault and, after a stop, once more on another number of ranks.
func (r reference) interrupt(t *testing.T, l launch) outcome {
	l.Program = r.program
	l.Dir = t.TempDir()
	first := l.run(t)

	last := first
	if l.Fault.Kind == stopAll && first.status == ddp.StatusStopped {
		second := launch{order: order{Program: l.Program, Dir: l.Dir}, ranks: l.ranks%3 + 1}
		last = second.run(t)
		last.output = first.output + last.output
	}

	// If a rank is killed after the job's last exchange, the others exit without it, and nobody is left to replace
	// it. The launcher reports that kill, since it cannot know what the rank had left to do.
	const killed = 128 + int(syscall.SIGKILL)
	if last.status == killed && len(last.reports) > 0 && first.activity == closing {
		first.activity += ", too late for a restart"
		last.status = 0
	}

	r.check(t, l, last)
	return first
}

// TestThreeWays runs each program with a replaced rank, with all ranks killed, and with a stop and a second launch.
// It then launches the finished program again, which must change nothing.
func TestThreeWays(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(programs)) {
		t.Run(name, func(t *testing.T) {
			if !strings.HasPrefix(name, "guide") {
				testenv.Long(t)
			}
			t.Parallel()
			random := testenv.Rand(t)
			r := newReference(t, name)

			for range *rounds {
				// The fault comes in the middle, so that steps precede and follow it.
				draw := func(kind faultKind) launch {
					l := launch{ranks: 2 + random.IntN(2), waits: kind == killOne}
					l.Fault = fault{Kind: kind, Rank: random.IntN(l.ranks), Operation: r.operations/8 + random.IntN(r.operations*5/8)}
					return l
				}

				o := r.interrupt(t, draw(killOne))
				assert.True(t, slices.ContainsFunc(o.reports, func(r report) bool { return r.Joined }), "no rank has joined:\n%s", o.output)
				o = r.interrupt(t, draw(killAll))
				assert.NotEmpty(t, o.activity, "no rank was killed")
				o = r.interrupt(t, draw(stopAll))
				assert.Equal(t, ddp.StatusStopped, o.status, o.output)
			}

			finished := launch{order: order{Program: name, Dir: t.TempDir()}, ranks: 1}
			for range 2 {
				r.check(t, finished, finished.run(t))
			}
		})
	}
}

// TestCampaign kills one rank or all of them at random times, from the start of a program to its end.
func TestCampaign(t *testing.T) {
	testenv.Long(t)
	random := testenv.Rand(t)
	names := slices.Sorted(maps.Keys(programs))
	references := map[string]reference{}

	tally := map[string]int{}
	for done := 0; done < *kills; {
		name := names[random.IntN(len(names))]
		if _, found := references[name]; !found {
			references[name] = newReference(t, name)
		}

		l := drawKill(random, references[name])
		t.Run(name, func(t *testing.T) {
			o := references[name].interrupt(t, l)
			if o.activity != "" {
				tally[fmt.Sprint(l.Fault.Kind, " while ", o.activity)]++
			}
			if o.activity != "" || t.Failed() {
				done++
			}
		})
		if t.Failed() {
			break
		}
	}

	for _, event := range slices.Sorted(maps.Keys(tally)) {
		t.Logf("%4d times: %s", tally[event], event)
	}
}

func drawKill(random *rand.Rand, r reference) launch {
	l := launch{ranks: 2 + random.IntN(2)}
	l.Fault = fault{Kind: killAll, Rank: random.IntN(l.ranks), Delay: time.Duration(random.Int64N(int64(2 * time.Millisecond)))}
	if random.IntN(2) == 0 {
		l.Fault.Kind = killOne
	}

	// Writes and the end of a program take few operations, so they get a share of their own. After the last step,
	// no rank could join.
	switch random.IntN(6) {
	case 0:
		l.Fault.Write = 1 + random.IntN(6)
	case 1:
		l.Fault.Operation = r.operations - random.IntN(30)
	default:
		l.Fault.Operation = 1 + random.IntN(r.operations)
		l.waits = l.Fault.Kind == killOne && random.IntN(2) == 0
	}
	return l
}
