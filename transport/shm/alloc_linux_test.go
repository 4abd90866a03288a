package shm

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestRevoke checks that a peer's writes to a revoked range are invisible, that the owner's
// concurrent writes are preserved, and that adjacent pages stay shared.
func TestRevoke(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	for _, cfg := range bothBackings(t) {
		testRevoke(t, cfg)
	}
}

func testRevoke(t *testing.T, cfg Config) {
	const (
		n          = revokeStep + 10*4096 // takes more than one step
		busyOffset = 100                  // the byte of each page that the owner keeps writing
		peerValue  = 255                  // never occurs in the pattern
	)
	pattern := func(i int) byte { return byte(i % 251) }

	trs := mapRanks(t, cfg, 2, 4096)
	r, err := allocRegion(trs[0], n)
	require.NoError(t, err)
	addr, _ := trs[0].Address(r, 0)
	view, err := trs[1].View(0, addr, n)
	require.NoError(t, err)
	own := r.Memory().Bytes()
	for i := range own {
		own[i] = pattern(i)
	}

	// The range starts and ends 5 bytes into a page, and Revoke extends it to whole pages.
	stopWriting := keepWriting(own, busyOffset)
	require.NoError(t, trs[0].Revoke(r, 2*pageSize+5, n-4*pageSize))
	from, to := 2*pageSize, n-pageSize
	lost := stopWriting()
	assert.False(t, lost, "a write concurrent with Revoke was lost")

	// The peer overwrites everything, and the owner sees that only outside the revoked pages.
	peer := view.Bytes()
	for i := range peer {
		peer[i] = peerValue
	}
	for i, got := range own {
		if i%pageSize == busyOffset {
			continue
		}
		revoked := from <= i && i < to
		if revoked && got != pattern(i) {
			t.Fatalf("byte %d is %d, want %d", i, got, pattern(i))
		}
		if !revoked && got != peerValue {
			t.Fatalf("byte %d is no longer shared", i)
		}
	}

	assert.ErrorIs(t, trs[0].Revoke(r, 1, n), transport.ErrInvalid, "out of range")
	private, err := trs[0].Register(mem.Bytes(make([]byte, 10)))
	require.NoError(t, err)
	assert.ErrorIs(t, trs[0].Revoke(private, 0, 1), transport.ErrInvalid, "non-shared region")
	require.NoError(t, r.Close())
}

// keepWriting writes and verifies the byte at offset in every page of b, over and over, until stop is
// called. stop reports whether any write was lost.
func keepWriting(b []byte, offset int) (stop func() (lost bool)) {
	var stopped atomic.Bool
	result := make(chan bool, 1)
	go func() {
		lost := false
		for round := byte(1); ; round++ {
			for at := offset; at < len(b); at += pageSize {
				b[at] = round
			}
			for at := offset; at < len(b); at += pageSize {
				lost = lost || b[at] != round
			}
			if stopped.Load() {
				result <- lost
				return
			}
		}
	}()

	return func() bool {
		stopped.Store(true)
		return <-result
	}
}

// TestTouch checks that touch triggers copy-on-write for every page.
func TestTouch(t *testing.T) {
	size := 3 * pageSize
	fd := memoryFile(t, size, 0)
	defer unix.Close(fd)
	shared, err := unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	require.NoError(t, err)
	defer unix.Munmap(shared)
	private, err := unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	require.NoError(t, err)
	defer unix.Munmap(private)

	// A page that touch has not copied would follow the file and be cleared too.
	want := bytes.Repeat([]byte{7}, size)
	copy(shared, want)
	touch(private)
	clear(shared)
	assert.Equal(t, want, private)
}

// allocRegion returns a shared region whose Close also frees the memory.
func allocRegion(tr *shmTransport, n int) (transport.MemoryRegion, error) {
	a, err := tr.Alloc(n)
	if err != nil {
		return nil, err
	}
	r, shareErr := tr.Share(a)
	closeErr := a.Close() // the region keeps the memory allocated
	return r, errors.Join(shareErr, closeErr)
}

