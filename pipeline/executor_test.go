package pipeline

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/pipeline/internal/steps"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// poolLimit is the size in bytes of a group's pool.
const poolLimit = 48 << 20

// newTestExecutor returns a host executor with its transport and pool, which are closed after the test.
func newTestExecutor(t *testing.T) (*executor, transport.Transport, *mempool.Pool) {
	network := inproc.NewNetwork(inproc.Config{})
	tr, err := network.Open(t.Context(), transport.Identity{Job: 1, Rank: 0, WorldSize: 1})
	require.NoError(t, err)
	pool := mempool.NewPool(mempool.PoolConfig{Limit: poolLimit})
	exec := newHostExecutor(tr, pool, nil)

	t.Cleanup(func() {
		assert.NoError(t, exec.close())
		assert.NoError(t, pool.Close())
		assert.NoError(t, tr.Close())
	})
	return exec, tr, pool
}

// TestBouncesCannotExhaustPool fills the pool with the bounce buffers of many peers. The most buffers
// that steps use, and all scratch buffers, must still be available.
func TestBouncesCannotExhaustPool(t *testing.T) {
	exec, tr, pool := newTestExecutor(t)
	for peer := range 256 { // these would take 64 MiB
		exec.reserveBounces(DefaultSubChunk, endpoint{peer: peer})
	}

	// The buffers of steps fit in the headroom.
	engine := steps.New(nil, tr, staging.PoolAllocator(tr, pool), &job.Control{Log: new(record.Log)})
	assert.NoError(t, engine.Reserve(steps.MaxBuffers))

	// Scratch buffers fit only after resetScratchBufs has freed the bounce buffers.
	assert.ErrorIs(t, exec.scratchBufs.Reset(DefaultSubChunk, 1), mempool.ErrPoolExhausted)
	assert.NoError(t, exec.resetScratchBufs(DefaultSubChunk, exec.capacity/DefaultSubChunk))
	assert.NoError(t, engine.Close())
}
