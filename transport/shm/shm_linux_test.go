package shm

import (
	"context"
	"errors"
	"runtime"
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
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

func config(cfg Config) transporttest.Config { return transporttest.ForDriver(New(cfg)) }

func TestConformance(t *testing.T) { transporttest.Run(t, config(Config{})) }

func BenchmarkTransport(b *testing.B) { transporttest.Bench(b, config(Config{})) }

// listenAll opens the ranks of a new job in this process, and returns them with their addresses.
func listenAll(t testing.TB, cfg Config, ranks int) ([]*shmTransport, map[int]string) {
	t.Helper()
	trs := make([]*shmTransport, ranks)
	addrs := map[int]string{}
	for rank, tr := range config(cfg).Open(t, ranks) {
		trs[rank] = tr.(*shmTransport)
		l, err := tr.Listen(t.Context())
		require.NoError(t, err)
		addrs[rank] = l.Addr()
	}
	return trs, addrs
}

// mapAll calls Map on all ranks at once and checks that it succeeds.
func mapAll(t testing.TB, ctx context.Context, trs []*shmTransport, addrs map[int]string, controlSize int) {
	var wg sync.WaitGroup
	for rank, tr := range trs {
		wg.Go(func() {
			assert.NoError(t, tr.Map(ctx, addrs, controlSize), "rank %d", rank)
		})
	}
	wg.Wait()
}

// mapRanks opens the ranks of a new job in this process and calls Map on them.
func mapRanks(t testing.TB, cfg Config, ranks, controlSize int) []*shmTransport {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
	defer cancel()

	trs, addrs := listenAll(t, cfg, ranks)
	t.Cleanup(func() {
		for _, tr := range trs {
			tr.Close()
			assert.NoError(t, tr.Unmap())
		}
	})

	mapAll(t, ctx, trs, addrs, controlSize)
	if t.Failed() {
		t.FailNow()
	}
	return trs
}

// closeAll closes and unmaps the transports.
func closeAll(t testing.TB, trs ...*shmTransport) {
	t.Helper()
	for _, tr := range trs {
		assert.NoError(t, tr.Close())
		assert.NoError(t, tr.Unmap())
	}
}

// bothBackings returns a configuration that uses memfds and one that uses files in a directory.
func bothBackings(t *testing.T) []Config { return []Config{{}, {Dir: t.TempDir()}} }

// flagOf returns the flag at offset 0 of rank's control segment, as tr has mapped it.
func flagOf(tr *shmTransport, rank int) *uint64 { return wordOf(tr.ControlSegment(rank)) }

// arrive sets tr's own flag to value and wakes the ranks that wait for it.
func arrive(tr *shmTransport, value uint64) {
	atomic.StoreUint64(flagOf(tr, tr.Identity().Rank), value)
	tr.Notify()
}

// waitUntilAsleep returns once all of trs sleep in Await.
func waitUntilAsleep(t *testing.T, trs ...*shmTransport) {
	deadline := time.Now().Add(testenv.TimeLimit(20 * time.Second))
	for _, tr := range trs {
		for !tr.local.asleep.Load() {
			if time.Now().After(deadline) {
				t.Error("waiting rank did not go to sleep")
				return
			}
			runtime.Gosched()
		}
	}
}

// unsupportedBecause reports whether err is ErrNotSupported and its text contains reason.
func unsupportedBecause(err error, reason string) bool {
	return errors.Is(err, transport.ErrNotSupported) && strings.Contains(err.Error(), reason)
}

// blames reports whether err is an *OpError that names rank as the peer.
func blames(err error, rank int) bool {
	var op *transport.OpError
	return errors.As(err, &op) && op.Peer == rank
}

// TestControlSegments checks that data written before a flag is visible after Await, whether the
// waiter spun or slept.
func TestControlSegments(t *testing.T) {
	leak.Check(t)
	for _, cfg := range bothBackings(t) {
		trs := mapRanks(t, cfg, 3, 10000)
		ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
		defer cancel()

		var wg sync.WaitGroup
		for rank := range trs {
			wg.Go(func() {
				if ok := exchangeRounds(t, ctx, trs, rank); !ok {
					cancel() // the other ranks would wait for this one
				}
			})
		}
		wg.Wait()
	}
}

// exchangeRounds is one rank of TestControlSegments. In each round, it writes the round's number to
// its control segment and reads those of all ranks. It returns false if a wait fails.
func exchangeRounds(t *testing.T, ctx context.Context, trs []*shmTransport, rank int) bool {
	const dataOffset = 9000 // far from the flag
	tr := trs[rank]
	for round := uint64(1); round <= 300; round++ {
		want := byte(round)
		tr.ControlSegment(rank)[dataOffset+rank] = want
		if round%100 == 0 && rank == 1 {
			waitUntilAsleep(t, trs[0], trs[2])
		}
		arrive(tr, round)

		for peer := range trs {
			ok, err := tr.Await(ctx, peer, 0, round)
			if err != nil || !ok {
				t.Errorf("rank %d awaits %d: %t, %v", rank, peer, ok, err)
				return false
			}

			// The peer may already have written the next round, which wraps to 0 after 255.
			got := tr.ControlSegment(peer)[dataOffset+peer]
			stale := got < want && got != want+1
			if peer != rank && stale {
				t.Errorf("rank %d read %d from the control segment of rank %d, want %d", rank, got, peer, want)
			}
		}
	}
	return true
}

// TestAwaitInterrupted checks the outcome of each event that ends a wait whose flag is never set.
func TestAwaitInterrupted(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)

	// await repeats Await on rank 0 after spurious returns. One that follows Wake looks the same, so the
	// test announces it in wakeCalled.
	var wakeCalled atomic.Bool
	await := func(ctx context.Context, peer int) error {
		for {
			ok, err := trs[0].Await(ctx, peer, 0, 1)
			if ok {
				return errors.New("the wait succeeded although the flag is not set")
			}
			if err != nil {
				return err
			}
			if woken := wakeCalled.Swap(false); woken {
				return nil
			}
		}
	}
	// startAwait runs await in the background and returns when rank 0 is asleep.
	startAwait := func(ctx context.Context, peer int) <-chan error {
		result := make(chan error, 1)
		go func() { result <- await(ctx, peer) }()
		waitUntilAsleep(t, trs[0])
		return result
	}

	ctx, cancel := context.WithCancel(t.Context())
	result := startAwait(ctx, 1)
	cancel()
	if err := <-result; err != context.Canceled { // must not be wrapped
		t.Errorf("canceled context: got %v", err)
	}

	result = startAwait(t.Context(), 1)
	wakeCalled.Store(true)
	trs[0].Wake()
	assert.NoError(t, <-result, "Wake")

	result = startAwait(t.Context(), 1)
	trs[1].Close()
	assert.ErrorIs(t, <-result, transport.ErrPeerClosed, "peer closed")

	result = startAwait(t.Context(), 2)
	trs[2].Kill()
	if err := <-result; !errors.Is(err, transport.ErrPeerLost) || !blames(err, 2) {
		t.Errorf("peer died: got %v, want ErrPeerLost for rank 2", err)
	}

	trs[0].Close()
	_, err := trs[0].Await(t.Context(), 1, 0, 1)
	assert.ErrorIs(t, err, transport.ErrClosed, "closed")
}

