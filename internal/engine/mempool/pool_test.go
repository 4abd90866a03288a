package mempool_test

import (
	"errors"
	"os"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

// get returns a buffer of n bytes or fails the test.
func get(t testing.TB, p *mempool.Pool, n int) *mempool.Buffer {
	t.Helper()
	s, err := p.Get(n)
	require.NoError(t, err)
	return s
}

func TestBufferSize(t *testing.T) {
	p := mempool.NewPool(mempool.PoolConfig{})
	page := os.Getpagesize()

	for n, rounded := range map[int]int{
		0:                 page,
		1:                 page,
		page:              page,
		page + 1:          2 * page,
		5 * page:          8 * page,
		mempool.MaxBuffer: mempool.MaxBuffer,
	} {
		s := get(t, p, n)
		if s.Memory().Len() != n || cap(s.Bytes()) != n {
			t.Errorf("buffer of %d: %d bytes, capacity %d", n, s.Memory().Len(), cap(s.Bytes()))
		}
		if st := p.Stats(); st.InUse != rounded || st.Buffers != 1 {
			t.Errorf("buffer of %d takes %d bytes, want %d", n, st.InUse, rounded)
		}
		assert.Equal(t, rounded, mempool.BufferSize(n), "buffer of %d", n)

		if n > 0 {
			assert.True(t, aligned(s.Memory()), "buffer of %d is not on a page boundary", n)
		}
		s.Release()
	}

	st := p.Stats()
	assert.Zero(t, st.InUse)
	assert.Zero(t, st.Buffers)
	assert.Equal(t, mempool.MaxBuffer, st.Peak)
	assert.GreaterOrEqual(t, st.Mapped, mempool.MaxBuffer)
	assert.LessOrEqual(t, st.Mapped, 2*mempool.MaxBuffer)
}

func TestGetRejectsInvalidSizes(t *testing.T) {
	p := mempool.NewPool(mempool.PoolConfig{})
	for _, n := range []int{-1, mempool.MaxBuffer + 1} {
		if _, err := p.Get(n); err == nil || errors.Is(err, mempool.ErrPoolExhausted) {
			t.Errorf("Get(%d): %v, want an error about the size", n, err)
		}
	}
}

func TestLimit(t *testing.T) {
	const limit = 5 << 20 // one full-size slab and a smaller one
	p := mempool.NewPool(mempool.PoolConfig{Limit: limit})
	var buffers []*mempool.Buffer
	for range 5 {
		buffers = append(buffers, get(t, p, 1<<20))
	}

	_, err := p.Get(1)
	require.ErrorIs(t, err, mempool.ErrPoolExhausted, "Get beyond the limit")
	for _, want := range []string{"1 bytes", "5 MiB of 5 MiB", "5 buffers"} {
		assert.ErrorContains(t, err, want)
	}
	if st := p.Stats(); st.Mapped != limit || st.Peak != limit {
		t.Errorf("stats %+v, want all of the limit mapped", st)
	}

	for _, s := range buffers {
		s.Release()
	}
	get(t, p, mempool.MaxBuffer).Release() // succeeds only if the buddies were merged
	assert.NoError(t, p.Close())
}

func TestGetAvoidsFragmentation(t *testing.T) {
	p := mempool.NewPool(mempool.PoolConfig{Limit: mempool.MaxBuffer})
	var quarters [4]*mempool.Buffer
	for i := range quarters {
		quarters[i] = get(t, p, mempool.MaxBuffer/4)
	}

	for _, i := range []int{0, 1, 3} {
		quarters[i].Release()
	}

	get(t, p, mempool.MaxBuffer/4) // must come from the half that is already split
	get(t, p, mempool.MaxBuffer/2)
}

func TestZeroConfigTriesToPin(t *testing.T) {
	p := mempool.NewPool(mempool.PoolConfig{})
	s := get(t, p, 1)
	st := p.Stats()
	assert.Equal(t, mempool.DefaultPoolLimit, st.Limit)

	// Whether pinning works depends on the host, but the statistics must agree with the buffer.
	if s.Memory().Kind() == mem.Pinned {
		assert.Equal(t, st.Mapped, st.Pinned)
		assert.NoError(t, st.PinError)
	} else {
		assert.NotEqual(t, st.Mapped, st.Pinned)
		assert.Error(t, st.PinError)
	}
}

func TestMisusePanics(t *testing.T) {
	p := mempool.NewPool(mempool.PoolConfig{})
	s := get(t, p, 10)
	s.Release()

	for name, misuse := range map[string]func(){
		"Release": s.Release,
		"Memory":  func() { s.Memory() },
		"Bytes":   func() { s.Bytes() },
	} {
		assert.Panics(t, misuse, "%s after Release did not panic", name)
	}

	if st := p.Stats(); st.Buffers != 0 || st.InUse != 0 {
		t.Errorf("misuse changed the statistics: %+v", st)
	}
}

func TestPoolCloseReportsLeaks(t *testing.T) {
	p := mempool.NewPool(mempool.PoolConfig{})
	a, b := get(t, p, 1), get(t, p, 1<<20)
	assert.ErrorContains(t, p.Close(), "2 buffers", "Close with two buffers in use")
	a.Bytes()[0] = 1 // still mapped

	a.Release()
	b.Release()
	assert.NoError(t, p.Close())

	assert.Error(t, p.Close(), "the second Close returned nil")
	_, err := p.Get(1)
	assert.Error(t, err, "Get succeeded after Close")
}

func TestGetAndReleaseDoNotAllocate(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}

	p := mempool.NewPool(mempool.PoolConfig{})
	n := testing.AllocsPerRun(100, func() {
		a, b := get(t, p, 1), get(t, p, 256<<10)
		a.Release()
		b.Release()
	})
	assert.Zero(t, n)
}

func TestPoolConcurrentUse(t *testing.T) {
	p := mempool.NewPool(mempool.PoolConfig{Limit: mempool.MaxBuffer})

	var wg sync.WaitGroup
	for id := range 8 {
		wg.Go(func() {
			for i := range 200 {
				s, err := p.Get(i * 64)
				if err != nil {
					t.Error(err)
					return
				}
				if bad := fillAndCheck(s.Bytes(), byte(id)); bad >= 0 {
					t.Errorf("goroutine %d does not own byte %d of its buffer", id, bad)
				}
				s.Release()
			}
		})
	}

	wg.Wait()
	assert.NoError(t, p.Close())
}

// fillAndCheck fills b with v and returns the index of the first byte that reads back differently,
// or -1.
func fillAndCheck(b []byte, v byte) int {
	for i := range b {
		b[i] = v
	}
	for i := range b {
		if b[i] != v {
			return i
		}
	}
	return -1
}

func BenchmarkGetRelease(b *testing.B) {
	p := mempool.NewPool(mempool.PoolConfig{})
	b.ReportAllocs()
	for b.Loop() {
		get(b, p, 64<<10).Release()
	}
}

// aligned reports whether m begins on a page boundary.
func aligned(m mem.Memory) bool { return m.Address()%uintptr(os.Getpagesize()) == 0 }
