package ranks

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// recordingOutput is an Output that is always ready.
type recordingOutput struct {
	bytes.Buffer
	used atomic.Bool
}

func (o *recordingOutput) Ready() <-chan struct{} {
	o.used.Store(true)
	ready := make(chan struct{})
	close(ready)
	return ready
}

func (o *recordingOutput) Flush() {}

// TestOutputBeginsWithWait checks that no output is passed on before the caller of Start has recorded the process.
func TestOutputBeginsWithWait(t *testing.T) {
	parentEnd, childEnd, err := os.Pipe()
	require.NoError(t, err)
	defer parentEnd.Close()

	var output recordingOutput
	cmd := exec.CommandContext(t.Context(), "echo", "ready")
	cmd.Stdout = &output
	cmd.ExtraFiles = []*os.File{childEnd}
	host := Local{Ranks: 1}
	p, err := host.Start(0, cmd, NoReporting)
	require.NoError(t, err)

	_, err = io.ReadAll(parentEnd) // returns when the process exits
	require.NoError(t, err)
	assert.False(t, output.used.Load())

	assert.Zero(t, p.Wait().Status)
	assert.Equal(t, "ready\n", output.String())
}