func TestCloseInterruptsAwait(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	result := make(chan error, 1)
	go func() {
		_, err := trs[0].Await(t.Context(), 1, 0, 1)
		result <- err
	}()

	waitUntilAsleep(t, trs[0])
	trs[0].Close()
	assert.ErrorIs(t, <-result, transport.ErrClosed)
}

func TestAllocAndView(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	r, err := allocRegion(trs[0], 10000)
	require.NoError(t, err)

	// Each rank sees what the other writes.
	const text = "seen by both"
	copy(r.Memory().Bytes()[5000:], text)
	addr, ok := trs[0].Address(r, 5000)
	require.True(t, ok, "Address failed for a shared region")
	v, err := trs[1].View(0, addr, len(text))
	require.NoError(t, err)
	require.Equal(t, text, string(v.Bytes()), "contents seen by the peer")
	copy(v.Bytes(), "SEEN")
	assert.Equal(t, "SEEN", string(r.Memory().Bytes()[5000:5004]), "contents seen by the owner")

	invalidViews := map[string]struct {
		peer int
		addr extension.Address
		n    int
	}{
		"no such segment": {0, extension.Address{Segment: 77}, 1},
		"out of range":    {0, addr, 1 << 20},
		"overflow":        {0, extension.Address{Segment: addr.Segment, Offset: 1<<64 - 1}, 2},
		"unknown rank":    {9, addr, 1},
	}
	for name, bad := range invalidViews {
		_, err := trs[1].View(bad.peer, bad.addr, bad.n)
		assert.ErrorIs(t, err, transport.ErrInvalid, name)
	}

	private, err := trs[0].Register(mem.Bytes(make([]byte, 10)))
	require.NoError(t, err)
	_, ok = trs[0].Address(private, 0)
	assert.False(t, ok, "Address succeeded for non-shared memory")

	require.NoError(t, r.Close())
	_, err = trs[1].View(0, addr, len(text))
	assert.ErrorIs(t, err, transport.ErrInvalid, "freed segment")
}

