package bench_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// printer is the Reporter of rank 0. It prints only deterministic fields.
type printer struct{}

func (printer) Begin(o bench.Operation) { fmt.Println("measuring", o) }
func (printer) Iteration(int)           {}
func (printer) Row(r bench.Result) {
	wrong := r.InPlace.Wrong() + r.OutOfPlace.Wrong()
	fmt.Printf("%d bytes of %s, %s: %d wrong of %d\n", r.Size, r.Type, r.Op, wrong, r.Checked)
}

// quiet is the Reporter of the other ranks.
type quiet struct{ printer }

func (quiet) Begin(bench.Operation) {}
func (quiet) Row(bench.Result)      {}

// This example benchmarks AllReduce on two ranks in one process.
func Example() {
	config := bench.Config{
		Operations: []bench.Operation{bench.AllReduce},
		Types:      []reduce.Type{reduce.BF16},
		Ops:        []reduce.Op{reduce.Avg},
		Sizes:      bench.Sizes{First: 1 << 10, Last: 64 << 10, Factor: 8},
		Iterations: 5,
		WarmUp:     1,
		Check:      true,
		Mode:       bench.Throughput,
		Seed:       1,
	}

	store := rendezvous.NewMemory()
	drivers := []transport.Driver{inproc.NewNetwork(inproc.Config{})}
	runRank := func(ctx context.Context, rank int, reporter bench.Reporter) error {
		g, err := allreduce.Join(ctx, allreduce.Config{Rank: rank, WorldSize: 2, Store: store, Drivers: drivers})
		if err != nil {
			return err
		}
		_, err = bench.Run(ctx, bench.FromGroup(g), config, reporter, slog.Default())
		return errors.Join(err, g.Close())
	}

	var ranks sync.WaitGroup
	for rank, reporter := range []bench.Reporter{printer{}, quiet{}} {
		ranks.Go(func() {
			if err := runRank(context.Background(), rank, reporter); err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		})
	}
	ranks.Wait()
	// Output:
	// measuring allreduce
	// 1024 bytes of bfloat16, avg: 0 wrong of 2048
	// 8192 bytes of bfloat16, avg: 0 wrong of 16384
	// 65536 bytes of bfloat16, avg: 0 wrong of 131072
}
