package soak

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

var (
	duration = flag.Duration("duration", 0, "minimum duration of the test")
	seed     = flag.Uint64("seed", 0, "in a rank: seed of the workload")
	useTLS   = flag.Bool("tls", false, "in a rank: use TCP with TLS instead of the default transports")
)

// In each round, the ranks run a mixed workload, and then one that is not permanent is replaced.
const (
	ranks, permanent = 4, 2
	minRounds        = 24
)

// tolerance is the allowed growth of each resource. Mappings vary with the threads of the Go runtime,
// and the heap grows until the plan cache of the permanent group is full.
var tolerance = map[string]int{"descriptors": 0, "goroutines": 0, "mappings": 32, "heap KiB": 1024, "resident KiB": 16384}

func TestSoak(t *testing.T) {
	testenv.Long(t)
	for _, mode := range []string{"tls=false", "tls=true"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			for rank, output := range runJob(t, "-"+mode, fmt.Sprint("-duration=", *duration), fmt.Sprint("-seed=", testenv.Rand(t).Uint64())) {
				checkGrowth(t, rank, output)
			}
		})
	}
}

// runJob restarts the ranks that kill themselves, and returns the output of the permanent ones.
func runJob(t *testing.T, args ...string) [][]byte {
	token, dumps := auth.NewToken(), t.TempDir()
	store, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{Token: []byte(token), Job: "soak"})
	require.NoError(t, err)
	defer store.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	outputs := make([][]byte, ranks)
	var wg sync.WaitGroup
	for rank := range ranks {
		wg.Go(func() {
			for restart := true; restart && ctx.Err() == nil; {
				cmd := exec.CommandContext(ctx, os.Args[0], args...)
				cmd.Env = append(os.Environ(), "RINGO_JOB=soak", "RINGO_STORE=ringo://"+store.Addr(), "RINGO_TOKEN="+token, "RINGO_LOG=warn",
					"RINGO_DUMP_DIR="+dumps, fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", ranks))
				cmd.Stderr = t.Output()
				output, err := cmd.Output()
				outputs[rank], restart = output, rank >= permanent && fmt.Sprint(err) == "signal: killed"
				if !restart && !assert.NoError(t, err, "rank %d", rank) {
					cancel()
				}
			}
		})
	}
	wg.Wait()
	return outputs[:permanent]
}

// checkGrowth compares the second quarter of the rounds with the last. A leak raises even the minimum,
// whereas resources that are still being released do not.
func checkGrowth(t *testing.T, rank int, output []byte) {
	series := map[string][]int{}
	for line := range bytes.Lines(output) {
		var sample map[string]int
		require.NoError(t, json.Unmarshal(line, &sample))
		for name, value := range sample {
			series[name] = append(series[name], value)
		}
	}
	for name, allowed := range tolerance {
		values := series[name]
		n := len(values)
		require.GreaterOrEqual(t, n, minRounds)
		early, late := values[n/4:n/2], values[n*3/4:]
		t.Logf("rank %d, %d rounds, %s: %d-%d, then %d-%d", rank, n, name,
			slices.Min(early), slices.Max(early), slices.Min(late), slices.Max(late))
		assert.LessOrEqual(t, slices.Min(late), slices.Max(early)+allowed, "rank %d: %s", rank, name)
	}
}

