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
	number = flag.Int("n", 300, "faults to inject")
	seed   = flag.Uint64("seed", 0, "the first fault's seed, which says all about it; 0: any. The others have the next ones")
	atOnce = flag.Int("j", 6, "jobs at a time")
	folder = flag.String("o", "out/faults", "folder for faults.jsonl, a line for each, and for what the ranks of failed ones printed")
)

func main() {
	if job.Called() {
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
	if err := testhosts.Possible(); err != nil {
		return false, err
	}
	if *seed == 0 {
		*seed = rand.Uint64N(1e9)
	}
	if err := os.MkdirAll(*folder, 0o755); err != nil {
		return false, err
	}
	lines, err := os.Create(filepath.Join(*folder, "faults.jsonl"))
	if err != nil {
		return false, err
	}
	defer lines.Close()
	fmt.Printf("%d faults from seed %d, %d jobs at a time\n", *number, *seed, *atOnce)
	var all []result
	for r := range trials(ctx) {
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
	return table(os.Stdout, all), nil
}

// trials runs all trials, several at a time.
func trials(ctx context.Context) <-chan result {
	seeds, results := make(chan uint64), make(chan result)
	go func() {
		defer close(seeds)
		for i := range *number {
			select {
			case seeds <- *seed + uint64(i):
			case <-ctx.Done():
				return
			}
		}
	}()
	var workers sync.WaitGroup
	for range *atOnce {
		workers.Go(func() {
			for s := range seeds {
				results <- try(ctx, s)
			}
		})
	}
	go func() { workers.Wait(); close(results) }()
	return results
}
