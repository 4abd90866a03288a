// Command faults injects faults into running jobs, by seed, and checks what the healthy ranks say: how soon, and about whom. It
// prints a table, and exits with 1 when a bound is broken. The jobs run on hosts made of namespaces, several at a time.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"sync"

	"github.com/ringo-ccl/ringo/internal/e2e/job"
	"github.com/ringo-ccl/ringo/internal/testhosts"
)

var (
	numFaults   = flag.Int("n", 300, "faults to inject")
	seed        = flag.Uint64("seed", 0, "the first fault's seed, which says all about it; 0: any. The others have the next ones")
	parallelism = flag.Int("j", 6, "jobs at a time")
	outDir      = flag.String("o", "out/faults", "folder for faults.jsonl, a line for each, and for what the ranks of failed ones printed")
)

func main() {
	if job.IsRank() {
		os.Exit(job.Main())
	}
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ok, err := run(ctx)
	if err != nil {
		fmt.Fprintln(os.Stderr, "faults:", err)
		os.Exit(2)
	}
	if !ok {
		os.Exit(1)
	}
}

// run injects the faults, and reports whether all bounds held.
func run(ctx context.Context) (ok bool, err error) {
	if err := testhosts.CheckSupport(); err != nil {
		return false, err
	}
	if *seed == 0 {
		*seed = rand.Uint64N(1e9)
	}
	if err := os.MkdirAll(*outDir, 0o755); err != nil {
		return false, err
	}
	lines, err := os.Create(filepath.Join(*outDir, "faults.jsonl"))
	if err != nil {
		return false, err
	}
	defer lines.Close()
	fmt.Printf("%d faults from seed %d, %d jobs at a time\n", *numFaults, *seed, *parallelism)
	var all []result
	for r := range runTrials(ctx) {
		all = append(all, r)
		if err := json.NewEncoder(lines).Encode(r); err != nil {
			return false, err
		}
		if !r.ok() {
			fmt.Printf("\n%s\n  again: make test-faults FAULTS=1 SEED=%d\n", r, r.Seed)
		}
	}
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	return printSummary(os.Stdout, all), nil
}

// runTrials runs all trials, several at a time.
func runTrials(ctx context.Context) <-chan result {
	seeds, results := make(chan uint64), make(chan result)
	go func() {
		defer close(seeds)
		for i := range *numFaults {
			select {
			case seeds <- *seed + uint64(i):
			case <-ctx.Done():
				return
			}
		}
	}()
	var workers sync.WaitGroup
	for range *parallelism {
		workers.Go(func() {
			for s := range seeds {
				results <- runTrial(ctx, s)
			}
		})
	}
	go func() { workers.Wait(); close(results) }()
	return results
}
