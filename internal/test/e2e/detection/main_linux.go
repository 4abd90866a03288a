// Command detection injects seeded faults into jobs with an embedded store and checks that the healthy
// ranks fail promptly and identify the right rank. It prints a summary table and exits with status
// 1 if any trial fails.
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

	"github.com/ringo-ccl/ringo/internal/test/e2e/job"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

var (
	numFaults   = flag.Int("n", 300, "number of faults to inject")
	seed        = flag.Uint64("seed", 0, "seed of the first trial, incremented for each further one (0 picks a random seed)")
	parallelism = flag.Int("j", 6, "number of trials to run in parallel")
	outDir      = flag.String("o", "out/detection", "output directory for faults.jsonl and the logs of failed trials")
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
		fmt.Fprintln(os.Stderr, "detection:", err)
		os.Exit(2)
	}
	if !ok {
		os.Exit(1)
	}
}

// run runs the trials and reports whether all passed.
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
			fmt.Printf("\n%s\n  to reproduce: make test-detection FAULTS=1 SEED=%d\n", r, r.Seed)
		}
	}
	if ctx.Err() != nil {
		return false, context.Cause(ctx)
	}
	return printSummary(os.Stdout, all), nil
}

// runTrials runs the trials in parallel. It closes the returned channel after the last result.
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
