// Command job is a rank of the jobs that the browser tests look at. Rank 0 prints the address of a viewer.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/observe/view"
	"github.com/ringo-ccl/ringo/reduce"
)

// warmSteps is the number of steps that the jobs run before they offer the viewer.
const warmSteps = 5

func main() {
	scenarios := map[string]func(context.Context) error{
		"straggler": trainWithStraggler,
		"hang":      func(ctx context.Context) error { return loseRank(ctx, readDataset) },
		"killed":    func(ctx context.Context) error { return loseRank(ctx, die) },
		"late":      func(ctx context.Context) error { return arriveLate(ctx, 200, 1<<18, 20*time.Millisecond) },
		"long":      func(ctx context.Context) error { return arriveLate(ctx, 600, 1<<10, 5*time.Millisecond) },
	}
	if len(os.Args) != 2 || scenarios[os.Args[1]] == nil {
		log.Fatal("usage: job straggler|hang|killed|late|long")
	}
	if err := scenarios[os.Args[1]](context.Background()); err != nil {
		log.Fatal(err)
	}
}

func attach(ctx context.Context) error {
	url, err := view.Attach(ctx, nil)
	if err != nil {
		return err
	}
	_, err = fmt.Println(url)
	return err
}

// trainWithStraggler trains forever with default settings. Rank 2 takes longer to load each batch.
func trainWithStraggler(ctx context.Context) error {
	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		return err
	}
	gradient := make([]float32, 1<<20)
	state := ddp.Tensors{ddp.NewTensor("weights", make([]float32, 1024))}
	reducer, err := ddp.NewReducer[float32](ctx, job, []int{len(gradient)})
	if err != nil {
		return err
	}

	for step := 0; ; step++ {
		if step == warmSteps && job.Rank() == 0 {
			if err := attach(ctx); err != nil {
				return err
			}
		}
		if err := job.Next(ctx, state); err != nil {
			return err
		}

		time.Sleep(100 * time.Millisecond)
		if job.Rank() == 2 {
			time.Sleep(400 * time.Millisecond)
		}

		reducer.Begin(ctx, 1)
		reducer.Ready(0, gradient)
		if _, err := reducer.Wait(); err != nil {
			return err
		}
	}
}

// arriveLate runs AllReduces of n elements and exits, without a viewer. Rank 2 sleeps before each.
func arriveLate(ctx context.Context, calls, n int, sleep time.Duration) error {
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}

	x := make([]float32, n)
	for range calls {
		if g.Rank() == 2 {
			time.Sleep(sleep)
		}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
	}
	return g.Close()
}

// loseRank runs AllReduce until rank 3 calls stop, which does not return.
func loseRank(ctx context.Context, stop func()) error {
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}

	x := make([]float32, 4096)
	for step := 0; ; step++ {
		time.Sleep(100 * time.Millisecond)
		if step == warmSteps && g.Rank() == 0 {
			if err := attach(ctx); err != nil {
				return err
			}
		}
		if step == warmSteps && g.Rank() == 3 {
			stop()
		}

		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
	}
}

//go:noinline
func readDataset() { time.Sleep(time.Hour) }

func die() { log.Fatal(syscall.Kill(os.Getpid(), syscall.SIGKILL)) }
