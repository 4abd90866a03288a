package lane

import (
	"bytes"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// openShare returns a Share for a message of n bytes, within this process.
func openShare(t *testing.T, n int) (s *Share, b *Borrower, dst, src []byte) {
	probe := make([]byte, 1)
	s = &Share{target: iovec{base: uint64(addressOf(probe)), len: 1}}
	s.guard = s.target
	if !s.write([]byte{1}, os.Getpid()) {
		testenv.Missing(t, "cma", os.ErrPermission)
	}
	require.Equal(t, []byte{1}, probe)

	s, b = new(Share), new(Borrower)
	dst, src = make([]byte, n), pattern(n, n)
	require.False(t, s.Help(src, nil, os.Getpid()), "before the Share is open")
	b.Open(s, dst, os.Getpid())
	return s, b, dst, src
}

// borrow copies parts until b is done, and returns their number of bytes.
func borrow(b *Borrower, dst, src []byte) (copied int) {
	for !b.Done() {
		if start, end, ok := b.Claim(); ok {
			copied += copy(dst[start:end], src[start:end])
		}
	}
	return copied
}

func TestShareMeetsInTheMiddle(t *testing.T) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for range 20 {
		s, b, dst, src := openShare(t, MinShared+rng.IntN(4<<20))
		require.True(t, s.Help(src, nil, os.Getpid()))

		var lender sync.WaitGroup
		lender.Go(func() {
			for s.Help(src, nil, os.Getpid()) {
				continue
			}
		})
		copied := borrow(b, dst, src)
		assert.True(t, bytes.Equal(src, dst))
		assert.Less(t, copied, len(src))
		lender.Wait()
	}
}

func TestLenderGivesBackWhatItCannotWrite(t *testing.T) {
	const noProcess = 1 << 30
	s, b, dst, src := openShare(t, MinShared)
	assert.True(t, s.Help(src, nil, noProcess))
	assert.False(t, s.Help(src, nil, os.Getpid()), "after a failure")

	assert.Equal(t, len(src), borrow(b, dst, src))
	assert.True(t, bytes.Equal(src, dst))
}

func TestRevokedShareIsNotWritten(t *testing.T) {
	s, b, dst, src := openShare(t, MinShared)
	require.True(t, b.Revoke(time.Hour))
	assert.False(t, s.Help(src, dst, os.Getpid()))

	// This is what happens to a lender that was stopped between its claim and its system call.
	s.claims &^= uint64(revoked)
	assert.True(t, s.Help(src, nil, os.Getpid()))
	assert.True(t, bytes.Equal(make([]byte, len(dst)), dst))
}

// A process that has inherited the borrower's PID may have memory at the address of the buffer, but not at that of the Share.
func TestShareIsNotWrittenToAnotherProcess(t *testing.T) {
	s, _, dst, src := openShare(t, MinShared)
	s.guard.base = 1
	assert.True(t, s.Help(src, nil, os.Getpid()))
	assert.True(t, bytes.Equal(make([]byte, len(dst)), dst))
}

func TestRevokeDoesNotWaitForThreadThatHasExited(t *testing.T) {
	s, b, _, _ := openShare(t, MinShared)
	s.thread = 1 << 30
	assert.True(t, b.Revoke(time.Hour))
}
