package shm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// setupControlSize is the control segment size of a setupTest. Two segments fit into the 1 MiB of
// TestNoSpaceForControlSegments, but three do not.
const setupControlSize = 400_000

// setupTest runs Map on several ranks in this process.
type setupTest struct {
	cfg    Config
	ranks  int
	before func(rank int, tr *shmTransport) // called just before Map, once all ranks are listening
}

// run returns each rank's result of Map.
func (st setupTest) run(t *testing.T, ctx context.Context) []error {
	t.Helper()
	trs, addrs := st.listen(t, ctx)
	defer closeAll(t, trs...)

	errs := make([]error, st.ranks)
	var wg sync.WaitGroup
	for rank, tr := range trs {
		wg.Go(func() {
			if st.before != nil {
				st.before(rank, tr)
			}
			errs[rank] = tr.Map(ctx, addrs, setupControlSize)
		})
	}
	wg.Wait()
	return errs
}

// listen opens all ranks concurrently, and returns them with their addresses.
func (st setupTest) listen(t *testing.T, ctx context.Context) ([]*shmTransport, map[int]string) {
	t.Helper()
	trs := make([]*shmTransport, st.ranks)
	listeners := make([]transport.Listener, st.ranks)
	errs := make([]error, st.ranks)

	var wg sync.WaitGroup
	for rank := range st.ranks {
		wg.Go(func() {
			tr, err := New(st.cfg).Open(ctx, transport.Identity{Job: 7, Rank: rank, WorldSize: st.ranks})
			if err != nil {
				errs[rank] = err
				return
			}
			trs[rank] = tr.(*shmTransport)
			listeners[rank], errs[rank] = tr.Listen(ctx)
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))

	addrs := map[int]string{}
	for rank, l := range listeners {
		addrs[rank] = l.Addr()
	}
	return trs, addrs
}

// requireUnsupported checks that Map fails promptly on all ranks with ErrNotSupported and reason.
func requireUnsupported(t *testing.T, st setupTest, reason string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(20*time.Second))
	defer cancel()

	start := time.Now()
	for rank, err := range st.run(t, ctx) {
		if !unsupportedBecause(err, reason) {
			t.Errorf("rank %d: got %v, want ErrNotSupported containing %q", rank, err, reason)
		}
	}
	assert.Less(t, time.Since(start), testenv.TimeLimit(5*time.Second))
}

// TestOtherUsers checks that ranks of different users can share memory only if they have a token.
func TestOtherUsers(t *testing.T) {
	if os.Getuid() != 0 {
		testenv.Missing(t, "root", "cannot switch users")
	}
	leak.Check(t)

	for rank := range childJobSize {
		for _, err := range mapWithChild(t, childConfig{Rank: rank, User: 2000}) {
			if !unsupportedBecause(err, "2000") {
				t.Errorf("rank %d runs as another user: got %v, want ErrNotSupported with its UID", rank, err)
			}
		}
		for _, err := range mapWithChild(t, childConfig{Rank: rank, User: 2000, Token: "secret"}) {
			assert.NoError(t, err, "rank %d runs as another user", rank)
		}
	}
}

// TestNoSpaceForControlSegments uses a file system with room for two of the three control segments.
func TestNoSpaceForControlSegments(t *testing.T) {
	leak.Check(t)
	dir := smallTmpfs(t, 1<<20)
	requireUnsupported(t, setupTest{cfg: Config{Dir: dir}, ranks: 3}, "bytes in "+dir)
}

// TestCannotConnect checks that the status query reports why a follower cannot reach the leader.
func TestCannotConnect(t *testing.T) {
	leak.Check(t)
	denyRank1 := func(rank int, tr *shmTransport) {
		if rank == 1 {
			tr.dialer.Control = func(string, string, syscall.RawConn) error { return unix.EACCES }
		}
	}
	requireUnsupported(t, setupTest{ranks: 3, before: denyRank1}, "AppArmor")
}

// TestFewDescriptors checks that under any descriptor limit Map either succeeds or returns
// ErrNotSupported on all ranks.
func TestFewDescriptors(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const maxFree = 15       // more than the 11 that descriptorsNeeded returns for the leader of three ranks
	for limited := range 2 { // the leader, and then a follower
		succeeded := 0
		for free := 1; free <= maxFree; free++ {
			errs := mapWithChild(t, childConfig{Rank: limited, FreeFDs: free})
			if errs[0] == nil && errs[1] == nil {
				succeeded++
				continue
			}
			for _, err := range errs {
				if !unsupportedBecause(err, "ulimit -n") {
					t.Errorf("rank %d has %d descriptors: %v", limited, free, err)
				}
			}
		}

		sawBothOutcomes := succeeded > 0 && succeeded < maxFree
		assert.True(t, sawBothOutcomes, "Map succeeded with %d of %d descriptor limits on rank %d", succeeded, maxFree, limited)
	}
}

