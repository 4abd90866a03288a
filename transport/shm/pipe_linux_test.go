package shm

import (
	"bytes"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// pipePair returns both ends of a pipe between transports on which Map was not called. The tests
// drive both ends from one goroutine, which lets them stop either at any point.
func pipePair(t *testing.T) (from, to *pipe) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	require.NoError(t, err)

	var pipes [2]*pipe
	for side, tr := range config(Config{}).Open(t, 2) {
		f := os.NewFile(uintptr(fds[side]), "socket")
		nc, err := net.FileConn(f)
		require.NoError(t, err)
		l, err := tr.(*shmTransport).openPipe(nc, fds[side], side == dialerSide)
		require.NoError(t, err)
		t.Cleanup(func() {
			l.Close(nil)
			assert.NoError(t, nc.Close())
			assert.NoError(t, f.Close())
			assert.NoError(t, tr.Close())
		})

		pipes[side] = l.(*pipe)
		pipes[side].t.SetHost(transport.Host{Ranks: 2, CPUs: 1}) // which makes it prefer CMA
	}
	return pipes[acceptorSide], pipes[dialerSide]
}

// transfer completes a message and checks its contents.
func transfer(t *testing.T, from, to *pipe, dst, src []byte) {
	var sent, received stream.Progress
	var sendErr, recvErr error
	for sent != stream.Done || received != stream.Done {
		if sent != stream.Done {
			sent, sendErr = from.Send(src, 0, 0)
		}
		if received != stream.Done {
			_, received, recvErr = to.Recv(dst)
		}
		deadlocked := sent == stream.Blocked && received == stream.Blocked
		if sendErr != nil || recvErr != nil || deadlocked {
			t.Fatalf("message of %d bytes is stuck: send: %v, recv: %v", len(src), sendErr, recvErr)
		}
	}

	if !bytes.Equal(src, dst[:len(src)]) {
		t.Fatalf("message of %d bytes is corrupt", len(src))
	}
}

// startTransfer leaves a loan of src partially copied, as if the receiver had been stopped.
func startTransfer(t *testing.T, from, to *pipe, src []byte) (dst []byte) {
	dst = make([]byte, len(src))
	_, err := from.Send(src, 0, 0)
	require.NoError(t, err)
	_, _, err = to.Recv(dst)
	require.NoError(t, err)
	require.Equal(t, loanStep, to.rx.copied)
	return dst
}

// randomize fills b with random bytes and returns it.
func randomize(t *testing.T, b []byte) []byte {
	rnd := testenv.Rand(t)
	for i := range b {
		b[i] = byte(rnd.Uint32())
	}
	return b
}

// randomAllocation returns an allocation of an unrelated transport, filled with random bytes.
func randomAllocation(t *testing.T, n int) *allocation {
	tr := mapRanks(t, Config{}, 1, 4096)[0]
	a, err := tr.Alloc(n)
	require.NoError(t, err)
	t.Cleanup(func() { a.Close() })
	randomize(t, a.Memory().Bytes())
	return a.(*allocation)
}

// TestPipeDataPaths sends messages of many sizes along each of the paths that a large one can take.
func TestPipeDataPaths(t *testing.T) {
	for _, path := range []string{"arena", "CMA", "fragments"} {
		t.Run(path, func(t *testing.T) { testPipeDataPath(t, path) })
	}
}

func testPipeDataPath(t *testing.T, path string) {
	const size = 2 * loanStep
	leak.Check(t)
	from, to := pipePair(t)
	src := randomize(t, make([]byte, size))
	dst := make([]byte, size)

	if path == "arena" {
		src = randomAllocation(t, size).memory.Bytes()
	}
	if path == "CMA" {
		if err := readCMA(dst[:1], os.Getpid(), addressOf(src)); err != nil {
			testenv.Missing(t, "cma", err)
		}
	} else {
		from.self.pidNS++ // rules out CMA, because the sender seems to be in another PID namespace
	}
	transfer(t, from, to, dst, src)
	staged := bytes.Contains(to.mapping, src[size-lane.CacheLine:])
	assert.Equal(t, path == "fragments", staged, "whether the message went through the blocks")

	rnd := testenv.Rand(t)
	for range 500 {
		limit := size >> rnd.IntN(20) // every order of magnitude is equally likely
		n := rnd.IntN(limit)
		off := rnd.IntN(size - n)
		transfer(t, from, to, dst, src[off:off+n])
	}

	if !testenv.Race {
		allocs := testing.AllocsPerRun(5, func() { transfer(t, from, to, dst, src) })
		assert.Zero(t, allocs, "allocations")
	}
}

