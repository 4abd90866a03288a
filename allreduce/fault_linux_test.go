package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// mapProtected returns n elements with the memory protection prot.
func mapProtected(t *testing.T, n, prot int) []float32 {
	t.Helper()
	b, err := unix.Mmap(-1, 0, 4*n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err == nil {
		err = unix.Mprotect(b, prot)
	}
	require.NoError(t, err)
	t.Cleanup(func() { unix.Munmap(b) })
	return mem.SliceOf[float32](b)
}

// TestInaccessibleBuffer checks that an unreadable or read-only buffer does not crash the process,
// and that all ranks blame the rank that passed it.
func TestInaccessibleBuffer(t *testing.T) {
	rnd := testenv.Rand(t)
	configs := map[string]allreduce.Config{"inproc, messages": withAlgorithm(using(drivers()["inproc"]()), "ring")}
	for name, driver := range drivers() {
		configs[name] = allreduce.Config{Drivers: []transport.Driver{driver()}}
	}
	for name, c := range sorted(configs) {
		for access, prot := range sorted(map[string]int{"not readable": unix.PROT_NONE, "read-only": unix.PROT_READ}) {
			for _, ranks := range []int{2, 3} {
				for _, n := range sample(rnd, 2, 1, 500, 5000, 100_000, 1<<20) {
					t.Run(fmt.Sprintf("%s/%s/P=%d/n=%d", name, access, ranks, n), func(t *testing.T) {
						leak.Check(t)
						bad := mapProtected(t, n, prot)
						errs := runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
							x := make([]float32, n)
							if g.Rank() == 1 {
								x = bad
							}
							if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
								return err
							}
							return g.Barrier(ctx) // other ranks may complete the AllReduce before the fault
						})
						for rank, err := range errs {
							var e *allreduce.RankError
							if !errors.As(err, &e) || e.Rank != 1 || !strings.Contains(err.Error(), "cannot be read or written") {
								t.Errorf("rank %d: %v", rank, err)
							}
						}
					})
				}
			}
		}
	}
}
