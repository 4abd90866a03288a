package allreduce_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// joinAll is runRanks with a single barrier.
func joinAll(t *testing.T, configs ...allreduce.Config) []error {
	t.Helper()
	return runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error { return g.Barrier(ctx) })
}

// TestTransportOrder checks that ranks with different preferences agree on a transport.
func TestTransportOrder(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	requireNoErrors(t, joinAll(t, allreduce.Config{Drivers: []transport.Driver{s, n}}, allreduce.Config{Drivers: []transport.Driver{n, s}}))
}

func TestNoTransportInCommon(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	for rank, err := range joinAll(t, allreduce.Config{Drivers: []transport.Driver{s}}, allreduce.Config{Drivers: []transport.Driver{n}}) {
		if !errors.Is(err, allreduce.ErrConfigMismatch) || !strings.Contains(err.Error(), "tcp: unavailable on rank 1") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// noRouteDriver is a driver whose Dial fails on one rank.
type noRouteDriver struct {
	transport.Driver
	rank int
}

type noRouteTransport struct{ transport.Transport }

func (w noRouteDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := w.Driver.Open(ctx, id)
	if err == nil && id.Rank == w.rank {
		tr = noRouteTransport{tr}
	}
	return tr, err
}

func (noRouteTransport) Dial(context.Context, string, transport.Peer) (transport.Conn, error) {
	return nil, errors.New("no route through the wall")
}

// TestJoinFailureReachesAll checks that all ranks report one rank's failure without waiting for the
// timeout.
func TestJoinFailureReachesAll(t *testing.T) {
	leak.Check(t)
	c := allreduce.Config{Drivers: []transport.Driver{noRouteDriver{tcp.New(tcp.Config{Listen: "127.0.0.1"}), 1}}, JoinTimeout: time.Hour}
	for rank, err := range joinAll(t, c, c, c, c, c) {
		if err == nil || !strings.Contains(err.Error(), "no route through the wall") || !strings.Contains(err.Error(), "rank 1 (") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// TestRingOrder checks that RingOrder does not affect the order of blocks or of the operands of a
// non-commutative operator.
func TestRingOrder(t *testing.T) {
	leak.Check(t)
	shift := reduce.Func("shift", false, func(in, inout []int64) {
		for i := range inout {
			inout[i] += 10 * in[i]
		}
	})
	requireNoErrors(t, runGroup(t, 4, allreduce.Config{Tuning: allreduce.Tuning{RingOrder: []int{2, 0, 3, 1}}}, func(ctx context.Context, g *allreduce.Group) error {
		x := []int64{int64(g.Rank()), 1, 1, 1, 1}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		if want := []int64{6, 4, 4, 4, 4}; !slices.Equal(x, want) {
			return fmt.Errorf("sum is %v, want %v", x, want)
		}
		y := []int64{int64(g.Rank() + 1)}
		if err := allreduce.AllReduce(ctx, g, y, shift); err != nil {
			return err
		}
		if y[0] != 1234 {
			return fmt.Errorf("operands were combined in the order %d, want 1234", y[0])
		}
		all := make([]int64, 4)
		if err := allreduce.AllGather(ctx, g, all, []int64{int64(g.Rank())}); err != nil {
			return err
		}
		if want := []int64{0, 1, 2, 3}; !slices.Equal(all, want) {
			return fmt.Errorf("AllGather returned %v, want rank order", all)
		}
		return nil
	}))
}

// TestTokenFromEnvironment checks that RINGO_TOKEN_FILE applies even if Config sets the rank.
func TestTokenFromEnvironment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("secret\n"), 0o600))
	t.Setenv("RINGO_TOKEN_FILE", file)
	errs := joinAll(t, allreduce.Config{}, allreduce.Config{Token: []byte("secret")})
	requireNoErrors(t, errs)
	timeout := 2 * time.Second
	errs = joinAll(t, allreduce.Config{JoinTimeout: timeout}, allreduce.Config{Token: []byte("other"), JoinTimeout: timeout})
	for rank, err := range errs {
		assert.ErrorContains(t, err, "token", "rank %d", rank)
	}
}

// TestExitAfterClose checks that a rank that closes the group and exits without closing its store
// client does not abort the remaining ranks.
func TestExitAfterClose(t *testing.T) {
	leak.Check(t)
	store := rendezvous.NewMemory()
	exited := make(chan struct{})
	errs := make([]error, 2)
	var wg sync.WaitGroup
	for rank := range errs {
		wg.Go(func() {
			client := store.Client()
			g, err := allreduce.Join(t.Context(), allreduce.Config{Rank: rank, WorldSize: 2, Store: client, Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				errs[rank] = err
				return
			}
			errs[rank] = g.Barrier(t.Context())
			if rank == 0 {
				g.Close()
				client.Drop() // simulates process exit
				close(exited)
				return
			}
			<-exited
			assert.Never(t, func() bool {
				_, err := g.Explain(allreduce.BarrierRequest())
				return err != nil
			}, 50*time.Millisecond, 5*time.Millisecond, "the group was aborted")
			g.Close()
			client.Close()
		})
	}
	wg.Wait()
	requireNoErrors(t, errs)
}

// incomparableContext panics if it is compared with ==.
type incomparableContext struct {
	context.Context
	_ []string
}

func TestIncomparableContext(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		for range 20 {
			if err := g.Barrier(incomparableContext{Context: ctx}); err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestQueuedCallHonorsContext checks that canceling a queued call aborts the group.
func TestQueuedCallHonorsContext(t *testing.T) {
	leak.Check(t)
	done := make(chan struct{})
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 { // never enters the collective
			<-done
			return nil
		}
		defer close(done)
		x := []float32{1}
		if _, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum)); err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(ctx)
		cancel()
		return g.Barrier(ctx)
	})
	if !errors.Is(errs[0], allreduce.ErrAborted) || !strings.Contains(errs[0].Error(), "context canceled") {
		t.Fatal(errs[0])
	}
}

