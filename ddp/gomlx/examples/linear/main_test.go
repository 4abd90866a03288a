package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

// runMain is the environment entry that makes the test binary run the example.
const runMain = "LINEAR_TEST_MAIN=1"

func TestMain(m *testing.M) {
	if slices.Contains(os.Environ(), runMain) {
		main()
	}
	m.Run()
}

func TestOneRankPrintsTheLine(t *testing.T) {
	for _, size := range []int{1, 2} {
		assert.Equal(t, "y = 3.0x + 1.0\n", launch(t, size), "%d ranks", size)
	}
}

// launch runs the example as a job and returns the standard output of all its ranks.
func launch(t *testing.T, size int) string {
	store := t.TempDir()
	outputs := make([]string, size)

	var ranks sync.WaitGroup
	for rank := range size {
		ranks.Go(func() {
			cmd := exec.CommandContext(t.Context(), os.Args[0])
			cmd.Stderr = t.Output()
			cmd.Env = append(os.Environ(), runMain,
				"GOMLX_BACKEND=go", // the only one that the example links
				"RINGO_JOB=linear",
				"RINGO_STORE=file://"+store,
				fmt.Sprint("RINGO_RANK=", rank),
				fmt.Sprint("RINGO_WORLD_SIZE=", size))

			output, err := cmd.Output()
			assert.NoError(t, err, "rank %d", rank)
			outputs[rank] = string(output)
		})
	}
	ranks.Wait()
	return strings.Join(outputs, "")
}
