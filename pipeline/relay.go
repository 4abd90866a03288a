package pipeline

import (
	"context"
	"errors"
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/internal/schedule"
)

// relay passes on all contributions to short messages, in the rounds of schedule.BruckAllGather: log2 of the ranks' number of messages
// do, and as many connections.
type relay struct {
	rounds []round
	peers  []int
	all    staging.Block // the contributions, by rank
	out    staging.Block // a message
	in     incoming      // one message at a time
}

// round is one message to a rank and one from another.
type round struct {
	to, from int
	out, in  []schedule.Step // at most two of each: blocks may go on at rank 0
}

// plan finds this rank's rounds, and the ranks in them.
func (y *relay) plan(j *job.Job) ([]int, error) {
	if y.rounds != nil {
		return y.peers, nil
	}
	rule, err := schedule.Named(schedule.AllGather, "bruck", schedule.Shape{Ranks: j.Layout.Ranks})
	if err != nil {
		return nil, err
	}
	steps := rule.Steps(j.Rank())
	next := func(op schedule.Op) (peer int, same []schedule.Step) {
		n := 1
		for n < len(steps) && steps[n].Op == op {
			n++
		}
		same, steps = steps[:n], steps[n:]
		y.peers = append(y.peers, same[0].Peer)
		return same[0].Peer, same
	}
	for len(steps) > 0 {
		var d round
		d.to, d.out = next(schedule.Send)
		d.from, d.in = next(schedule.Recv)
		y.rounds = append(y.rounds, d)
	}
	slices.Sort(y.peers)
	y.peers = slices.Compact(y.peers)
	return y.peers, nil
}

// grow makes buffers for contributions of that many bytes together.
func (y *relay) grow(from staging.Source, bytes int) (err error) {
	if y.all.Region != nil && len(y.all.Bytes()) >= bytes {
		return nil
	}
	if err := y.close(); err != nil {
		return err
	}
	room := max(job.StampSize+program.EagerRoom, 1<<bits.Len(uint(bytes/2+job.StampSize-1))) // no message has more than half of them
	for _, b := range []*staging.Block{&y.out, &y.in.block} {
		if *b, err = from(room); err != nil {
			return err
		}
	}
	y.all, err = from(2 * room)
	return err
}

func (y *relay) close() error {
	return errors.Join(y.all.Close(), y.out.Close(), y.in.block.Close())
}

// run executes e's job, to which this rank contributes own.
func (y *relay) run(ctx context.Context, e *eager, own []byte) error {
	n := e.job.Published
	if err := y.grow(e.from, n*e.job.Layout.Ranks); err != nil {
		return err
	}
	all := y.all.Bytes()
	copy(all[e.job.Rank()*n:], own)
	copy(y.out.Bytes(), e.job.Stamp[:])
	for i := range y.rounds {
		if err := y.pass(ctx, e, &y.rounds[i], all, n); err != nil {
			return err
		}
	}
	for rank := range e.job.Short.Published {
		e.job.Short.Published[rank] = all[rank*n:][:n]
	}
	e.job.Compute()
	return nil
}

// pass runs a round with blocks of n bytes.
func (y *relay) pass(ctx context.Context, e *eager, d *round, all []byte, n int) error {
	size, message := 0, y.out.Bytes()[job.StampSize:]
	for _, s := range d.out {
		e.meter.Begin(trace.Copying, 0, (s.Hi-s.Lo)*n)
		size += copy(message[size:], all[s.Lo*n:s.Hi*n])
		e.meter.End(trace.Copying, 0)
	}
	y.in.rank = d.from
	if err := e.receive(&y.in, size); err != nil {
		return err
	}
	if err := e.send(d.to, &y.out, size); err != nil {
		return err
	}
	if err := e.wait(ctx); err != nil {
		return err
	}
	came := y.in.block.Bytes()[job.StampSize:]
	for _, s := range d.in {
		came = came[copy(all[s.Lo*n:s.Hi*n], came):]
	}
	return nil
}