func TestMain(m *testing.M) {
	if flag.Parse(); os.Getenv("RINGO_JOB") != "soak" {
		os.Exit(m.Run())
	}
	if err := runRank(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runRank(ctx context.Context) error {
	var c allreduce.Config
	if *useTLS { // connections from 127.0.0.1 to 127.0.0.2 count as leaving the host
		c.Drivers = []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.2"})}
	}
	g, err := allreduce.Join(ctx, c)
	var pair *allreduce.Group // of the permanent ranks; never replaced
	if err == nil && g.Rank() < permanent {
		c.Name, c.Rank, c.WorldSize = "pair", g.Rank(), permanent
		pair, err = allreduce.Join(ctx, c)
	}
	for round, start := []int{1}, time.Now(); err == nil; round[0]++ {
		if round[0] > minRounds && time.Since(start) > *duration {
			round[0] = 0
		}
		if err := allreduce.Broadcast(ctx, g, round, 0); err != nil || round[0] == 0 {
			return errors.Join(err, g.Close())
		}
		g, err = runRound(ctx, g, pair, rand.New(rand.NewPCG(*seed, uint64(round[0]))))
	}
	return err
}

func runRound(ctx context.Context, g, pair *allreduce.Group, r *rand.Rand) (*allreduce.Group, error) {
	victim, graceful := permanent+r.IntN(ranks-permanent), r.IntN(2) == 0
	half, err := g.Split(ctx, g.Rank()%2, 0)
	if err != nil {
		return nil, err
	}
	if err = errors.Join(work(ctx, g, r), work(ctx, half, r), half.Close()); pair != nil {
		err = errors.Join(err, work(ctx, pair, r), printSample())
	}
	if _, agreeErr := g.Agree(ctx, 0); err != nil || agreeErr != nil {
		return nil, errors.Join(err, agreeErr)
	}
	if g.Rank() == victim {
		if graceful {
			g.Close()
		}
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}
	if allreduce.AllReduce(ctx, g, make([]int32, 1<<16), reduce.Sum) == nil {
		return nil, errors.New("a collective succeeded without a rank")
	}
	for next, err := g.Shrink(ctx); ; next, err = g.Grow(ctx) {
		if next != g {
			err = errors.Join(err, g.Close())
		}
		if g = next; err != nil || g.Size() == ranks {
			return g, err
		}
		<-time.After(5 * time.Millisecond)
	}
}

// work runs blocking, started and persistent operations of random sizes.
func work(ctx context.Context, g *allreduce.Group, r *rand.Rand) error {
	size, block := g.Size(), 1+r.IntN(1<<r.IntN(17))
	x := slices.Repeat([]int32{1}, size*block)
	y, err := allreduce.Alloc[int32](g, len(x))
	if err != nil {
		return err
	}
	sum, err := g.Prepare(allreduce.AllReduceRequest(y, x, reduce.Sum))
	if err != nil {
		return err
	}
	for _, request := range []allreduce.Request{
		allreduce.AllToAllRequest(y, x),
		allreduce.AllGatherRequest(x, y[:block]),
		allreduce.ReduceScatterRequest(y[:block], x, reduce.Max),
		allreduce.BroadcastRequest(x, x, r.IntN(size)),
		allreduce.Batch(allreduce.SendRequest(x, (g.Rank()+1)%size), allreduce.RecvRequest(y, (g.Rank()+size-1)%size)),
	} {
		w, err := g.Start(ctx, request)
		if err == nil {
			err = errors.Join(w.Wait(ctx), g.Do(ctx, request), sum.Run(ctx))
		}
		if err != nil {
			return err
		}
		if slices.Min(y) != int32(size) || slices.Max(y) != int32(size) {
			return errors.New("wrong sum")
		}
		copy(y, x)
	}
	return errors.Join(sum.Close(), allreduce.Free(g, y))
}

func printSample() error {
	var stats runtime.MemStats
	debug.FreeOSMemory()
	runtime.ReadMemStats(&stats)
	descriptors, err1 := os.ReadDir("/proc/self/fd")
	mappings, err2 := os.ReadFile("/proc/self/maps")
	statm, err3 := os.ReadFile("/proc/self/statm")
	var virtual, resident int
	_, err4 := fmt.Sscan(string(statm), &virtual, &resident)
	return errors.Join(err1, err2, err3, err4, json.NewEncoder(os.Stdout).Encode(map[string]int{
		"descriptors": len(descriptors), "goroutines": runtime.NumGoroutine(), "mappings": bytes.Count(mappings, []byte("\n")),
		"heap KiB": int(stats.HeapAlloc >> 10), "resident KiB": resident * os.Getpagesize() >> 10,
	}))
}
