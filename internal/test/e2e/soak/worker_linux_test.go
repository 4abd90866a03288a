package soak

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// A plan configures the ranks.
type plan struct {
	Seed     uint64
	Duration time.Duration // the minimum; there are also at least minRounds rounds
	TLS      bool          // use TCP with TLS instead of the default transports
}

// worker is the state of a rank.
type worker struct {
	*harness.Worker
	world *allreduce.Group // replaced in every round
	pair  *allreduce.Group // of the permanent ranks, and nil on the others; never replaced
}

// runRounds is the workload.
func runRounds(ctx context.Context, hw *harness.Worker, p plan) error {
	w := &worker{Worker: hw}
	if err := w.joinGroups(ctx, p.TLS); err != nil {
		return err
	}

	const finished = 0
	start := time.Now()
	for round := 1; ; round++ {
		// Rank 0 decides when to finish, and tells a replacement which round it is.
		message := []int{round}
		if round > minRounds && time.Since(start) > p.Duration {
			message[0] = finished
		}
		if err := allreduce.Broadcast(ctx, w.world, message, 0); err != nil {
			return err
		}
		round = message[0]
		if round == finished {
			return w.world.Close()
		}

		random := rand.New(rand.NewPCG(p.Seed, uint64(round))) // the same on all ranks
		if err := w.runRound(ctx, random); err != nil {
			return err
		}
	}
}

func (w *worker) joinGroups(ctx context.Context, tls bool) error {
	var c allreduce.Config
	if tls { // connections from 127.0.0.1 to 127.0.0.2 count as leaving the host
		c.Drivers = []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.2"})}
	}

	var err error
	w.world, err = w.Join(ctx, c)
	if err != nil {
		return err
	}
	if w.world.Rank() >= permanentRanks {
		return nil
	}

	c.Name = "pair"
	c.Rank = w.world.Rank()
	c.WorldSize = permanentRanks

	// By default, a trial can add sockets in any round, and they stay open as long as their group. That would
	// look like a leak in the pair. The other groups end with each round, so theirs must be closed.
	c.Tuning.Conns = 1

	w.pair, err = w.Join(ctx, c)
	return err
}

// runRound uses all groups, and then replaces a random rank.
func (w *worker) runRound(ctx context.Context, random *rand.Rand) error {
	victim := permanentRanks + random.IntN(ranks-permanentRanks)
	closesFirst := random.IntN(2) == 0

	if err := w.useGroups(ctx, random); err != nil {
		return err
	}
	// The victim must not die while another rank is still working. Unlike a Barrier, Agree succeeds on
	// the slower ranks even if the victim then aborts the group.
	if _, err := w.world.Agree(ctx, 0); err != nil {
		return err
	}

	if w.world.Rank() == victim {
		if closesFirst {
			w.world.Close()
		}
		harness.Crash()
	}
	if err := allreduce.AllReduce(ctx, w.world, make([]int32, 1<<16), reduce.Sum); err == nil {
		return errors.New("a collective succeeded without a rank")
	}
	return w.restoreWorld(ctx)
}

// useGroups runs operations on the world, on a temporary half of it and on the pair. A permanent rank
// then reports its usage.
func (w *worker) useGroups(ctx context.Context, random *rand.Rand) error {
	half, err := w.world.Split(ctx, w.world.Rank()%2, 0)
	if err != nil {
		return err
	}
	if err := runOperations(ctx, w.world, random); err != nil {
		return err
	}
	if err := runOperations(ctx, half, random); err != nil {
		return err
	}
	if err := half.Close(); err != nil {
		return err
	}

	// The pair comes last, because it draws random numbers that the other ranks do not.
	if w.pair == nil {
		return nil
	}
	if err := runOperations(ctx, w.pair, random); err != nil {
		return err
	}
	sample, err := currentUsage()
	if err != nil {
		return err
	}
	return w.Report(sample)
}

