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

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

func config(cfg Config) transporttest.Config { return transporttest.ForDriver(New(cfg)) }

func TestConformance(t *testing.T) { transporttest.Run(t, config(Config{})) }

func BenchmarkTransport(b *testing.B) { transporttest.Bench(b, config(Config{})) }

// mapRanks opens the ranks of a new job in this process and calls Map on them.
func mapRanks(t testing.TB, cfg Config, ranks, controlSize int) []*Transport {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	trs := make([]*Transport, ranks)
	addrs := map[int]string{}
	for rank, tr := range config(cfg).Open(t, ranks) {
		trs[rank] = tr.(*Transport)
		l, err := tr.Listen(ctx)
		require.NoError(t, err)
		addrs[rank] = l.Addr()
	}
	t.Cleanup(func() {
		for _, tr := range trs {
			tr.Close()
			assert.NoError(t, tr.Unmap())
		}
	})
	var wg sync.WaitGroup
	for _, tr := range trs {
		wg.Go(func() {
			assert.NoError(t, tr.Map(ctx, addrs, controlSize))
		})
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return trs
}

func flagPtr(tr *Transport, rank, i int) *uint64 { return wordOf(tr.ControlSegment(rank)[8*i:]) }

// TestControlSegments checks that data written before a flag is visible after Await, whether the
// waiter spun or slept.
func TestControlSegments(t *testing.T) {
	leak.Check(t)
	for _, cfg := range []Config{{}, {Dir: t.TempDir()}} {
		trs := mapRanks(t, cfg, 3, 10000)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		var wg sync.WaitGroup
		for rank, tr := range trs {
			wg.Go(func() {
				for round := uint64(1); round <= 300; round++ {
					tr.ControlSegment(rank)[9000+rank] = byte(round)
					if round%100 == 0 && rank == 1 { // let the other ranks fall asleep
						<-asleep(t, trs[0], trs[2])
					}
					atomic.StoreUint64(flagPtr(tr, rank, 0), round)
					tr.Notify()
					for peer := range trs {
						ok, err := tr.Await(ctx, []int{peer}, 0, round)
						if err != nil || !ok {
							t.Errorf("rank %d awaits %d: %t, %v", rank, peer, ok, err)
							cancel()
							return
						}
						got, want := tr.ControlSegment(peer)[9000+peer], byte(round)
						if peer != rank && got < want && want != 0 && got != want+1 {
							t.Errorf("rank %d read %d from the control segment of rank %d, want %d", rank, got, peer, want)
						}
					}
				}
			})
		}
		wg.Wait()
	}
}

// asleep returns a channel that is closed once all of trs sleep in Await.
func asleep(t *testing.T, trs ...*Transport) <-chan struct{} {
	done := make(chan struct{})
	deadline := time.Now().Add(20 * time.Second)
	go func() {
		defer close(done)
		for _, tr := range trs {
			for !tr.local.asleep.Load() {
				if time.Now().After(deadline) {
					t.Error("waiting rank did not go to sleep")
					return
				}
				runtime.Gosched()
			}
		}
	}()
	return done
}

func TestAwaitInterrupted(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 3, 4096)
	var woken atomic.Bool
	await := func(ctx context.Context, peer int) <-chan error {
		errs := make(chan error, 1)
		go func() {
			var ok bool
			var err error
			// ignore spurious returns
			for again := true; again; again = !ok && err == nil && !woken.Swap(false) {
				ok, err = trs[0].Await(ctx, []int{peer}, 0, 1)
			}
			if ok {
				err = errors.New("the wait succeeded although the flag is not set")
			}
			errs <- err
		}()
		<-asleep(t, trs[0])
		return errs
	}
	ctx, cancel := context.WithCancel(t.Context())
	errs := await(ctx, 1)
	cancel()
	if err := <-errs; err != context.Canceled {
		t.Errorf("canceled context: got %v", err)
	}
	errs = await(t.Context(), 1)
	woken.Store(true)
	trs[0].Wake()
	assert.NoError(t, <-errs, "Wake")
	errs = await(t.Context(), 1)
	trs[1].Close()
	assert.ErrorIs(t, <-errs, transport.ErrPeerClosed, "peer closed")
	errs = await(t.Context(), 2)
	trs[2].Kill()
	var op *transport.OpError
	if err := <-errs; !errors.Is(err, transport.ErrPeerLost) || !errors.As(err, &op) || op.Peer != 2 {
		t.Errorf("peer died: got %v, want ErrPeerLost for rank 2", err)
	}
	trs[0].Close()
	_, err := trs[0].Await(t.Context(), []int{1}, 0, 1)
	assert.ErrorIs(t, err, transport.ErrClosed, "closed")
}

