package shm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/transport"
)

// setupTest runs Map on several ranks in this process.
type setupTest struct {
	cfg    Config
	ranks  int
	before func(rank int, tr *Transport) // called just before Map, once all ranks are listening
}

// run returns each rank's result of Map.
func (st setupTest) run(t *testing.T, ctx context.Context) []error {
	t.Helper()
	errs, trs, addrs := make([]error, st.ranks), make([]*Transport, st.ranks), map[int]string{}
	var mu sync.Mutex
	var listening, all sync.WaitGroup
	listening.Add(st.ranks)
	for rank := range st.ranks {
		all.Go(func() {
			tr, err := New(st.cfg).Open(ctx, transport.Identity{Job: 7, Rank: rank, WorldSize: st.ranks})
			if !assert.NoError(t, err) {
				listening.Done()
				return
			}
			trs[rank] = tr.(*Transport)
			l, err := tr.Listen(ctx)
			assert.NoError(t, err)
			mu.Lock()
			addrs[rank] = l.Addr()
			mu.Unlock()
			listening.Done()
			listening.Wait()
			if st.before != nil {
				st.before(rank, trs[rank])
			}
			errs[rank] = trs[rank].Map(ctx, addrs, 400_000)
		})
	}
	all.Wait()
	for _, tr := range trs {
		if tr != nil {
			assert.NoError(t, errors.Join(tr.Close(), tr.Unmap()))
		}
	}
	return errs
}

// requireUnsupported checks that Map fails promptly on all ranks with ErrNotSupported and reason.
func requireUnsupported(t *testing.T, st setupTest, reason string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	start := time.Now()
	for rank, err := range st.run(t, ctx) {
		if !errors.Is(err, transport.ErrNotSupported) || !strings.Contains(err.Error(), reason) {
			t.Errorf("rank %d: got %v, want ErrNotSupported containing %q", rank, err, reason)
		}
	}
	assert.Less(t, time.Since(start), 5*time.Second)
}

// TestOtherUsers checks that ranks of different users can share memory only if they have a token.
func TestOtherUsers(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("switching users requires root")
	}
	leak.Check(t)
	for rank := range 3 {
		for _, err := range mapWithChild(t, childConfig{Rank: rank, User: 2000}) {
			if !errors.Is(err, transport.ErrNotSupported) || !strings.Contains(err.Error(), "2000") {
				t.Errorf("rank %d runs as another user: got %v, want ErrNotSupported with its UID", rank, err)
			}
		}
		for _, err := range mapWithChild(t, childConfig{Rank: rank, User: 2000, Token: "secret"}) {
			assert.NoError(t, err, "rank %d runs as another user", rank)
		}
	}
}

func TestNoSpaceForControlSegments(t *testing.T) {
	leak.Check(t)
	dir := smallTmpfs(t, 1<<20)
	requireUnsupported(t, setupTest{cfg: Config{Dir: dir}, ranks: 3}, "bytes in "+dir)
}

// TestCannotConnect checks that the status query reports why a follower cannot reach the leader.
func TestCannotConnect(t *testing.T) {
	leak.Check(t)
	requireUnsupported(t, setupTest{ranks: 3, before: func(rank int, tr *Transport) {
		if rank == 1 {
			tr.dialer.Control = func(string, string, syscall.RawConn) error { return unix.EACCES }
		}
	}}, "AppArmor")
}

// TestFewDescriptors checks that under any descriptor limit Map either succeeds or returns
// ErrNotSupported on all ranks.
func TestFewDescriptors(t *testing.T) {
	leak.Check(t)
	for limited := range 2 {
		succeeded := 0
		for free := 1; free <= 15; free++ {
			errs := mapWithChild(t, childConfig{Rank: limited, FreeFDs: free})
			if errs[0] == nil && errs[1] == nil {
				succeeded++
				continue
			}
			for _, err := range errs {
				if !errors.Is(err, transport.ErrNotSupported) || !strings.Contains(err.Error(), "ulimit -n") {
					t.Errorf("rank %d has %d descriptors: %v", limited, free, err)
				}
			}
		}
		assert.True(t, succeeded > 0 && succeeded < 15, "Map succeeded with %d of 15 descriptor limits on rank %d", succeeded, limited)
	}
}

