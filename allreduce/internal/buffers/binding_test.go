package buffers

import (
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

// newJob returns rank 0's job for an AllReduce of n bytes between two ranks.
func newJob(t *testing.T, n int) *job.Job {
	s, err := schedule.Lookup(schedule.AllReduce, "ring", schedule.Shape{Ranks: 2})
	require.NoError(t, err)
	p, err := program.Compile(s, 0)
	require.NoError(t, err)

	j := &job.Job{Program: p, Layout: s.Layout(1, n)}
	j.Prepare()
	return j
}

// bind binds buf to an in-place collective until the test ends.
func (f *fixture) bind(buf mem.Memory) *Binding {
	f.t.Helper()
	b := new(Binding)
	require.NoError(f.t, f.Bind(b, newJob(f.t, buf.Len()), buf, buf))
	f.t.Cleanup(b.Release)
	return b
}

// exposes reports whether a run of b lets the local ranks access its buffers.
func (f *fixture) exposes(b *Binding) bool {
	require.NoError(f.t, f.Begin(b))
	defer f.End(b)
	return b.job.Source.Shared != nil || b.job.Result.Shared != nil
}

func TestSlabIsExposedToOneManager(t *testing.T) {
	h := new(Heap)
	first := newFixture(t, h, shmOnly)
	second := newFixture(t, h, shmTCP)

	// Both buffers are in the same slab, but they are bound in different groups.
	a := first.bind(first.alloc(lane.MinMappedChunk))
	neighbor := second.bind(first.alloc(lane.MinMappedChunk))
	assert.True(t, second.exposes(neighbor))

	require.NoError(t, first.Begin(a))
	assert.NotNil(t, a.job.Result.Shared)
	assert.False(t, second.exposes(neighbor))
	assert.False(t, second.exposes(neighbor), "End must not release another Manager's exposure")
	assert.True(t, second.exposes(second.bind(second.alloc(lane.MinMappedChunk))), "other slabs are unaffected")
	first.End(a)

	assert.True(t, second.exposes(neighbor))
	assert.False(t, first.exposes(first.bind(first.alloc(lane.MinMappedChunk-1))), "small messages are copied")
}

// Four Managers run concurrently on sources in one slab, while they allocate and free their results. At
// most one of them may expose that slab at a time.
func TestConcurrentManagers(t *testing.T) {
	h := new(Heap)
	owner := newFixture(t, h, shmOnly)
	var exposing atomic.Int32

	run := func(f *fixture, j *job.Job, src mem.Memory) {
		var b Binding
		for range 50 {
			dst, err := f.Alloc(lane.MinMappedChunk)
			if !assert.NoError(t, err) {
				return
			}
			err = f.Bind(&b, j, dst, src)
			if !assert.NoError(t, err) {
				return
			}

			assert.NoError(t, f.Begin(&b))
			if j.Source.Shared != nil {
				count := exposing.Add(1)
				assert.EqualValues(t, 1, count, "Managers that expose the slab")
				runtime.Gosched()
				exposing.Add(-1)
			}
			f.End(&b)
			assert.NoError(t, h.Free(dst))
		}
		assert.NoError(t, h.Free(src))
	}

	var wg sync.WaitGroup
	for range 4 {
		f := newFixture(t, h, shmRDMA)
		src := owner.alloc(lane.MinMappedChunk)
		j := newJob(t, lane.MinMappedChunk)
		wg.Go(func() { run(f, j, src) })
	}
	wg.Wait()
	assert.Empty(t, h.list())
}

// TestBindAgain moves one Binding of a small call between buffers. Most of these moves take no lock.
func TestBindAgain(t *testing.T) {
	const n = 64
	f := newFixture(t, new(Heap), shmOnly)
	first, second := f.alloc(n), f.alloc(n)
	inOtherSlab := f.alloc(minSlab).Slice(0, n)
	ordinary := mem.Bytes(make([]byte, n))

	j := newJob(t, n)
	j.Method.Protocol = job.Steps
	var b Binding
	defer b.Release()

	buffers := []mem.Memory{first, second, ordinary, inOtherSlab}
	rng := testenv.Rand(t)
	for range 100 {
		dst, src := buffers[rng.IntN(len(buffers))], buffers[rng.IntN(len(buffers))]
		require.NoError(t, f.Bind(&b, j, dst, src))
		assert.True(t, sameRange(dst, j.Result.Memory(0, n)) && sameRange(dst, mem.Bytes(j.Result.Host)))
		assert.True(t, sameRange(src, j.Source.Memory(0, n)) && sameRange(src, mem.Bytes(j.Source.Host)))

		require.NoError(t, f.Begin(&b))
		for _, used := range []mem.Memory{dst, src} {
			assert.Equal(t, !sameRange(used, ordinary), f.running.uses(f.entryOf(used)))
		}
		f.End(&b)
	}

	// The second attempt follows a successful Bind in the same slab.
	require.NoError(t, f.Free(second))
	for range 2 {
		assert.ErrorContains(t, f.Bind(&b, j, first, second), "buffer has been freed")
		require.NoError(t, f.Bind(&b, j, first, first))
	}
}

// entryOf returns the entry of the view that contains buf, or else one that no binding uses.
func (f *fixture) entryOf(buf mem.Memory) *entry {
	for _, v := range f.views {
		if _, ok := mem.Contains(v.memory, buf); ok {
			return &v.entry
		}
	}
	return new(entry)
}

func TestRevocation(t *testing.T) {
	for _, m := range []mode{shmOnly, shmTCP, shmRDMA} {
		t.Run(string(m), func(t *testing.T) {
			f := newFixture(t, new(Heap), m)
			buf := f.alloc(lane.MinMappedChunk)
			large := f.bind(buf)
			small := f.bind(buf.Slice(0, 4)) // never exposed, so only a NIC could be affected
			require.NoError(t, f.CheckBinding(large))

			f.shm.allocations[0].revoked.Store(true)
			assert.False(t, f.Valid(large))
			assert.False(t, f.exposes(large))
			if m == shmRDMA { // the NIC still uses the old pages
				assert.False(t, f.Valid(small))
				assert.ErrorIs(t, f.CheckBinding(large), errRevoked)
			} else {
				assert.NoError(t, f.CheckBinding(large))
			}

			// A new binding registers the new pages. They work, but can no longer be shared.
			rebound := f.bind(buf)
			assert.NotSame(t, large.job.Source.Region, rebound.job.Source.Region)
			assert.True(t, f.Valid(rebound))
			assert.False(t, f.exposes(rebound))
			assert.NoError(t, f.CheckBinding(rebound))

			f.bind(buf)
			assert.Equal(t, 1, strings.Count(f.log.String(), "cannot share a buffer"), "the warning must not repeat")
		})
	}
}

// TestBindingInvalidation checks which events make a cached binding invalid. The cases build on each
// other.
func TestBindingInvalidation(t *testing.T) {
	h := new(Heap)
	f := newFixture(t, h, shmRDMA)
	buf := f.alloc(64)
	other := mem.Bytes(make([]byte, 64))
	assert.False(t, f.Valid(new(Binding)))

	var r *Registration // of other
	var b *Binding      // of buf, fresh for each case
	for _, c := range []struct {
		name   string
		action func()
		valid  bool
	}{
		{"Alloc", func() { f.alloc(minSlab) }, true},
		{"idle sweep", func() { require.NoError(t, f.sweep()) }, true},
		{"first Register", func() { r = f.register(other) }, false},
		{"second Register", func() { f.register(other) }, true},
		{"first Deregister", func() { require.NoError(t, f.Deregister(r)) }, true},
		{"last Deregister", func() { require.NoError(t, f.Deregister(r)) }, false},
		{"Free", func() { require.NoError(t, h.Free(f.alloc(64))) }, false},
		{"Release", func() { b.Release() }, false},
		{"Close", func() { require.NoError(t, f.Close()) }, false},
	} {
		b = f.bind(buf)
		require.True(t, f.Valid(b))

		c.action()
		assert.Equal(t, c.valid, f.Valid(b), "after %s", c.name)
		require.NoError(t, f.sweep())
		assert.Equal(t, c.valid, f.Valid(b), "after %s and a sweep", c.name)
	}
}

// A transport that pins nothing registers Go memory for one binding only.
func TestTemporaryRegistration(t *testing.T) {
	h := new(Heap)
	f := newFixture(t, h, shmTCP)
	buf := mem.Bytes(make([]byte, 64))
	b := f.bind(buf)
	j := b.job
	assert.True(t, b.Temporary())
	assert.Equal(t, 1, f.net.regions, "an in-place buffer is registered once")

	b.Release()
	assert.Zero(t, f.net.regions)
	assert.Zero(t, j.Source)

	// Bind registers src before it finds that dst has been freed.
	freed := f.alloc(64)
	f.alloc(64) // keeps the slab in the heap
	require.NoError(t, h.Free(freed))
	assert.ErrorIs(t, f.Bind(b, j, freed, buf), errs.ErrInvalid)
	assert.False(t, f.Valid(b))
	assert.Equal(t, 1, f.net.regions, "only the slab stays registered after a failed Bind")
}