func TestCloseInterruptsAwait(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	errs := make(chan error, 1)
	go func() {
		_, err := trs[0].Await(t.Context(), []int{1}, 0, 1)
		errs <- err
	}()
	<-asleep(t, trs[0])
	trs[0].Close()
	assert.ErrorIs(t, <-errs, transport.ErrClosed)
}

func TestAllocAndView(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	r, err := allocRegion(trs[0], 10000)
	require.NoError(t, err)
	copy(r.Memory().Bytes()[5000:], "seen by both")
	a, ok := trs[0].Address(r, 5000)
	if !ok {
		t.Fatal("Address failed for a shared region")
	}
	v, err := trs[1].View(0, a, 12)
	if err != nil || string(v.Bytes()) != "seen by both" {
		t.Fatalf("got %q, %v; want the peer's data", v.Bytes(), err)
	}
	copy(v.Bytes(), "SEEN")
	assert.Equal(t, "SEEN", string(r.Memory().Bytes()[5000:5004]), "contents seen by the owner")
	for name, bad := range map[string]struct {
		peer int
		a    transport.Address
		n    int
	}{
		"no such segment": {0, transport.Address{Segment: 77}, 1},
		"out of range":    {0, a, 1 << 20},
		"overflow":        {0, transport.Address{Segment: a.Segment, Offset: 1<<64 - 1}, 2},
		"unknown rank":    {9, a, 1},
	} {
		_, err := trs[1].View(bad.peer, bad.a, bad.n)
		assert.ErrorIs(t, err, transport.ErrInvalid, name)
	}
	private, err := trs[0].Register(mem.Bytes(make([]byte, 10)))
	require.NoError(t, err)
	if _, ok := trs[0].Address(private, 0); ok {
		t.Error("Address succeeded for non-shared memory")
	}
	require.NoError(t, r.Close())
	_, err = trs[1].View(0, a, 12)
	assert.ErrorIs(t, err, transport.ErrInvalid, "freed segment")
}

func TestReadCMA(t *testing.T) {
	leak.Check(t)
	trs := mapRanks(t, Config{}, 2, 4096)
	secret := []byte("private memory of this process")
	got := make([]byte, len(secret))
	err := trs[1].ReadCMA(got, 0, addressOf(secret))
	if errors.Is(err, transport.ErrNotSupported) {
		t.Skip(err)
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
	if !errors.Is(err, transport.ErrNotSupported) || !strings.Contains(err.Error(), dir) || !strings.Contains(err.Error(), "free") {
		t.Fatal(err)
	}
	for range 10 { // Close must release the space
		r, err := tr.Alloc(256 << 10)
		require.NoError(t, err)
		clear(r.Memory().Bytes())
		assert.NoError(t, r.Close())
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
	const size = 1 << 40
	for name, seals := range map[string]int{"not sealed": 0, "sealed": sizeSeals} {
		control, err := openControlFile(Config{}, memoryFile(t, size, seals), 1, 2, 8192)
		assert.Equal(t, seals != 0, err == nil, "%s: %v", name, err)
		if err == nil {
			assert.NoError(t, control.close())
		}
		a, err := importArena(file{fd: memoryFile(t, size, seals)})
		assert.Equal(t, seals != 0, err == nil, "arena, %s: %v", name, err)
		a.release()
	}
	_, err := openControlFile(Config{}, memoryFile(t, 4096, sizeSeals), 1, 2, 8192)
	assert.ErrorIs(t, err, transport.ErrProtocol, "file too small for the control segments")
}

func TestOtherHostsAreRefused(t *testing.T) {
	leak.Check(t)
	tr := config(Config{}).Open(t, 1)[0]
	defer tr.Close()
	_, err := tr.Dial(t.Context(), "elsewhere|@ringo-x", transport.Peer{Rank: 1})
	if !errors.Is(err, transport.ErrNotSupported) || !strings.Contains(err.Error(), "elsewhere") {
		t.Error(err)
	}
}
