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

// runMain is the environment entry that makes the test binary run the example.
const runMain = "CHARLM_TEST_MAIN=1"

func TestMain(m *testing.M) {
	if slices.Contains(os.Environ(), runMain) {
		main()
		return
	}
	m.Run()
}

// rankCommand returns one rank of a job in dir, whose store is another directory.
func rankCommand(t testing.TB, dir, store string, rank, size int, command []string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), runMain, "RINGO_JOB=charlm", "RINGO_STORE=file://"+store, "GOMAXPROCS=1",
		"GOMLX_BACKEND=go:ops_sequential", fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", size))
	return cmd
}

// launch runs the commands as the ranks of a job in dir and returns the output of rank 0.
func launch(t testing.TB, dir string, commands ...[]string) string {
	store, outputs := t.TempDir(), make([][]byte, len(commands))
	var ranks sync.WaitGroup
	for rank, command := range commands {
		ranks.Go(func() {
			var err error
			outputs[rank], err = rankCommand(t, dir, store, rank, len(commands), command).CombinedOutput()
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
