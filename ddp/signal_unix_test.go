//go:build unix

package ddp

import (
	"context"
	"math"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Both ranks share this process, so only rank 0 handles signals. Each signal has the expected errors of
// ranks 0 and 1.
func TestSignals(t *testing.T) {
	for sig, want := range map[syscall.Signal][2]error{
		syscall.SIGUSR1: {ErrStopped, ErrStopped},
		syscall.SIGTERM: {ErrLeft, nil},
	} {
		c := newCluster(t, Config{})
		c.start(0, 2, func(ctx context.Context, j *Job) {
			require.NoError(t, syscall.Kill(os.Getpid(), sig))
			assert.ErrorIs(t, newModel(t, j).train(ctx, math.MaxInt), want[0])
		})
		peer := cluster{c.Cluster, t, Config{NoSignals: true}}
		peer.start(1, 2, func(ctx context.Context, j *Job) {
			m := newModel(t, j)
			var err error
			for err == nil && j.Size() == 2 {
				err = m.step(ctx, 1)
			}
			assert.ErrorIs(t, err, want[1])
		})
		c.Wait()
	}
}
