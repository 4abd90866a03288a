package shm

import (
	"bytes"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestRevoke: what a member writes to memory that its owner has detached does not arrive, while the owner
// loses nothing of what it writes at the same time; memory beside it stays shared.
func TestRevoke(t *testing.T) {
	leak.Check(t)
	for _, cfg := range []Config{{}, {Dir: t.TempDir()}} {
		trs := mapRanks(t, cfg, 2, 4096)
		const n = revokeStep + 10*4096
		r, err := trs[0].Alloc(n)
		require.NoError(t, err)
		a, _ := trs[0].Address(r, 0)
		theirs, err := trs[1].View(0, a, n)
		require.NoError(t, err)
		own, other := r.Memory().Bytes(), theirs.Bytes()
		for i := range own {
			own[i] = byte(i % 251)
		}
		var wg sync.WaitGroup
		stop := make(chan struct{})
		lost := false
		wg.Go(func() { // a byte on each page, over and over
			for round := byte(1); ; round++ {
				for at := 100; at < n; at += pageSize {
					own[at] = round
				}
				for at := 100; at < n; at += pageSize {
					lost = lost || own[at] != round
				}
				select {
				case <-stop:
					return
				default:
				}
			}
		})
		require.NoError(t, trs[0].Revoke(r, 2*pageSize+5, n-4*pageSize))
		close(stop)
		wg.Wait()
		assert.False(t, lost, "the owner lost what it wrote meanwhile")
		for i := range other {
			other[i] = 255
		}
		from, to := 2*pageSize, n-pageSize // whole pages
		for i := range own {
			if i%pageSize == 100 {
				continue
			}
			if want := byte(i % 251); i >= from && i < to && own[i] != want {
				t.Fatalf("byte %d is %d instead of %d", i, own[i], want)
			} else if (i < from || i >= to) && own[i] != 255 {
				t.Fatalf("byte %d is no more shared", i)
			}
		}
		assert.ErrorIs(t, trs[0].Revoke(r, 1, n), transport.ErrInvalid, "beyond the end")
		private, err := trs[0].Register(mem.Bytes(make([]byte, 10)))
		require.NoError(t, err)
		assert.ErrorIs(t, trs[0].Revoke(private, 0, 1), transport.ErrInvalid, "memory that is not Alloc's")
		require.NoError(t, r.Close())
	}
}

// TestTouch: a page that was touched is private.
func TestTouch(t *testing.T) {
	fd := memoryFile(t, 3*pageSize, 0)
	defer unix.Close(fd)
	shared, err := unix.Mmap(fd, 0, 3*pageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	require.NoError(t, err)
	defer unix.Munmap(shared)
	private, err := unix.Mmap(fd, 0, 3*pageSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	require.NoError(t, err)
	defer unix.Munmap(private)
	copy(shared, bytes.Repeat([]byte{7}, len(shared)))
	touch(private)
	clear(shared)
	assert.Equal(t, bytes.Repeat([]byte{7}, len(private)), private)
}