// restoreWorld removes the dead rank and waits for its replacement.
func (w *worker) restoreWorld(ctx context.Context) error {
	shrunk, err := w.world.Shrink(ctx)
	if err != nil {
		return err
	}
	if err := w.switchWorld(shrunk); err != nil {
		return err
	}

	for w.world.Size() < ranks {
		<-time.After(5 * time.Millisecond)
		grown, err := w.world.Grow(ctx)
		if err != nil {
			return err
		}
		if err := w.switchWorld(grown); err != nil {
			return err
		}
	}
	return nil
}

// switchWorld replaces w.world with next, which may be the same group.
func (w *worker) switchWorld(next *allreduce.Group) error {
	previous := w.world
	w.world = next
	if previous == next {
		return nil
	}
	return previous.Close()
}

// runOperations runs blocking, started and persistent operations of a random size. All inputs are ones.
func runOperations(ctx context.Context, g *allreduce.Group, random *rand.Rand) error {
	size := g.Size()
	block := 1 + random.IntN(1<<random.IntN(17)) // up to 65,536 elements, with every scale equally likely
	ones := slices.Repeat([]int32{1}, size*block)
	allocated, err := allreduce.Alloc[int32](g, len(ones))
	if err != nil {
		return err
	}
	sum, err := g.Prepare(allreduce.AllReduceRequest(allocated, ones, reduce.Sum))
	if err != nil {
		return err
	}

	next := (g.Rank() + 1) % size
	previous := (g.Rank() + size - 1) % size
	requests := []allreduce.Request{
		allreduce.AllToAllRequest(allocated, ones),
		allreduce.AllGatherRequest(ones, allocated[:block]),
		allreduce.ReduceScatterRequest(allocated[:block], ones, reduce.Max),
		allreduce.BroadcastRequest(ones, ones, random.IntN(size)),
		allreduce.Batch(allreduce.SendRequest(ones, next), allreduce.RecvRequest(allocated, previous)),
	}
	for _, request := range requests {
		if err := runBothWays(ctx, g, request); err != nil {
			return err
		}

		// The sum also shows whether the request has left the ones intact.
		if err := sum.Run(ctx); err != nil {
			return err
		}
		if slices.Min(allocated) != int32(size) || slices.Max(allocated) != int32(size) {
			return errors.New("wrong sum")
		}
		copy(allocated, ones) // the AllGather takes its input from allocated
	}

	if err := sum.Close(); err != nil {
		return err
	}
	return allreduce.Free(g, allocated)
}

// runBothWays runs request asynchronously, and then again as a blocking call.
func runBothWays(ctx context.Context, g *allreduce.Group, request allreduce.Request) error {
	work, err := g.Start(ctx, request)
	if err != nil {
		return err
	}
	if err := work.Wait(ctx); err != nil {
		return err
	}
	return g.Do(ctx, request)
}

// usage holds the amount of each resource, by name.
type usage map[string]int

// currentUsage measures this process after a garbage collection.
func currentUsage() (usage, error) {
	debug.FreeOSMemory()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)

	eventfds, descriptors, err := countDescriptors()
	if err != nil {
		return nil, err
	}
	mappings, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		return nil, err
	}
	statm, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return nil, err
	}
	var mappedPages, residentPages int
	if _, err := fmt.Sscan(string(statm), &mappedPages, &residentPages); err != nil {
		return nil, err
	}

	return usage{
		"descriptors":  descriptors,
		"eventfds":     eventfds,
		"goroutines":   runtime.NumGoroutine(),
		"mappings":     bytes.Count(mappings, []byte("\n")),
		"heap KiB":     int(stats.HeapAlloc / 1024),
		"resident KiB": residentPages * os.Getpagesize() / 1024,
	}, nil
}

// countDescriptors returns the number of open eventfds, and that of all other file descriptors.
func countDescriptors() (eventfds, others int, err error) {
	entries, err := os.ReadDir("/proc/self/fd")
	for _, entry := range entries {
		target, _ := os.Readlink("/proc/self/fd/" + entry.Name()) // that of ReadDir itself is closed by now
		if target == "anon_inode:[eventfd]" {
			eventfds++
		} else {
			others++
		}
	}
	return eventfds, others, err
}