// shareAndView shares a through rank 0 and returns the region and rank 1's view of it.
func shareAndView(t *testing.T, trs []*shmTransport, a extension.Allocation) (transport.MemoryRegion, []byte) {
	t.Helper()
	r, err := trs[0].Share(a)
	require.NoError(t, err)
	addr, ok := trs[0].Address(r, 0)
	require.True(t, ok)
	v, err := trs[1].View(0, addr, a.Memory().Len())
	require.NoError(t, err)
	return r, v.Bytes()
}

// usage counts a process's references to the transport's memfds.
type usage struct{ descriptors, mappings int }

func currentUsage(t *testing.T) usage {
	t.Helper()
	maps, err := os.ReadFile("/proc/self/maps")
	require.NoError(t, err)
	u := usage{mappings: bytes.Count(maps, []byte("memfd:ringo"))}

	fds, err := filepath.Glob("/proc/self/fd/*")
	require.NoError(t, err)
	for _, fd := range fds {
		target, _ := os.Readlink(fd) // the descriptor may have been closed since
		if strings.Contains(target, "memfd:ringo") {
			u.descriptors++
		}
	}
	return u
}

// TestAllocationOutlivesTransports checks that an allocation keeps its contents from one group to the
// next, and that nothing remains once it is closed.
func TestAllocationOutlivesTransports(t *testing.T) {
	leak.Check(t)
	for _, cfg := range bothBackings(t) {
		first := mapRanks(t, cfg, 2, 4096)
		a, err := first[0].Alloc(5)
		require.NoError(t, err)
		r, view := shareAndView(t, first, a)
		copy(view, "hello")
		closeAll(t, first...)
		require.NoError(t, r.Close())
		assert.ErrorIs(t, r.Close(), transport.ErrClosed)

		// Two later groups share it at the same time.
		second := mapRanks(t, cfg, 2, 4096)
		third := mapRanks(t, cfg, 3, 4096)
		r2, view2 := shareAndView(t, second, a)
		r3, view3 := shareAndView(t, third, a)
		view2[0] = 'j'
		require.NoError(t, r2.Close())
		assert.Equal(t, "jello", string(view3))
		require.NoError(t, r3.Close())
		closeAll(t, second...)
		closeAll(t, third...)

		assert.Equal(t, "jello", string(a.Memory().Bytes()))
		require.NoError(t, a.Close())
		assert.ErrorIs(t, a.Close(), transport.ErrClosed)
		assert.Zero(t, currentUsage(t))
	}
}

// TestFreeInvalidatesViews checks that a peer drops its cached view even if the allocation is freed
// long after its last region was closed.
func TestFreeInvalidatesViews(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	before := currentUsage(t)
	a, err := trs[0].Alloc(100)
	require.NoError(t, err)
	r, _ := shareAndView(t, trs, a)

	// Closing one of two regions leaves the segment accessible to its owner.
	duplicate, _ := shareAndView(t, trs, a)
	require.NoError(t, duplicate.Close())
	addr, _ := trs[0].Address(r, 0)
	_, err = trs[0].View(0, addr, 100)
	require.NoError(t, err, "view of the rank's own region")

	// The peer validates its cache after the last region is closed, but before the memory is freed.
	require.NoError(t, r.Close())
	_, _ = trs[1].View(0, addr, 100)

	require.NoError(t, a.Close())
	_, err = trs[1].View(0, addr, 100)
	assert.ErrorIs(t, err, transport.ErrInvalid)
	assert.Equal(t, before, currentUsage(t))
}

func TestShareErrors(t *testing.T) {
	leak.Check(t)
	tr := mapRanks(t, Config{}, 1, 4096)[0]
	otherDir := mapRanks(t, Config{Dir: t.TempDir()}, 1, 4096)[0]
	a, err := tr.Alloc(1)
	require.NoError(t, err)

	_, err = tr.Share(struct{ extension.Allocation }{a})
	assert.ErrorIs(t, err, transport.ErrNotSupported, "foreign allocation")

	_, err = otherDir.Share(a)
	assert.ErrorIs(t, err, transport.ErrNotSupported, "different Config.Dir")

	closeAll(t, otherDir)
	_, err = otherDir.Share(a)
	assert.ErrorIs(t, err, transport.ErrInvalid, "after Unmap")

	require.NoError(t, a.Close())
	_, err = tr.Share(a)
	assert.ErrorIs(t, err, transport.ErrClosed, "closed allocation")
}

