package lane

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A sharedLoan is a loan within this process, whose Share is open.
type sharedLoan struct {
	lender   *Lane
	share    *Share
	borrower Party
	dst, src []byte
}

func openShare(t *testing.T, src []byte) *sharedLoan {
	m := newMesh(testGeometry, 2)
	s := &sharedLoan{lender: &m.lanes[0][1], dst: make([]byte, len(src)), src: src}

	p := &m.lanes[1][0].own.permit
	p.renew()
	if !p.write([]byte{1}, os.Getpid(), uint64(addressOf(s.dst)), p.progressAddress()) {
		testenv.Missing(t, "cma", os.ErrPermission)
	}
	require.EqualValues(t, 1, s.dst[0])
	s.dst[0] = 0

	s.borrower = NewParty(new(uint64), slog.New(slog.DiscardHandler), time.Hour)
	s.share = &s.lender.SendLoan(0, &Loan{Share: Share{Offered: true}}).Share
	require.False(t, s.help(), "before the Share is open")
	s.borrower.Open(&m.lanes[1][0], s.share, s.dst, os.Getpid())
	return s
}

func (s *sharedLoan) help() bool { return s.lender.Help(s.share, s.src, nil, os.Getpid()) }

// borrow copies parts until the borrower is done, and returns their number of bytes.
func (s *sharedLoan) borrow() (copied int) {
	for !s.borrower.Done() {
		if start, end, ok := s.borrower.Claim(); ok {
			copied += copy(s.dst[start:end], s.src[start:end])
		}
	}
	return copied
}

func (s *sharedLoan) isUnwritten() bool { return bytes.Equal(make([]byte, len(s.dst)), s.dst) }

func TestShareMeetsInTheMiddle(t *testing.T) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for i := range 20 {
		s := openShare(t, pattern(i, MinShared+rng.IntN(4<<20)))
		require.True(t, s.help())

		var lender sync.WaitGroup
		lender.Go(func() {
			for s.help() {
				continue
			}
		})
		copied := s.borrow()
		assert.True(t, bytes.Equal(s.src, s.dst))
		assert.Less(t, copied, len(s.src))
		lender.Wait()
	}
}

func TestLenderGivesBackWhatItCannotWrite(t *testing.T) {
	const noProcess = 1 << 30
	s := openShare(t, pattern(0, MinShared))
	assert.True(t, s.lender.Help(s.share, s.src, nil, noProcess))
	assert.False(t, s.help(), "after a failure")

	assert.Equal(t, len(s.src), s.borrow())
	assert.True(t, bytes.Equal(s.src, s.dst))
}

func TestRevokedShareIsNotWritten(t *testing.T) {
	s := openShare(t, pattern(0, MinShared))
	s.borrower.Revoke()
	assert.False(t, s.lender.Help(s.share, s.src, s.dst, os.Getpid()))

	// This is what happens to a lender that was stopped between its claim and its system call.
	s.share.claims &^= uint64(closed)
	assert.True(t, s.help())
	assert.True(t, s.isUnwritten())
	assert.Equal(t, writeNotBegun, s.lender.own.permit.progress)
}

func TestRevokeEndsLoans(t *testing.T) {
	var epoch uint64
	p := NewParty(&epoch, nil, 0)
	lentAt := p.Epoch()
	assert.True(t, StillLent(&epoch, lentAt))
	p.Revoke()
	assert.False(t, StillLent(&epoch, lentAt))
}

// A process that has inherited the borrower's PID may have memory at the address of the buffer, but not at that of the permit.
func TestShareIsNotWrittenToAnotherProcess(t *testing.T) {
	s := openShare(t, pattern(0, MinShared))
	s.share.progress = 1
	assert.True(t, s.help())
	assert.True(t, s.isUnwritten())
}

func TestRevokeDoesNotWaitForThreadThatHasExited(t *testing.T) {
	s := openShare(t, pattern(0, MinShared))
	s.lender.own.permit.thread = 1 << 30
	s.borrower.Revoke()
}

// A lender is most likely to be frozen as it returns from its system call, before it has withdrawn its thread.
func TestRevokeDoesNotWaitForWriteThatHasEnded(t *testing.T) {
	s := openShare(t, pattern(0, MinShared))
	require.True(t, s.help())

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	s.lender.own.permit.thread = uint32(unix.Gettid()) // which is running whenever it is examined
	s.borrower.Revoke()
}