// TestStraggler checks that after a timeout every rank names the straggler and not the leader.
func TestStraggler(t *testing.T) {
	leak.Check(t)
	wrong := []string{""}
	// Retry with longer timeouts, because other ranks can be late too on a loaded machine.
	for timeout := 2 * statusDelay; len(wrong) > 0 && timeout < 20*time.Second; timeout *= 3 {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		errs := setupTest{ranks: 4, before: func(rank int, _ *Transport) {
			if rank == 2 {
				<-ctx.Done()
			}
		}}.run(t, ctx)
		wrong = nil
		for rank, err := range errs {
			var op *transport.OpError
			if rank != 2 && (!errors.As(err, &op) || op.Peer != 2) {
				wrong = append(wrong, fmt.Sprintf("rank %d: %v", rank, err))
			}
		}
	}
	assert.Empty(t, wrong)
}

// TestPeerDiesDuringMap checks that all survivors name a rank that dies before or during setup.
func TestPeerDiesDuringMap(t *testing.T) {
	leak.Check(t)
	for name, die := range map[string]func(*Transport, string){
		"before": func(tr *Transport, _ string) { tr.Kill() },
		"during": func(tr *Transport, leader string) {
			nc, err := tr.dialSetup(t.Context(), 0, leader, joinLane)
			require.NoError(t, err)
			nc.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			addrs := map[int]string{}
			trs := config(Config{}).Open(t, 4)
			for rank, tr := range trs {
				l, err := tr.Listen(ctx)
				require.NoError(t, err)
				addrs[rank] = l.Addr()
			}
			var all sync.WaitGroup
			for _, rank := range []int{0, 1, 3} {
				all.Go(func() {
					var op *transport.OpError
					err := trs[rank].(*Transport).Map(ctx, addrs, 4096)
					if !errors.Is(err, transport.ErrPeerLost) || !errors.As(err, &op) || op.Peer != 2 {
						t.Errorf("rank %d: %v, want ErrPeerLost for rank 2", rank, err)
					}
				})
			}
			die(trs[2].(*Transport), addrs[0])
			all.Wait()
			for _, tr := range trs {
				assert.NoError(t, errors.Join(tr.Close(), tr.(*Transport).Unmap()))
			}
		})
	}
}

// FuzzSetupMsg checks that every message that parses encodes back to the same bytes.
func FuzzSetupMsg(f *testing.F) {
	f.Add(setupMsg{kind: msgOffer, controlSize: 4096}.encode())
	f.Add(setupMsg{kind: msgUnsupported, rank: 1, text: "no space"}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < msgHeaderSize {
			return
		}
		msg, text, err := parseSetupMsg((*[msgHeaderSize]byte)(b))
		if err == nil && len(b) >= msgHeaderSize+text {
			msg.text = string(b[msgHeaderSize:][:text])
			assert.Equal(t, b[:msgHeaderSize+text], msg.encode())
		}
	})
}

// BenchmarkMap measures Map with all ranks in this process.
func BenchmarkMap(b *testing.B) {
	for _, ranks := range []int{2, 4, 16, 64} {
		b.Run(fmt.Sprintf("P=%d", ranks), func(b *testing.B) {
			var took time.Duration
			for range b.N {
				trs, addrs := config(Config{}).Open(b, ranks), map[int]string{}
				for rank, tr := range trs {
					l, err := tr.Listen(b.Context())
					require.NoError(b, err)
					addrs[rank] = l.Addr()
				}
				start := time.Now()
				var all sync.WaitGroup
				for _, tr := range trs {
					all.Go(func() { assert.NoError(b, tr.(*Transport).Map(b.Context(), addrs, 4<<20)) })
				}
				all.Wait()
				took += time.Since(start)
				for _, tr := range trs {
					require.NoError(b, errors.Join(tr.Close(), tr.(*Transport).Unmap()))
				}
			}
			b.ReportMetric(float64(took.Microseconds())/float64(b.N), "µs/map")
		})
	}
}
