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

// joinAll joins ranks whose configurations differ, runs a barrier where Join
// works, and returns the errors by rank.
func joinAll(t *testing.T, configs ...allreduce.Config) []error {
	t.Helper()
	store := rendezvous.NewMemory()
	errs := make([]error, len(configs))
	var wg sync.WaitGroup
	for rank, c := range configs {
		wg.Go(func() {
			c.Rank, c.WorldSize, c.Store = rank, len(configs), store.Client()
			if c.Logger == nil {
				c.Logger = slog.New(slog.DiscardHandler)
			}
			defer c.Store.Close()
			g, err := allreduce.Join(t.Context(), c)
			if err == nil {
				err = errors.Join(g.Barrier(t.Context()), g.Close())
			}
			errs[rank] = err
		})
	}
	wg.Wait()
	return errs
}

// TestTransportOrder: ranks that prefer different transports agree all the same.
func TestTransportOrder(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	requireNoErrors(t, joinAll(t, allreduce.Config{Drivers: []transport.Driver{s, n}}, allreduce.Config{Drivers: []transport.Driver{n, s}}))
}

func TestNoTransportInCommon(t *testing.T) {
	leak.Check(t)
	n, s := inproc.NewNetwork(inproc.Config{}), tcp.New(tcp.Config{Listen: "127.0.0.1"})
	for rank, err := range joinAll(t, allreduce.Config{Drivers: []transport.Driver{s}}, allreduce.Config{Drivers: []transport.Driver{n}}) {
		if !errors.Is(err, allreduce.ErrConfigMismatch) || !strings.Contains(err.Error(), "tcp: not on rank 1") {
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

// sandboxed is a driver that the system does not let open.
type sandboxed struct{ transport.Driver }

func (sandboxed) Name() string { return "sandboxed" }

func (sandboxed) Open(context.Context, transport.Identity) (transport.Transport, error) {
	return nil, errors.New("the sandbox has no shared memory")
}

// TestOpenFallback: where a transport does not open, the next one takes its place, and the log says why.
func TestOpenFallback(t *testing.T) {
	leak.Check(t)
	var log bytes.Buffer
	done := drivers()["tcp"]()
	c := allreduce.Config{Drivers: []transport.Driver{sandboxed{done}, done}, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	requireNoErrors(t, joinAll(t, c, c))
	assert.Contains(t, log.String(), "the sandbox has no shared memory")
}

// TestJoinFailureReachesAll: all ranks learn why the Join of one failed, at once.
func TestJoinFailureReachesAll(t *testing.T) {
	leak.Check(t)
	c := allreduce.Config{Drivers: []transport.Driver{noRouteDriver{tcp.New(tcp.Config{Listen: "127.0.0.1"}), 1}}, JoinTimeout: time.Hour}
	for rank, err := range joinAll(t, c, c, c, c, c) {
		if err == nil || !strings.Contains(err.Error(), "no route through the wall") || !strings.Contains(err.Error(), "rank 1 (") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}

// TestRingOrder: a ring order changes who talks to whom, not what is computed, and
// operators that do not commute still go by rank.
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
			return fmt.Errorf("the ranks were applied in the order %d", y[0])
		}
		all := make([]int64, 4)
		if err := allreduce.AllGather(ctx, g, all, []int64{int64(g.Rank())}); err != nil {
			return err
		}
		if want := []int64{0, 1, 2, 3}; !slices.Equal(all, want) {
			return fmt.Errorf("allgather gave %v", all)
		}
		return nil
	}))
}

// TestTokenFromEnvironment: ranks given by the program still take the token from
// where the launcher left it.
func TestTokenFromEnvironment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("secret\n"), 0o600))
	t.Setenv("RINGO_TOKEN_FILE", file)
	errs := joinAll(t, allreduce.Config{}, allreduce.Config{Token: []byte("secret")})
	requireNoErrors(t, errs)
	for rank, err := range joinAll(t, allreduce.Config{JoinTimeout: 2 * time.Second}, allreduce.Config{Token: []byte("other"), JoinTimeout: 2 * time.Second}) {
		assert.ErrorContains(t, err, "token", "rank %d", rank)
	}
}

// TestExitAfterClose: a rank that leaves in peace and exits without closing
// its store does not end the group of those who stay.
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
				client.Drop() // as the end of its process
				close(exited)
				return
			}
			<-exited
			if keys, err := store.List(t.Context(), "world/abort"); len(keys) > 0 {
				errs[rank] = fmt.Errorf("the group was aborted: %v, %v", keys, err)
			}
			g.Close()
			client.Close()
		})
	}
	wg.Wait()
	requireNoErrors(t, errs)
}

// incomparableContext cannot be compared with ==.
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

// TestQueuedCallHonorsContext: a call that waits for its turn ends with its
// context, and the group with it.
func TestQueuedCallHonorsContext(t *testing.T) {
	leak.Check(t)
	done := make(chan struct{})
	errs := runGroup(t, 2, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if g.Rank() == 1 { // never joins in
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

// TestStoreWithoutRank: who says where ranks meet, and not which one this is, has forgotten it.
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
	store := rendezvous.NewMemory()
	errs := make([]error, 2)
	var wg sync.WaitGroup
	for rank := range errs {
		wg.Go(func() {
			c := allreduce.Config{Rank: rank, WorldSize: 2, Store: store.Client(), Tuning: allreduce.Tuning{Depth: 2 + rank}, Logger: slog.New(slog.DiscardHandler)}
			g, err := allreduce.Join(t.Context(), c)
			if err == nil {
				g.Close()
			}
			errs[rank] = err
		})
	}
	wg.Wait()
	for rank, err := range errs {
		if !errors.Is(err, allreduce.ErrConfigMismatch) || !strings.Contains(err.Error(), "depth: rank 0") || !strings.Contains(err.Error(), "has 2, rank 1") {
			t.Errorf("rank %d: %v", rank, err)
		}
	}
}