func TestPipeCanceledSendIsNotDelivered(t *testing.T) {
	from, to := pipePair(t)
	src := randomAllocation(t, 2*loanStep).memory.Bytes()
	dst := startTransfer(t, from, to, src)
	from.Cancel()

	_, progress, err := to.Recv(dst)
	require.NoError(t, err)
	assert.NotEqual(t, stream.Done, progress, "a receiver that had begun to copy")

	// The receive then stays blocked until the connection ends.
	_, progress, err = to.Recv(dst)
	require.NoError(t, err)
	assert.Equal(t, stream.Blocked, progress)

	require.NoError(t, unix.Shutdown(from.fd, unix.SHUT_RDWR))
	to.ReadSocket()
	_, _, err = to.Recv(dst)
	assert.ErrorIs(t, err, transport.ErrPeerLost)
}

// The receiver may be stopped after it has found the loan valid, and read the buffer only after the send has failed.
func TestPipeChecksLoanAfterReading(t *testing.T) {
	from, to := pipePair(t)
	dst := startTransfer(t, from, to, randomAllocation(t, 2*loanStep).memory.Bytes())
	loan := to.lane.Peek().Loan()
	require.NoError(t, to.readLoan(dst, loan, 0))

	from.Cancel()
	assert.ErrorIs(t, to.readLoan(dst, loan, 0), errNoLongerLent)
}

// mappedFile returns n resident bytes of a file.
func mappedFile(t *testing.T, n int) []byte {
	f, err := os.Create(filepath.Join(t.TempDir(), "weights"))
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, f.Truncate(int64(n)))

	b, err := unix.Mmap(int(f.Fd()), 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, unix.Munmap(b)) })
	return randomize(t, b)
}

// A page of a file can stall, and only its owner may have to wait for it.
func TestPipeDoesNotExposeMappedFiles(t *testing.T) {
	const size = 2 * loanStep
	from, to := pipePair(t)
	from.t.SetHost(transport.Host{Ranks: 2, CPUs: 2})
	file, slice := mappedFile(t, size), make([]byte, size)
	if err := readCMA(slice[:1], os.Getpid(), addressOf(file)); err != nil {
		testenv.Missing(t, "cma", err)
	}

	_, isLent := from.makeLoan(file)
	assert.False(t, isLent)
	transfer(t, from, to, slice, file)

	mayWriteTo := func(dst []byte) bool {
		randomize(t, slice)[0]++
		_, err := from.Send(slice, 0, 0)
		require.NoError(t, err)
		_, _, err = to.Recv(dst)
		require.NoError(t, err)

		defer transfer(t, from, to, dst, slice)
		return to.party.IsOpen()
	}
	assert.False(t, mayWriteTo(file), "a file")
	assert.True(t, mayWriteTo(make([]byte, size)), "a slice")
	assert.True(t, mayWriteTo(randomAllocation(t, size).memory.Bytes()), "a buffer in the arena")
}

func TestPipeCanceledReceiveIsNotWritten(t *testing.T) {
	from, to := pipePair(t)
	from.t.SetHost(transport.Host{Ranks: 2, CPUs: 2})
	src, dst := randomize(t, make([]byte, loanStep)), make([]byte, loanStep)
	_, err := from.Send(src, 0, 0)
	require.NoError(t, err)
	_, _, err = to.Recv(dst)
	require.NoError(t, err)

	to.Cancel()
	clear(dst)
	_, err = from.Send(src, 0, 0)
	require.NoError(t, err)
	assert.True(t, bytes.Equal(make([]byte, loanStep), dst))
}