// TestStraggler checks that, when its context ends, every rank names the straggler and not the leader.
func TestStraggler(t *testing.T) {
	leak.Check(t)
	const straggler, observer = 2, 4
	trs, addrs := listenAll(t, Config{}, 5)
	defer closeAll(t, trs...)

	var waiting sync.WaitGroup
	defer waiting.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for _, rank := range []int{0, 1, 3} {
		waiting.Go(func() {
			err := trs[rank].Map(ctx, addrs, setupControlSize)
			assert.True(t, blames(err, straggler), "rank %d: %v", rank, err)
		})
	}

	// The test plays one follower itself, to see in the control file when the others have arrived.
	s := &setup{t: trs[observer], ranks: []int{0, 1, 2, 3, 4}, me: observer, controlSize: roundToPages(setupControlSize)}
	defer s.release()
	nc, err := s.t.dialSetup(ctx, 0, addrs[0], joinIndex)
	require.NoError(t, err)
	defer nc.Close()
	require.NoError(t, s.receiveControl(nc))

	onlyStragglerIsLate := func() bool { return slices.Equal(s.stragglers(), []int{straggler}) }
	<-time.After(2 * statusDelay) // lets the leader query the straggler
	require.Eventually(t, onlyStragglerIsLate, testenv.HangTimeout, time.Millisecond)
	cancel()
	waiting.Wait()
}

// TestPeerDiesDuringMap checks that all survivors name a rank that dies before or during setup.
func TestPeerDiesDuringMap(t *testing.T) {
	leak.Check(t)
	t.Run("before", func(t *testing.T) {
		testPeerDies(t, func(victim *shmTransport, _ string) { victim.Kill() })
	})
	t.Run("during", func(t *testing.T) {
		testPeerDies(t, func(victim *shmTransport, leaderAddr string) {
			nc, err := victim.dialSetup(t.Context(), 0, leaderAddr, joinIndex)
			require.NoError(t, err)
			nc.Close()
		})
	})
}

// testPeerDies calls Map on three of four ranks, and die on the other.
func testPeerDies(t *testing.T, die func(victim *shmTransport, leaderAddr string)) {
	const victim = 2
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(20*time.Second))
	defer cancel()
	trs, addrs := listenAll(t, Config{}, 4)

	var survivors sync.WaitGroup
	for _, rank := range []int{0, 1, 3} {
		survivors.Go(func() {
			err := trs[rank].Map(ctx, addrs, 4096)
			if !errors.Is(err, transport.ErrPeerLost) || !blames(err, victim) {
				t.Errorf("rank %d: %v, want ErrPeerLost for rank %d", rank, err, victim)
			}
		})
	}
	die(trs[victim], addrs[0])

	survivors.Wait()
	closeAll(t, trs...)
}

// FuzzSetupMsg checks that every message that parses encodes back to the same bytes.
func FuzzSetupMsg(f *testing.F) {
	f.Add(setupMsg{kind: msgFile, controlSize: 4096}.encode())
	f.Add(setupMsg{kind: msgUnsupported, rank: 1, text: "no space"}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < msgHeaderSize {
			return
		}
		msg, textLen, err := parseSetupMsg((*[msgHeaderSize]byte)(b))
		end := msgHeaderSize + textLen
		if err != nil || len(b) < end {
			return
		}

		msg.text = string(b[msgHeaderSize:end])
		assert.Equal(t, b[:end], msg.encode())
	})
}

// BenchmarkMap measures Map with all ranks in this process.
func BenchmarkMap(b *testing.B) {
	for _, ranks := range []int{2, 4, 16, 64} {
		b.Run(fmt.Sprintf("P=%d", ranks), func(b *testing.B) {
			var total time.Duration
			for range b.N {
				trs, addrs := listenAll(b, Config{}, ranks)
				start := time.Now()
				mapAll(b, b.Context(), trs, addrs, 4<<20)
				total += time.Since(start)
				closeAll(b, trs...)
			}
			b.ReportMetric(float64(total.Microseconds())/float64(b.N), "µs/map")
		})
	}
}