// TestRevokeAcrossTransports checks that a revocation applies to every transport, and that
// revoking overlapping ranges preserves the contents.
func TestRevokeAcrossTransports(t *testing.T) {
	leak.Check(t)
	first := mapRanks(t, Config{}, 2, 4096)
	second := mapRanks(t, Config{}, 2, 4096)
	a, err := first[0].Alloc(4 * pageSize)
	require.NoError(t, err)
	r1, _ := shareAndView(t, first, a)
	r2, view := shareAndView(t, second, a)
	want := bytes.Repeat([]byte{7}, 4*pageSize)
	copy(view, want)

	require.NoError(t, first[0].Revoke(r1, 5, 0))
	assert.False(t, a.Revoked(), "after revoking an empty range")

	require.NoError(t, first[0].Revoke(r1, pageSize, pageSize))
	assert.True(t, a.Revoked())
	_, ok := second[0].Address(r2, 0)
	assert.False(t, ok, "Address of a revoked allocation")
	_, err = second[0].Share(a)
	assert.ErrorIs(t, err, transport.ErrNotSupported)

	// Revoke everything, including the page that is private already.
	require.NoError(t, second[0].Revoke(r2, 0, 4*pageSize))
	clear(view)
	assert.True(t, bytes.Equal(want, a.Memory().Bytes()), "contents changed")
	assert.NoError(t, r1.Close())
	assert.NoError(t, r2.Close())
	assert.NoError(t, a.Close())
}

// TestConcurrentShare uses one allocation and one arena from several transports while others close.
func TestConcurrentShare(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 4, 4096)
	a, err := trs[0].Alloc(1)
	require.NoError(t, err)

	var wg sync.WaitGroup
	for rank, tr := range trs {
		wg.Go(func() {
			defer closeAll(t, tr)
			for range 50 * rank { // so that the ranks close at different times
				common, shareErr := tr.Share(a)
				own, allocErr := allocRegion(tr, 1)
				if assert.NoError(t, errors.Join(shareErr, allocErr)) {
					assert.NoError(t, common.Close())
					assert.NoError(t, own.Close())
				}
			}
		})
	}
	wg.Wait()

	require.NoError(t, a.Close())
	assert.Zero(t, currentUsage(t))
}

// TestRevokedWaitsForRevoke checks that Revoked blocks during a revocation. A caller that registered
// the memory with a NIC meanwhile would pin the old pages.
func TestRevokedWaitsForRevoke(t *testing.T) {
	var a allocation
	var finished atomic.Bool
	a.mu.Lock() // the state in the middle of revoke
	a.revoked.Store(true)
	time.AfterFunc(10*time.Millisecond, func() {
		finished.Store(true)
		a.mu.Unlock()
	})

	assert.True(t, a.Revoked())
	assert.True(t, finished.Load())
}

// TestFileSizeLimit checks that the arena adapts to RLIMIT_FSIZE, and that exceeding it is an error
// and not a signal.
func TestFileSizeLimit(t *testing.T) {
	// The limit and the arena belong to the process, so the test runs itself in a new one.
	const childEnv = "SHM_TEST_LIMITED"
	if os.Getenv(childEnv) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), childEnv+"=1")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}

	const limit = 8<<20 + 512 // not a multiple of the page size
	require.NoError(t, unix.Setrlimit(unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: limit, Max: limit}))
	trs := mapRanks(t, Config{}, 2, 4096)

	a, err := trs[0].Alloc(1 << 20)
	require.NoError(t, err)
	require.NoError(t, a.Close())

	_, err = trs[0].Alloc(limit)
	require.ErrorIs(t, err, unix.EFBIG)
	require.ErrorContains(t, err, "ulimit -f")
}