// TestPipeRevokeDuringTransfer checks that the receiver does not deliver the zeros that its mapping
// reads after the send buffer has been revoked.
func TestPipeRevokeDuringTransfer(t *testing.T) {
	from, to := pipePair(t)
	alloc := randomAllocation(t, 2*loanStep)
	src := alloc.memory.Bytes()
	dst := startTransfer(t, from, to, src)

	require.NoError(t, alloc.revoke(0, len(src)))
	transfer(t, from, to, dst, src)     // finishes the message
	transfer(t, from, to, dst, src[1:]) // a new one, whose contents differ from what is in dst
}

func TestPipeSharesOnlyUnmappedMessages(t *testing.T) {
	from, _ := pipePair(t)
	from.t.SetHost(transport.Host{Ranks: 2, CPUs: 2})

	loan, _ := from.makeLoan(make([]byte, loanStep))
	assert.True(t, loan.Share.Offered, "a slice")
	loan, _ = from.makeLoan(randomAllocation(t, loanStep).memory.Bytes())
	assert.False(t, loan.Share.Offered, "a buffer in the arena")
}

func TestPipeUnmapsFreedSegments(t *testing.T) {
	from, to := pipePair(t)
	for range 3 {
		alloc := randomAllocation(t, maxBlocks)
		transfer(t, from, to, make([]byte, maxBlocks), alloc.memory.Bytes())
		assert.Len(t, to.peerMemory.views, 1)
		require.NoError(t, alloc.Close())
	}
}

