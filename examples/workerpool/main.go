// Command workerpool finds primes with a pool of workers. Rank 0 gives each of the other ranks an interval
// to search, and the next interval to whichever answers first. It knows neither who that will be nor how
// many primes the answer has.
//
//	go build ./examples/workerpool && ringo run -np 4 ./workerpool
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/big"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
)

const (
	coordinator = 0
	taskLen     = 1000 // numbers per task
)

const (
	taskTag   = iota // to a worker: one interval
	stopTag          // to a worker: empty
	resultTag        // to the coordinator: the primes in the interval
)

// An interval holds the numbers from Lo up to but excluding Hi.
type interval struct{ Lo, Hi int64 }

func main() {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		log.Fatal(err)
	}

	const limit = 100_000
	primes, err := findPrimes(ctx, g, limit)
	if err != nil {
		log.Fatal(err)
	}
	if g.Rank() == coordinator {
		fmt.Printf("%d primes below %d; the largest is %d\n", len(primes), limit, slices.Max(primes))
	}

	// Close waits until the stop messages have arrived, and reports a message that nobody received.
	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
}

// findPrimes returns the primes below limit in ascending order on the coordinator, and nil on the workers.
func findPrimes(ctx context.Context, g *allreduce.Group, limit int64) ([]int64, error) {
	switch {
	case g.Size() < 2:
		return nil, errors.New("the group has no workers; start at least 2 ranks")
	case g.Rank() == coordinator:
		return coordinate(ctx, g, limit)
	default:
		return nil, work(ctx, g)
	}
}

func coordinate(ctx context.Context, g *allreduce.Group, limit int64) ([]int64, error) {
	var next int64 // the first number that has not been assigned
	busy := 0      // the number of workers that owe a result
	assign := func(worker int) error {
		if next == limit {
			return allreduce.SendTagged[interval](ctx, g, nil, worker, stopTag)
		}

		task := interval{Lo: next, Hi: min(next+taskLen, limit)}
		next = task.Hi
		busy++
		return allreduce.SendTagged(ctx, g, []interval{task}, worker, taskTag)
	}

	for worker := 1; worker < g.Size(); worker++ {
		if err := assign(worker); err != nil {
			return nil, err
		}
	}

	var primes []int64
	for busy > 0 {
		// A worker that crashes aborts the group, which ends this receive. One that closes the group does
		// not, as long as any other is still working.
		result, status, err := allreduce.RecvNew[int64](ctx, g, taskLen, allreduce.AnySource, resultTag)
		if err != nil {
			return nil, err
		}
		busy--
		primes = append(primes, result...)

		if err := assign(status.Source); err != nil {
			return nil, err
		}
	}

	slices.Sort(primes)
	return primes, nil
}

// work runs tasks until it is told to stop. If it could fail for a reason of its own, it would have to
// call g.Abort, so that the coordinator does not wait for its result.
func work(ctx context.Context, g *allreduce.Group) error {
	task := make([]interval, 1)
	for {
		status, err := allreduce.RecvUpTo(ctx, g, task, coordinator, allreduce.AnyTag)
		if err != nil {
			return err
		}
		if status.Tag == stopTag {
			return nil
		}

		if err := allreduce.SendTagged(ctx, g, primesIn(task[0]), coordinator, resultTag); err != nil {
			return err
		}
	}
}

func primesIn(task interval) []int64 {
	var primes []int64
	for n := task.Lo; n < task.Hi; n++ {
		if big.NewInt(n).ProbablyPrime(0) { // exact below 2⁶⁴
			primes = append(primes, n)
		}
	}
	return primes
}
