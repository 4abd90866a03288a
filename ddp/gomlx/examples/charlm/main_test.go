package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestMain(m *testing.M) {
	if os.Getenv("RINGO_JOB") == "charlm" {
		main()
		return
	}
	m.Run()
}

// launch runs the commands as the ranks of a job in dir and returns the output of rank 0.
func launch(t testing.TB, dir string, commands ...[]string) string {
	store, outputs := t.TempDir(), make([][]byte, len(commands))
	var ranks sync.WaitGroup
	for rank, command := range commands {
		ranks.Go(func() {
			cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
			cmd.Dir, cmd.Env = dir, append(os.Environ(), "RINGO_JOB=charlm", "RINGO_STORE=file://"+store, "GOMAXPROCS=1",
				fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", len(commands)))
			var err error
			outputs[rank], err = cmd.CombinedOutput()
			assert.NoError(t, err, "rank %d: %s", rank, outputs[rank])
		})
	}
	ranks.Wait()
	return string(outputs[0])
}

func numberAfter(t testing.TB, output, label string) (x float64) {
	_, rest, _ := strings.Cut(output, label)
	_, err := fmt.Sscanf(rest, "%f", &x)
	require.NoError(t, err, "no %q in %s", label, output)
	return x
}

func TestBeatsTrigramModel(t *testing.T) {
	testenv.Long(t)
	dir := t.TempDir()
	command := []string{os.Args[0], "-steps", "300"} // fewer than the default
	output := launch(t, dir, command, command)
	t.Log(output)
	assert.InDelta(t, 1.78, numberAfter(t, output, "trigram model:"), 0.005)
	assert.Less(t, numberAfter(t, output, "held-out loss:"), 1.78)
	assert.FileExists(t, filepath.Join(dir, "loss.svg"))
}

// BenchmarkScaling compares two processes with one, each bound to its own CPU, at the same total batch size.
func BenchmarkScaling(b *testing.B) {
	onCPU := func(cpu string) []string { return []string{"taskset", "-c", cpu, os.Args[0], "-steps", "40"} }
	var speedups []float64
	for b.Loop() {
		one := numberAfter(b, launch(b, b.TempDir(), onCPU("0")), "throughput:")
		two := numberAfter(b, launch(b, b.TempDir(), onCPU("0"), onCPU("1")), "throughput:")
		b.Logf("%.0f and %.0f samples/s: %.2f times", one, two, two/one)
		speedups = append(speedups, two/one)
	}
	slices.Sort(speedups)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(speedups[len(speedups)/2], "median-speedup")
}
