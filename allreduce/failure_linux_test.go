package allreduce_test

import (
	"context"
	"fmt"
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
	require.NoError(t, err)
	t.Cleanup(func() { unix.Munmap(b) })

	require.NoError(t, unix.Mprotect(b, prot))
	return mem.SliceOf[float32](b)
}

// TestInaccessibleBuffer checks that an unreadable or read-only buffer does not crash the process,
// and that all ranks blame the rank that passed it.
func TestInaccessibleBuffer(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	configs := map[string]allreduce.Config{"inproc, messages": withAlgorithm(using(inprocDriver()), "ring")}
	for name, driver := range drivers() {
		configs[name] = using(driver())
	}
	protections := map[string]int{"not readable": unix.PROT_NONE, "read-only": unix.PROT_READ}

	for name, c := range sorted(configs) {
		for access, prot := range sorted(protections) {
			for _, ranks := range []int{2, 3} {
				for _, n := range sample(rnd, 1, []int{1, 500, 5000, 100_000, 1 << 20}) {
					t.Run(fmt.Sprintf("%s/%s/P=%d/n=%d", name, access, ranks, n), func(t *testing.T) {
						leak.Check(t)
						checkInaccessibleBuffer(t, ranks, c, mapProtected(t, n, prot))
					})
				}
			}
		}
	}
}

func checkInaccessibleBuffer(t *testing.T, ranks int, c allreduce.Config, inaccessible []float32) {
	const culprit = 1
	errs := runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, len(inaccessible))
		if g.Rank() == culprit {
			x = inaccessible
		}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		return g.Barrier(ctx) // other ranks may complete the AllReduce before the fault
	})

	for rank, err := range errs {
		assertBlames(t, err, culprit, "rank %d", rank)
		assert.ErrorContains(t, err, "cannot be read or written", "rank %d", rank)
	}
}

// TestStalledRankResumes stalls a rank in a collective. The other ranks must return within a second
// of being canceled, and then reuse their buffers. When the rank resumes, it must fail without
// modifying those buffers.
func TestStalledRankResumes(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	const n = 1 << 18
	for _, ranks := range sample(testenv.Rand(t), 1, []int{2, 3}) {
		for _, buffer := range []string{"shared", "private"} {
			t.Run(fmt.Sprintf("P=%d/%s", ranks, buffer), func(t *testing.T) {
				s := &stall{began: make(chan struct{}), ended: make(chan struct{})}
				s.reused.Add(ranks - 1)

				errs := runGroup(t, ranks, using(shmDriver()), func(ctx context.Context, g *allreduce.Group) error {
					x := make([]float32, n)
					if buffer == "shared" {
						shared, err := allreduce.Alloc[float32](g, n)
						if err != nil {
							return err
						}
						defer allreduce.Free(g, shared)
						x = shared
					}

					if g.Rank() == 1 {
						return s.runStalledRank(ctx, g, x)
					}
					return s.runOtherRank(ctx, t, g, x)
				})

				for rank, err := range errs {
					assert.ErrorIs(t, err, allreduce.ErrAborted, "rank %d", rank)
				}
			})
		}
	}
}

// A stall coordinates the ranks of TestStalledRankResumes. Its events happen in the order of the fields.
type stall struct {
	beganAt time.Time      // valid once began is closed
	began   chan struct{}  // the stalled rank is blocked in its operator
	reused  sync.WaitGroup // the other ranks have returned and overwritten their buffers
	ended   chan struct{}  // the stalled rank has resumed and returned
}

func (s *stall) runStalledRank(ctx context.Context, g *allreduce.Group, x []float32) error {
	defer close(s.ended)
	stallOnce := sync.OnceFunc(func() {
		s.beganAt = time.Now()
		close(s.began)
		s.reused.Wait()
	})

	sum := reduce.Func("sum", true, func(in, inout []float32) {
		stallOnce()
		addTo(in, inout)
	})
	return allreduce.AllReduce(ctx, g, x, sum)
}

// runOtherRank returns the error of its AllReduce.
func (s *stall) runOtherRank(ctx context.Context, t *testing.T, g *allreduce.Group, x []float32) error {
	untilStall, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		<-s.began
		cancel()
	}()
	err := allreduce.AllReduce(untilStall, g, x, reduce.Func("sum", true, addTo[float32]))
	<-s.began
	assert.LessOrEqual(t, time.Since(s.beganAt), testenv.TimeLimit(time.Second), "time until rank %d returned", g.Rank())

	const mark = -5
	for i := range x {
		x[i] = mark
	}
	s.reused.Done()

	<-s.ended
	if i := indexOfOther(x, mark); i >= 0 {
		t.Errorf("element %d of rank %d was overwritten with %v", i, g.Rank(), x[i])
	}
	return err
}