// TestStoreWithoutRank checks that RINGO_STORE without a rank is an error rather than a group of
// one.
func TestStoreWithoutRank(t *testing.T) {
	t.Setenv("RINGO_STORE", "file://"+t.TempDir())
	if _, err := allreduce.Join(t.Context(), allreduce.Config{}); !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), "RINGO_RANK") {
		t.Error(err)
	}
}

func TestInvalidConfig(t *testing.T) {
	for want, c := range map[string]allreduce.Config{
		"Rank is 3, want 0 to 2":      {Rank: 3, WorldSize: 3},
		"Rank is -1, want 0 to 2":     {Rank: -1, WorldSize: 3},
		"WorldSize is -2":             {WorldSize: -2},
		"no rendezvous store":         {WorldSize: 2},
		"Conns is 100":                {WorldSize: 1, Tuning: allreduce.Tuning{Conns: 100}},
		"depth 33":                    {WorldSize: 1, Tuning: allreduce.Tuning{Depth: 33}},
		"sub-chunk of 1 bytes":        {WorldSize: 1, Tuning: allreduce.Tuning{SubChunk: 1}},
		"of scratch memory":           {WorldSize: 1, Tuning: allreduce.Tuning{SubChunk: 1 << 30}},
		`algorithm "tree"`:            {WorldSize: 1, Tuning: allreduce.Tuning{Algorithm: "tree"}},
		"the order lists 2 ranks":     {WorldSize: 1, Tuning: allreduce.Tuning{RingOrder: []int{0, 1}}},
		"WorldSize is not set":        {Rank: 1},
		"no launcher was detected":    {Store: rendezvous.NewMemory().Client()},
		"Config.Drivers is empty":     {WorldSize: 1, Drivers: []transport.Driver{}},
		"Config.Drivers[0] is nil":    {WorldSize: 1, Drivers: []transport.Driver{nil}},
		"two drivers named":           {WorldSize: 1, Drivers: []transport.Driver{drivers()["tcp"](), drivers()["tcp"]()}},
		"cannot reduce in rank order": {WorldSize: 3, Store: rendezvous.NewMemory().Client(), Tuning: allreduce.Tuning{Algorithm: "ring"}, ReductionOrder: allreduce.RankOrder},
	} {
		g, err := allreduce.Join(t.Context(), c)
		if err == nil {
			g.Close()
		}
		if !errors.Is(err, allreduce.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", c, err, want)
		}
	}
}

func TestJoinNamesMissingRanks(t *testing.T) {
	leak.Check(t)
	store := rendezvous.NewMemory()
	_, err := allreduce.Join(t.Context(), allreduce.Config{Rank: 1, WorldSize: 4, Store: store.Client(), JoinTimeout: 50 * time.Millisecond, Logger: slog.New(slog.DiscardHandler)})
	require.ErrorContains(t, err, "1 of 4 joined; missing 0, 2, 3")
}

func TestJoinComparesSettings(t *testing.T) {
	leak.Check(t)
	errs := joinAll(t, allreduce.Config{Tuning: allreduce.Tuning{Depth: 2}}, allreduce.Config{Tuning: allreduce.Tuning{Depth: 3}})
	for rank, err := range errs {
		if !errors.Is(err, allreduce.ErrConfigMismatch) || !strings.Contains(err.Error(), "depth: rank 0") || !strings.Contains(err.Error(), "has 2, rank 1") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}
