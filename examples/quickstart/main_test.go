package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestMain runs the program instead of the tests in the processes that TestREADMEOutput starts.
func TestMain(m *testing.M) {
	if os.Getenv("QUICKSTART_RUN_MAIN") != "" {
		main()
		return
	}
	m.Run()
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(data)
}

func TestREADMESource(t *testing.T) {
	_, source, _ := strings.Cut(readFile(t, "main.go"), "\npackage main\n")
	assert.Contains(t, readFile(t, "../../README.md"), "```go\npackage main\n"+source+"```")
}

func TestREADMEOutput(t *testing.T) {
	dir := t.TempDir()
	lines := make([]string, 4)

	var ranks sync.WaitGroup
	for rank := range lines {
		ranks.Go(func() {
			var stderr strings.Builder
			cmd := exec.CommandContext(t.Context(), os.Args[0])
			cmd.Stderr = &stderr
			cmd.Env = append(os.Environ(), "QUICKSTART_RUN_MAIN=1", "RINGO_JOB=quickstart", "RINGO_STORE=file://"+dir,
				fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", len(lines)))

			out, err := cmd.Output()
			assert.NoError(t, err, "rank %d: %s", rank, &stderr)
			lines[rank] = fmt.Sprintf("[rank %d] %s", rank, out) // ringo run adds this prefix
		})
	}
	ranks.Wait()

	assert.Contains(t, readFile(t, "../../README.md"), "bin/quickstart | sort\n"+strings.Join(lines, "")+"```")
}
