package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

// TestMain runs the program instead of the tests in the processes that TestOutput starts.
func TestMain(m *testing.M) {
	if os.Getenv("QUICKSTART_RUN_MAIN") != "" {
		main()
		return
	}
	m.Run()
}

func TestOutput(t *testing.T) {
	const size = 4
	dir := t.TempDir()

	var ranks sync.WaitGroup
	for rank := range size {
		ranks.Go(func() {
			var stderr strings.Builder
			cmd := exec.CommandContext(t.Context(), os.Args[0])
			cmd.Stderr = &stderr
			cmd.Env = append(os.Environ(), "QUICKSTART_RUN_MAIN=1", "RINGO_JOB=quickstart", "RINGO_STORE=file://"+dir,
				fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", size))

			out, err := cmd.Output()
			assert.NoError(t, err, "rank %d: %s", rank, &stderr)
			assert.Equal(t, fmt.Sprintf("rank %d of 4: sum = [4 6]\n", rank), string(out))
		})
	}
	ranks.Wait()
}
