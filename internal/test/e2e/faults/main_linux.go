// Command faults injects overlapping faults into jobs on emulated hosts and follows them through
// recovery, with the standalone store and with etcd. It fails on a split brain, a hang, a wrong result or
// the loss of a healthy rank. It then measures the recovery time. The seed determines the faults, but
// not how the processes are scheduled.
//
// It needs ringo and faultworker in its own directory; run it with "make test-faults".
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

var (
	numFaults   = flag.Int("n", 500, "number of faults to inject")
	seed        = flag.Uint64("seed", 0, "seed of the first job, incremented for each further one (0 picks a random seed)")
	parallelism = flag.Int("j", 10, "number of jobs to run in parallel")
	latency     = flag.Bool("latency", true, "measure the recovery time")
	outDir      = flag.String("o", "out/faults", "directory for the logs of failed jobs")
)

const faultsPerJob = 10

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "faults:", err)
		os.Exit(1)
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := errors.Join(testhosts.CheckSupport(), etcdtest.Available(), os.MkdirAll(*outDir, 0o755)); err != nil {
		return err
	}
	*seed = cmp.Or(*seed, rand.Uint64N(1e9))
	fmt.Printf("%d faults from seed %d, %d jobs at a time, peer timeout %v\n", *numFaults, *seed, *parallelism, peerTimeout)
	c := campaign{survived: map[string]map[string]int{standalone: {}, etcd: {}}}
	var jobs sync.WaitGroup
	slots := make(chan struct{}, *parallelism)
	for i := 0; i*faultsPerJob < *numFaults && ctx.Err() == nil; i++ {
		slots <- struct{}{}
		jobs.Go(func() {
			c.run(ctx, *seed+uint64(i), min(faultsPerJob, *numFaults-i*faultsPerJob))
			<-slots
		})
	}
	jobs.Wait()
	err := c.summarize()
	if *latency && ctx.Err() == nil {
		err = errors.Join(err, measureLatency(ctx))
	}
	return errors.Join(err, context.Cause(ctx))
}

// A campaign collects the results of jobs.
type campaign struct {
	mu       sync.Mutex
	survived map[string]map[string]int // by store and fault
	failures int
}

// run injects n faults into the job that seed determines.
func (c *campaign) run(ctx context.Context, seed uint64, n int) {
	store := []string{standalone, etcd}[seed%2]
	var survived, last []string
	err := runJob(ctx, fmt.Sprint(seed), seed, store, 4, func(j *job) {
		j.start(4 + j.random.IntN(4))
		for len(survived) < n && j.ctx.Err() == nil {
			if last = j.runRound(min(1+j.random.IntN(4), n-len(survived))); j.ctx.Err() == nil {
				survived = append(survived, last...)
			}
		}
		j.stop()
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range survived {
		c.survived[store][name]++
		c.survived[store]["all"]++
	}
	if err != nil && ctx.Err() == nil {
		c.failures++
		fmt.Printf("%s, after %q: %v\n  to repeat: make test-faults FAULTS=%d SEED=%d\n", store, last, err, n, seed)
	}
}

// summarize prints a Markdown table and returns an error if any job failed.
func (c *campaign) summarize() error {
	fmt.Println("\n| Faults survived | Standalone | etcd |\n| --- | ---: | ---: |")
	for _, f := range slices.Concat(openingFaults, faults, []fault{{name: "all"}}) {
		fmt.Printf("| %s | %d | %d |\n", f.name, c.survived[standalone][f.name], c.survived[etcd][f.name])
	}
	if c.failures > 0 {
		return fmt.Errorf("%d jobs failed", c.failures)
	}
	return nil
}