// A warningWriter calls itself for each line of a log.
type warningWriter func()

func (w warningWriter) Write(line []byte) (int, error) {
	w()
	return len(line), nil
}

// The kernel pins the borrower's pages before it reads the lender's. If one of those stalls, the write is still to come.
func TestRevokeOutlastsStalledWrite(t *testing.T) {
	src, awaitFault, endStall := stalledMemory(t, MinShared)
	s := openShare(t, src)
	var lender sync.WaitGroup
	defer lender.Wait()
	lender.Go(func() { s.help() })
	awaitFault()

	// The stall lasts until the borrower has lost its patience.
	warnings := 0
	s.borrower.patience = 0
	s.borrower.logger = slog.New(slog.NewTextHandler(warningWriter(func() {
		warnings++
		endStall()
	}), nil))
	s.borrower.Revoke()

	assert.Equal(t, writeEnded, atomic.LoadUint32(&s.lender.own.permit.progress))
	assert.Equal(t, 1, warnings)
	endStall()
}

func TestMayWrite(t *testing.T) {
	inCall := fmt.Sprint(unix.SYS_PROCESS_VM_WRITEV, " 0x1 0x2")
	tests := []struct {
		name, state, call string
		progress          uint32
		want              bool
	}{
		{"about to call", "R", "running", writeNotBegun, true},
		{"waiting for a lock in the call", "D", inCall, writeNotBegun, true},
		{"copying", "R", "running", writeBegun, true},
		{"waiting for a disk", "D", inCall, writeBegun, true},
		{"waiting for FUSE", "S", inCall, writeBegun, true},
		{"waiting for FUSE, without the right to trace it", "S", "", writeBegun, true},
		{"without /proc", "", "", writeBegun, true},
		{"without /proc, after the call", "", "", writeEnded, false},
		{"stopped before the call", "T", "", writeNotBegun, false},
		{"in a debugger, after a call that failed halfway", "t", inCall, writeBegun, false},
		{"killed", "Z", "", writeBegun, false},
		{"frozen before the call", "S", "", writeNotBegun, false},
		{"frozen after a refused call", "S", inCall, writeNotBegun, false},
		{"frozen after the call", "S", inCall, writeEnded, false},
		{"frozen by cgroup v1 before the call", "D", "-1 0x1 0x2", writeNotBegun, false},
		{"frozen by cgroup v1 after the call", "D", inCall, writeEnded, false},
	}
	for _, test := range tests {
		state := parseState([]byte("7 (a) T (b) "+test.state+" 1 2\n"), []byte(test.call+"\n"))
		assert.Equal(t, test.want, mayWrite(state, test.progress), test.name)
	}
}

var globalArray [minOutsideHeap]byte

func TestCanExpose(t *testing.T) {
	const size = 5 << 20 // takes several reads of pagemap
	file, err := os.Create(filepath.Join(t.TempDir(), "weights"))
	require.NoError(t, err)
	defer file.Close()
	require.NoError(t, file.Truncate(size))
	mmap := func(fd, flags int) []byte {
		b, err := unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, flags)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, unix.Munmap(b)) })
		return b
	}

	assert.True(t, CanExpose(make([]byte, size)[1:]), "a slice that has never been touched")
	assert.False(t, CanExpose(nil))
	for _, flags := range []int{unix.MAP_PRIVATE, unix.MAP_SHARED} {
		b := mmap(int(file.Fd()), flags)
		assert.False(t, CanExpose(b), "a file")
		require.Zero(t, bytes.Count(b, []byte{1}))
		assert.False(t, CanExpose(b), "a resident file")
	}

	if _, err := os.Stat("/proc/self/pagemap"); err != nil {
		testenv.Missing(t, "pagemap", err)
	}
	copy(globalArray[:], pattern(0, len(globalArray)))
	assert.True(t, CanExpose(globalArray[:]), "a global array")

	anonymous := mmap(-1, unix.MAP_PRIVATE|unix.MAP_ANON)
	copy(anonymous, pattern(0, size))
	assert.True(t, CanExpose(anonymous), "resident memory")

	last := size - os.Getpagesize()
	require.NoError(t, unix.Madvise(anonymous[last:], unix.MADV_DONTNEED))
	assert.True(t, CanExpose(anonymous[1:last]), "up to a missing page")
	assert.False(t, CanExpose(anonymous[1:last+1]), "with one byte of a missing page")
}
