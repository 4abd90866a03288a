package ddp

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// Do runs the collectives in f so that all surviving ranks get results from the same group. If a rank
// fails, Do may call f again with a smaller group, so f must keep its inputs intact. f must return the
// errors of its collectives, and must not retain g or call the job's collective methods. Any other
// error makes this rank leave the job.
func (j *Job) Do(ctx context.Context, f func(g *allreduce.Group) error) error {
	return j.do(ctx, status{call: callDo}, f)
}

// do runs f as a transaction that begins with the exchange of own.
func (j *Job) do(ctx context.Context, own status, f func(*allreduce.Group) error) error {
	if err := j.usable(); err != nil {
		return err
	}
	if err := j.standBy(ctx); err != nil {
		return err
	}
	if j.Joining() || j.early != nil {
		return j.fail(fmt.Errorf("%w: this rank joined a running job and must start a step before %v", allreduce.ErrMismatch, own.call))
	}

	own.samplers = j.takeSamplers()
	return j.transact(ctx, func() error {
		if err := j.begin(ctx, own); err != nil {
			return err
		}
		if err := f(j.group); err != nil {
			return err
		}
		return j.barrier(j.group, ctx)
	})
}

// Mean returns the total of the ranks' sums divided by the total of their counts, such as the mean
// loss of a batch. The result is NaN if both totals are zero.
func (j *Job) Mean(ctx context.Context, sum float64, count int) (mean float64, err error) {
	if count < 0 {
		return 0, invalidf("Mean: count is %d, want 0 or more", count)
	}

	own := status{call: callMean, sum: sum, samples: int64(count)}
	err = j.do(ctx, own, func(*allreduce.Group) error {
		// The exchange of statuses has already delivered all inputs.
		var total status
		for _, s := range j.statuses {
			total.sum += s.sum
			total.samples += s.samples
		}
		mean = total.sum / float64(total.samples)
		return nil
	})
	return mean, err
}

// Evaluate divides n samples among the ranks and stores the totals of their metrics in sums. It clears
// sums and calls add, which must add the metrics of the samples [first, end) to sums. It skips the call
// on a rank without samples.
//
// Every sample counts exactly once: there is no padding, and if a rank fails, the others start over.
// n and len(sums) must be the same on all ranks.
func (j *Job) Evaluate(ctx context.Context, n int, sums []float64, add func(first, end int) error) error {
	if n < 0 {
		return invalidf("Evaluate: %d samples, want 0 or more", n)
	}

	return j.Do(ctx, func(g *allreduce.Group) error {
		if err := checkSameCount(ctx, g, n); err != nil {
			return err
		}

		clear(sums)
		first, end := partition(n, g.Rank(), g.Size())
		if first < end {
			if err := add(first, end); err != nil {
				return err
			}
		}

		return allreduce.AllReduce(ctx, g, sums, reduce.Sum)
	})
}

// checkSameCount verifies that all ranks evaluate n samples.
func checkSameCount(ctx context.Context, g *allreduce.Group, n int) error {
	// The maximum of -n is the negated minimum, so one collective finds both.
	limits := []int{n, -n}
	if err := allreduce.AllReduce(ctx, g, limits, reduce.Max); err != nil {
		return err
	}

	largest, smallest := limits[0], -limits[1]
	if smallest != largest {
		return fmt.Errorf("%w: the ranks evaluate between %d and %d samples; pass the size of the whole dataset",
			allreduce.ErrMismatch, smallest, largest)
	}
	return nil
}
