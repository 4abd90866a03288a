package pipeline

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestScratchSuffices checks that the default pool is large enough for ranks that forward many
// blocks, and that small blocks use little of it.
func TestScratchSuffices(t *testing.T) {
	for _, c := range []struct {
		collective          schedule.Collective
		name                string
		ranks, rank, bytes  int
		subChunk, maxMapped int
	}{
		{schedule.Gather, "binomial", 64, 32, 2 << 20, 256 << 10, 48 << 20},
		{schedule.Gather, "binomial", 128, 64, 2 << 20, 256 << 10, 48 << 20},
		{schedule.Gather, "binomial", 256, 128, 4, 256 << 10, 4 << 20},
		{schedule.Scatter, "binomial", 512, 256, 4, 256 << 10, 4 << 20},
		{schedule.AllReduce, "pairwise", 10, 1, 400 << 20, 2200 << 10, 48 << 20},
	} {
		sched, err := schedule.Lookup(c.collective, c.name, schedule.Shape{Ranks: c.ranks})
		require.NoError(t, err)
		p, err := program.Compile(sched, c.rank)
		require.NoError(t, err)
		tr, err := inproc.NewNetwork(inproc.Config{}).Open(t.Context(), transport.Identity{Job: 1, Rank: 0, WorldSize: 1})
		require.NoError(t, err)
		pool := mem.NewPool(mem.PoolConfig{Limit: 48 << 20, Pin: mem.PinNever})
		cfg, err := Config{SubChunk: c.subChunk}.Validate(pool.Stats().Limit)
		require.NoError(t, err)
		f, layout := p.Flow, sched.Layout(4, c.bytes/4)
		l := &loop{
			cfg: &cfg,
			flowState: flowState{
				job: &job.Job{}, program: p, flow: f, held: f.PeakSlots,
				partition: newPartition(&layout, cfg.SubChunk), recvs: make([]*channel, len(f.In)),
			},
		}
		exec := newHostExecutor(tr, pool, nil)
		assert.NoError(t, exec.allocSlots(l), "%v %s of %d ranks", c.collective, c.name, c.ranks)
		assert.LessOrEqual(t, pool.Stats().Mapped, c.maxMapped, "%v %s of %d ranks", c.collective, c.name, c.ranks)
		require.NoError(t, exec.close())
		require.NoError(t, pool.Close())
		require.NoError(t, tr.Close())
	}
}

// TestBouncesCannotExhaustPool fills the pool with the bounce buffers of many peers. The largest eager
// buffers and all slots must still be available.
func TestBouncesCannotExhaustPool(t *testing.T) {
	tr, err := inproc.NewNetwork(inproc.Config{}).Open(t.Context(), transport.Identity{Job: 1, WorldSize: 1})
	require.NoError(t, err)
	pool := mem.NewPool(mem.PoolConfig{Limit: 48 << 20, Pin: mem.PinNever})
	exec := newHostExecutor(tr, pool, nil)
	for range 256 {
		exec.reserveBounces(DefaultSubChunk, &channel{})
	}
	var b bruck
	assert.NoError(t, b.grow(staging.PoolAllocator(tr, pool), program.MaxBruckBytes))
	assert.ErrorIs(t, exec.slots.Reset(DefaultSubChunk, 1), mem.ErrPoolExhausted)
	assert.NoError(t, exec.resetSlots(DefaultSubChunk, exec.capacity/DefaultSubChunk))
	assert.NoError(t, errors.Join(b.close(), exec.close(), pool.Close(), tr.Close()))
}