// TestPipeFaultsAreReportedByTheOwner checks that an inaccessible buffer fails only the end that
// passed it, whether the message goes through a slot, a block or a loan.
func TestPipeFaultsAreReportedByTheOwner(t *testing.T) {
	const size = 2 * loanStep
	inaccessible, err := unix.Mmap(-1, 0, size, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
	require.NoError(t, err)
	defer unix.Munmap(inaccessible)

	const sendEnd, recvEnd = 0, 1
	for _, n := range []int{1, 4096, size} {
		for _, owner := range []int{sendEnd, recvEnd} {
			from, to := pipePair(t)
			buffers := [2][]byte{make([]byte, n), make([]byte, n)}
			buffers[owner] = inaccessible[:n]
			var got, want [2]error
			want[owner] = transport.ErrFault

			for range 2 { // a loan is declined in the first pass, and its fragments fault in the second
				_, got[sendEnd] = from.Send(buffers[sendEnd], 0, 0)
				_, _, got[recvEnd] = to.Recv(buffers[recvEnd])
			}
			assert.Equal(t, want, got, "%d bytes", n)
		}
	}
}

func TestPipeWritesSocketOnlyToWake(t *testing.T) {
	from, to := pipePair(t)
	// countWakeups sends many messages and returns the number of bytes that reach the receiver's socket.
	countWakeups := func() int {
		for range 100 {
			transfer(t, from, to, make([]byte, 64), make([]byte, 64))
		}
		n, _, _ := to.input.read(to.fd)
		return n
	}

	assert.Zero(t, countWakeups())
	to.RequestWakeup(false, true)
	assert.True(t, to.WakeupRequested())
	assert.Equal(t, 1, countWakeups())
	assert.False(t, to.WakeupRequested())
}

// TestPipeMemoryBound checks the padding of an endpoint and the bound in the comment of blockBudget.
func TestPipeMemoryBound(t *testing.T) {
	assert.Zero(t, endpointSize%(2*lane.CacheLine))
	for ranks := 2; ranks <= 64; ranks++ {
		perRank := (ranks - 1) * pipeFileSize(ranks) / 2 // two ranks share each file
		assert.LessOrEqual(t, perRank, 2<<20, "bytes per rank in a full mesh of %d", ranks)
	}
}

// A slot that a faulty peer has written gives an error, not a panic. Package lane tests the names of blocks.
func TestPipeRejectsInvalidSlots(t *testing.T) {
	const size = 1000
	for name, note := range map[string][]byte{
		"without a length":        nil,
		"with half a header":      append([]byte{size % 256, size / 256, 0, 0}, make([]byte, packetHeaderSize/2)...),
		"too long with a header":  append([]byte{size % 256, size / 256, 0, 0}, make([]byte, packetHeaderSize)...),
		"longer than its message": {(size - 1) % 256, (size - 1) / 256, 0, 0},
	} {
		from, to := pipePair(t)
		buf := make([]byte, size)
		require.True(t, from.lane.Stage(buf, 1))
		from.lane.SendStaged(0, note)

		header, _ := to.Next(1, size, 0)
		assert.Nil(t, header, name)
		assert.False(t, to.RecvBody(buf[:size-1], 1, 0), name)
		_, _, err := to.Recv(buf)
		assert.ErrorIs(t, err, transport.ErrProtocol, name)
	}
}

// A request continues where SendBody or RecvBody has stopped.
func TestRequestFinishesBody(t *testing.T) {
	from, to := pipePair(t)
	from.t.SetHost(transport.Host{Ranks: 2, CPUs: 2})
	to.self.noCMA = 1
	src := randomize(t, make([]byte, lane.MinCMA-1))
	dst := make([]byte, len(src))

	// The third message finds too few blocks.
	const before = finePiece + 1
	require.True(t, from.SendBody(src[:before], 1, 0))
	require.True(t, from.SendBody(src, 1, 0))
	require.False(t, from.SendBody(src, 1, 0))
	require.Positive(t, from.tx.copied)

	require.True(t, to.RecvBody(dst[:before], 1, 0))
	require.True(t, to.RecvBody(dst, 1, 0))
	require.Equal(t, src, dst)

	clear(dst)
	require.False(t, to.RecvBody(dst, 1, 0))
	require.Positive(t, to.rx.copied)
	transfer(t, from, to, dst, src)
}

// The user of a lane may be sending just as another goroutine closes the connection.
func TestLaneOutlivesPipe(t *testing.T) {
	from, to := pipePair(t)
	from.users.Add(1) // for the Close at the end of the test
	l := from.Lane()
	defer l.Release()

	to.RequestWakeup(false, true)
	from.Close(transport.ErrClosed)
	assert.True(t, l.TrySend(new([packetHeaderSize]byte), []byte{1}, 0))
	n, _, _ := to.input.read(to.fd)
	assert.LessOrEqual(t, n, 0, "bytes written to a socket that may be closed")
}

// If each rank has a CPU and they share a cache, only long messages use CMA: those that the sender helps to copy, and
// very long ones in both directions.
func TestPipeChoosesCMA(t *testing.T) {
	from, to := pipePair(t)
	assert.False(t, from.prefersCMA(maxBlocks), "oversubscribed, and the message fits in the blocks")
	assert.True(t, from.prefersCMA(maxBlocks+1), "oversubscribed")

	from.t.SetHost(transport.Host{Ranks: 2, CPUs: 2})
	assert.False(t, from.prefersCMA(lane.MinShared-1), "before the distance is known")
	assert.True(t, from.prefersCMA(lane.MinShared), "while idle")

	receive := func() stream.Progress {
		_, progress, err := from.Recv(make([]byte, lane.MinNearMessage))
		require.NoError(t, err)
		return progress
	}
	require.Equal(t, stream.Blocked, receive())
	assert.False(t, from.prefersCMA(lane.MinNearMessage-1), "a shorter message during a long receive")
	assert.True(t, from.prefersCMA(lane.MinNearMessage), "during a long receive")

	require.True(t, to.TrySend(new([packetHeaderSize]byte), []byte{1}, 0))
	require.Equal(t, stream.Done, receive())
	to.self.noCMA = 1 // which rules out helping
	assert.False(t, from.prefersCMA(lane.MinNearMessage), "after the receive")
}
