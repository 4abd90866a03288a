package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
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
		configs[name] = using(driver())
	}
	for name, c := range sorted(configs) {
		for access, prot := range sorted(map[string]int{"not readable": unix.PROT_NONE, "read-only": unix.PROT_READ}) {
			for _, ranks := range []int{2, 3} {
				for _, n := range sample(rnd, 1, 1, 500, 5000, 100_000, 1<<20) {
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

// TestStalledRankResumes stalls a rank in a collective. The other ranks must return within a second
// of being canceled, and then reuse their buffers. When the rank resumes, it must fail without
// modifying those buffers.
func TestStalledRankResumes(t *testing.T) {
	leak.Check(t)
	const n, mark = 1 << 18, float32(-5)
	for _, ranks := range sample(testenv.Rand(t), 1, 2, 3) {
		for _, buffer := range []string{"shared", "private"} {
			t.Run(fmt.Sprintf("P=%d/%s", ranks, buffer), func(t *testing.T) {
				stalled, resume, finished := make(chan struct{}), make(chan struct{}), make(chan struct{})
				var since time.Time
				var inUse sync.WaitGroup
				inUse.Add(ranks - 1)
				errs := runGroup(t, ranks, using(drivers()["shm"]()), func(ctx context.Context, g *allreduce.Group) error {
					x := make([]float32, n)
					if buffer == "shared" {
						var err error
						if x, err = allreduce.Alloc[float32](g, n); err != nil {
							return err
						}
						defer allreduce.Free(g, x)
					}
					first := true
					op := reduce.Func("sum", true, func(in, inout []float32) {
						if g.Rank() == 1 && first {
							since = time.Now()
							close(stalled)
							<-resume
						}
						first = false
						for i := range in {
							inout[i] += in[i]
						}
					})
					if g.Rank() == 1 {
						defer close(finished)
						return allreduce.AllReduce(ctx, g, x, op)
					}
					inCall, cancel := context.WithCancel(ctx)
					defer cancel()
					go func() {
						<-stalled
						cancel()
					}()
					err := allreduce.AllReduce(inCall, g, x, op)
					<-stalled
					if took := time.Since(since); took > time.Second {
						t.Errorf("rank %d returned after %v, want at most 1s", g.Rank(), took)
					}
					for i := range x {
						x[i] = mark
					}
					inUse.Done()
					if inUse.Wait(); g.Rank() == 0 {
						close(resume)
					}
					<-finished
					for i := range x {
						if x[i] != mark {
							return fmt.Errorf("element %d of rank %d was overwritten with %v", i, g.Rank(), x[i])
						}
					}
					return err
				})
				for rank, err := range errs {
					assert.True(t, errors.Is(err, allreduce.ErrAborted), "rank %d: %v", rank, err)
				}
			})
		}
	}
}
