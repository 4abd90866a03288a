package allreduce_test

// The tests in this file use no sockets, and pass on every operating system. Their names start with
// TestPlatform, which selects them on Windows.

import (
	"context"
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// runInProcess runs f on three ranks, with the default drivers and then with the inproc driver alone.
func runInProcess(t *testing.T, f rankFunc) {
	t.Helper()
	leak.Check(t)
	for _, c := range []allreduce.Config{{}, using(inprocDriver())} {
		requireNoErrors(t, runRanks(t, sameConfigs(3, c), f))
	}
}

func TestPlatformCollectives(t *testing.T) {
	runInProcess(t, func(ctx context.Context, g *allreduce.Group) error {
		assert.Equal(t, "inproc", g.Info().Transport)
		for _, name := range collectiveNames {
			if err := callCollective[float32](ctx, g, name, callArgs{count: 100_000, op: reduce.Sum}); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		return checkBasicCollectives(ctx, g)
	})
}

func TestPlatformAlloc(t *testing.T) {
	runInProcess(t, func(ctx context.Context, g *allreduce.Group) error {
		x, err := allreduce.Alloc[int](g, 1<<18)
		if err != nil {
			return err
		}
		defer allreduce.Free(g, x)

		return checkSum(ctx, g, x, 1)
	})
}

func TestPlatformFlightRecord(t *testing.T) {
	dir := testenv.TempDir(t)
	configs := sameConfigs(2, allreduce.Config{DumpDir: dir})
	ops := []reduce.Op{reduce.Sum, reduce.Max}
	errs := runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]float32, 10), ops[g.Rank()])
	})
	for _, err := range errs {
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
	}

	awaitDumps(t, dir, 2)
}

// unsupportedTCP returns the TCP driver on Windows, and a driver that fails in the same way elsewhere.
func unsupportedTCP() transport.Driver {
	if runtime.GOOS == "windows" {
		return tcpDriver()
	}
	return fakeDriver{"tcp", fmt.Errorf("%w: use WSL 2", transport.ErrNotSupported)}
}

// TestPlatformUnsupportedTransport checks that every rank learns the cause and the fix, including ranks
// that only receive the error from a peer.
func TestPlatformUnsupportedTransport(t *testing.T) {
	// Ranks on different inproc networks are like ranks in different processes.
	cases := map[string][]allreduce.Config{
		"requested by all ranks": {using(unsupportedTCP()), using(unsupportedTCP())},
		"requested by one rank":  {using(inprocDriver()), using(unsupportedTCP())},
		"separate processes":     {using(inprocDriver(), unsupportedTCP()), using(inprocDriver(), unsupportedTCP())},
	}
	for name, configs := range cases {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			for rank, err := range joinAll(t, configs...) {
				assert.ErrorIs(t, err, allreduce.ErrNotSupported, "rank %d", rank)
				assert.ErrorContains(t, err, "WSL 2", "rank %d", rank)
			}
		})
	}
}
