package shm

import (
	"bytes"
	"errors"
	"math"
	"net"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// linkPair returns both ends of a link between transports on which Map was not called.
func linkPair(t *testing.T) (a, b *link) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	require.NoError(t, err)
	var links [2]*link
	for i, tr := range config(Config{}).Open(t, 2) {
		f := os.NewFile(uintptr(fds[i]), "socket")
		nc, err := net.FileConn(f)
		require.NoError(t, err)
		l, err := tr.(*Transport).openLink(nc, fds[i], i == 1)
		require.NoError(t, err)
		links[i] = l.(*link)
		links[i].useCMA = true
		t.Cleanup(func() {
			l.Close(nil)
			assert.NoError(t, errors.Join(nc.Close(), f.Close(), tr.Close()))
		})
	}
	return links[0], links[1]
}

// transfer completes a message and checks its contents.
func transfer(t *testing.T, a, b *link, dst, src []byte) {
	var sent, received stream.Progress
	var sendErr, recvErr error
	for sent != stream.Done || received != stream.Done {
		if sent != stream.Done {
			sent, sendErr = a.Send(src, 0, 0)
		}
		if received != stream.Done {
			_, received, recvErr = b.Recv(dst)
		}
		if sendErr != nil || recvErr != nil || sent == stream.Blocked && received == stream.Blocked {
			t.Fatalf("message of %d bytes is stuck: send: %v, recv: %v", len(src), sendErr, recvErr)
		}
	}
	if !bytes.Equal(src, dst[:len(src)]) {
		t.Fatalf("message of %d bytes is corrupt", len(src))
	}
}

// startTransfer leaves an offer of src partially copied, as if the receiver had been stopped.
func startTransfer(t *testing.T, a, b *link, src []byte) (dst []byte) {
	dst = make([]byte, len(src))
	_, err := a.Send(src, 0, 0)
	require.NoError(t, err)
	_, _, err = b.Recv(dst)
	require.NoError(t, err)
	require.Equal(t, offerStep, b.rx.copied)
	return dst
}

func randomize(t *testing.T, b []byte) []byte {
	rnd := testenv.Rand(t)
	for i := range b {
		b[i] = byte(rnd.Uint32())
	}
	return b
}

// randomAllocation returns an allocation of an unrelated transport.
func randomAllocation(t *testing.T, n int) *allocation {
	a, err := mapRanks(t, Config{}, 1, 4096)[0].Alloc(n)
	require.NoError(t, err)
	t.Cleanup(func() { a.Close() })
	randomize(t, a.Memory().Bytes())
	return a.(*allocation)
}

func TestLinkDataPaths(t *testing.T) {
	const size = 2 * offerStep
	for _, path := range []string{"arena", "CMA", "fragments"} {
		t.Run(path, func(t *testing.T) {
			leak.Check(t)
			a, b := linkPair(t)
			src, dst := randomize(t, make([]byte, size)), make([]byte, size)
			if path == "arena" {
				src = randomAllocation(t, size).memory.Bytes()
			}
			if path != "CMA" {
				a.self.pidNS++
			} else if err := readCMA(dst[:1], os.Getpid(), addressOf(src)); err != nil {
				t.Skip(err)
			}
			transfer(t, a, b, dst, src)
			assert.Equal(t, path == "fragments", a.tx.bytes > 0, "the ring was used")

			nearOverflow := position{math.MaxUint32 - 100, math.MaxUint32 &^ 4095}
			a.tx.position, a.tx.consumed, b.rx.position = nearOverflow, nearOverflow, nearOverflow
			b.self.consumed = nearOverflow.pack()
			rnd := testenv.Rand(t)
			for range 500 {
				n := rnd.IntN(size >> rnd.IntN(20))
				transfer(t, a, b, dst, src[rnd.IntN(size-n):][:n])
			}
			if !testenv.Race {
				assert.Zero(t, testing.AllocsPerRun(5, func() { transfer(t, a, b, dst, src) }), "allocations")
			}
		})
	}
}

func TestLinkCanceledSendIsNotDelivered(t *testing.T) {
	a, b := linkPair(t)
	src := randomAllocation(t, 2*offerStep).memory.Bytes()
	dst := startTransfer(t, a, b, src)
	a.CancelSend()
	assert.NotEqual(t, stream.Done, b.takeOffer(&b.peer.slots[0], dst), "a receiver that had seen the open offer")
	_, progress, err := b.Recv(dst)
	require.NoError(t, err)
	assert.Equal(t, stream.Blocked, progress)

	require.NoError(t, unix.Shutdown(a.fd, unix.SHUT_RDWR))
	b.ReadSocket()
	_, _, err = b.Recv(dst)
	assert.ErrorIs(t, err, transport.ErrPeerLost)
}

func TestLinkRevokeDuringTransfer(t *testing.T) {
	a, b := linkPair(t)
	alloc := randomAllocation(t, 2*offerStep)
	src := alloc.memory.Bytes()
	dst := startTransfer(t, a, b, src)
	require.NoError(t, alloc.revoke(0, len(src)))
	transfer(t, a, b, dst, src)
	transfer(t, a, b, dst, src[1:])
}

func TestLinkUnmapsFreedSegments(t *testing.T) {
	a, b := linkPair(t)
	for range 3 {
		alloc := randomAllocation(t, maxRing)
		transfer(t, a, b, make([]byte, maxRing), alloc.memory.Bytes())
		assert.Len(t, b.views, 1)
		require.NoError(t, alloc.Close())
	}
}

func TestLinkFaultsAreReportedByTheOwner(t *testing.T) {
	const size = 2 * offerStep
	bad, err := unix.Mmap(-1, 0, size, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
	require.NoError(t, err)
	defer unix.Munmap(bad)
	for _, n := range []int{1, 4096, size} {
		for owner := range 2 {
			a, b := linkPair(t)
			buffers := [2][]byte{make([]byte, n), make([]byte, n)}
			buffers[owner] = bad[:n]
			var got, want [2]error
			want[owner] = transport.ErrFault
			for range 2 {
				_, got[0] = a.Send(buffers[0], 0, 0)
				_, _, got[1] = b.Recv(buffers[1])
			}
			assert.Equal(t, want, got, "%d bytes", n)
		}
	}
}

func TestLinkWritesSocketOnlyToWake(t *testing.T) {
	a, b := linkPair(t)
	wakeups := func() int {
		for range 100 {
			transfer(t, a, b, make([]byte, 64), make([]byte, 64))
		}
		n, _, _ := b.input.read(b.fd)
		return n
	}
	assert.Zero(t, wakeups())
	b.RequestWakeup(false, true)
	assert.Equal(t, 1, wakeups())
}

func TestLinkMemoryBound(t *testing.T) {
	assert.Zero(t, endpointSize%(2*cacheLine))
	for ranks := 2; ranks <= 64; ranks++ {
		assert.LessOrEqual(t, (ranks-1)*linkFileSize(ranks)/2, 2<<20, "bytes per rank in a full mesh of %d", ranks)
	}
}