func TestReadCMA(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	secret := []byte("private memory of this process")
	got := make([]byte, len(secret))

	err := trs[1].ReadCMA(got, 0, addressOf(secret))
	if errors.Is(err, transport.ErrNotSupported) {
		testenv.Missing(t, "cma", err)
	}
	if err != nil || string(got) != string(secret) {
		t.Fatalf("got %q, %v; want the peer's data", got, err)
	}
}

// TestAllocNoSpace checks that a full file system causes an error from Alloc and not a later
// SIGBUS.
func TestAllocNoSpace(t *testing.T) {
	leak.Check(t)
	dir := smallTmpfs(t, 1<<20)
	tr := mapRanks(t, Config{Dir: dir}, 1, 4096)[0]

	_, err := tr.Alloc(8 << 20)
	require.ErrorIs(t, err, transport.ErrNotSupported)
	require.ErrorContains(t, err, dir)
	require.ErrorContains(t, err, "free")

	// Together, these exceed the file system, so Close must release the space.
	for range 10 {
		a, err := tr.Alloc(256 << 10)
		require.NoError(t, err)
		clear(a.Memory().Bytes())
		assert.NoError(t, a.Close())
	}
}

// TestAllocExceedsMemory checks that an oversized Alloc fails without consuming memory first.
func TestAllocExceedsMemory(t *testing.T) {
	leak.Check(t)
	tr := mapRanks(t, Config{}, 1, 4096)[0]
	blocks := func() int64 {
		var st unix.Stat_t
		require.NoError(t, unix.Fstat(tr.local.arena.fd, &st))
		return st.Blocks
	}

	before := blocks()
	_, err := tr.Alloc(1 << 50)
	assert.ErrorIs(t, err, unix.ENOMEM, "alloc 1 PiB")
	assert.Equal(t, before, blocks(), "blocks allocated in the arena")
}

// TestShrinkableMemoryIsRefused checks that unsealed files are rejected: a peer could truncate them
// and cause SIGBUS.
func TestShrinkableMemoryIsRefused(t *testing.T) {
	leak.Check(t)
	const (
		fileSize    = 1 << 40 // sparse
		me          = 1
		ranks       = 2
		controlSize = 8192
		noSeals     = 0
	)
	control, err := openControlFile(Config{}, memoryFile(t, fileSize, sizeSeals), me, ranks, controlSize)
	require.NoError(t, err, "sealed control file")
	assert.NoError(t, control.close())
	_, err = openControlFile(Config{}, memoryFile(t, fileSize, noSeals), me, ranks, controlSize)
	assert.Error(t, err, "unsealed control file")

	a, err := importArena(file{fd: memoryFile(t, fileSize, sizeSeals)})
	require.NoError(t, err, "sealed arena")
	a.release()
	_, err = importArena(file{fd: memoryFile(t, fileSize, noSeals)})
	assert.Error(t, err, "unsealed arena")

	_, err = openControlFile(Config{}, memoryFile(t, 4096, sizeSeals), me, ranks, controlSize)
	assert.ErrorIs(t, err, transport.ErrProtocol, "file too small for the control segments")
}

func TestOtherHostsAreRefused(t *testing.T) {
	leak.Check(t)
	tr := config(Config{}).Open(t, 1)[0]
	defer tr.Close()

	_, err := tr.Dial(t.Context(), "elsewhere|@ringo-x", transport.Peer{Rank: 1})
	assert.ErrorIs(t, err, transport.ErrNotSupported)
	assert.ErrorContains(t, err, "elsewhere")
}
