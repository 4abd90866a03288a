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

// bruck distributes eager inputs with the "bruck" AllGather schedule, which needs only O(log n)
// messages and connections per rank.
type bruck struct {
	rounds []round
	peers  []int
	inputs staging.Block // all inputs, in rank order
	out    staging.Block // send buffer
	in     eagerRecv     // reused in every round
}

// A round is one send and one receive.
type round struct {
	to, from int
	out, in  []schedule.Step // two steps if the block range wraps around, otherwise one
}

// plan computes this rank's rounds on first use and returns its peers.
func (y *bruck) plan(j *job.Job) ([]int, error) {
	if y.rounds != nil {
		return y.peers, nil
	}
	rule, err := schedule.Lookup(schedule.AllGather, "bruck", schedule.Shape{Ranks: j.Layout.Ranks})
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

// grow ensures that the buffers can hold inputs of the given total size.
func (y *bruck) grow(alloc staging.Allocator, bytes int) (err error) {
	if y.inputs.Region != nil && len(y.inputs.Bytes()) >= bytes {
		return nil
	}
	if err := y.close(); err != nil {
		return err
	}
	// A message carries at most half of the inputs.
	capacity := max(job.FingerprintSize+program.MaxEagerPayload, 1<<bits.Len(uint(bytes/2+job.FingerprintSize-1)))
	for _, b := range []*staging.Block{&y.out, &y.in.block} {
		if *b, err = alloc(capacity); err != nil {
			return err
		}
	}
	y.inputs, err = alloc(2 * capacity)
	return err
}

func (y *bruck) close() error {
	return errors.Join(y.inputs.Close(), y.out.Close(), y.in.block.Close())
}

// run executes e's job with own as this rank's input.
func (y *bruck) run(ctx context.Context, e *eager, own []byte) error {
	n := e.job.MaxSourceLen
	if err := y.grow(e.alloc, n*e.job.Layout.Ranks); err != nil {
		return err
	}
	all := y.inputs.Bytes()
	copy(all[e.job.Rank()*n:], own)
	copy(y.out.Bytes(), e.job.Fingerprint[:])
	for i := range y.rounds {
		if err := y.runRound(ctx, e, &y.rounds[i], all, n); err != nil {
			return err
		}
	}
	for rank := range e.job.Eager.Inputs {
		e.job.Eager.Inputs[rank] = all[rank*n:][:n]
	}
	e.job.ComputeEager()
	return nil
}

// runRound runs round d with inputs of n bytes each.
func (y *bruck) runRound(ctx context.Context, e *eager, d *round, all []byte, n int) error {
	size, message := 0, y.out.Bytes()[job.FingerprintSize:]
	for _, s := range d.out {
		e.tracer.Begin(trace.Copying, 0, (s.Hi-s.Lo)*n)
		size += copy(message[size:], all[s.Lo*n:s.Hi*n])
		e.tracer.End(trace.Copying, 0)
	}
	y.in.rank = d.from
	if err := e.postRecv(&y.in, size); err != nil {
		return err
	}
	if err := e.postSend(d.to, &y.out, size); err != nil {
		return err
	}
	if err := e.wait(ctx); err != nil {
		return err
	}
	received := y.in.block.Bytes()[job.FingerprintSize:]
	for _, s := range d.in {
		received = received[copy(all[s.Lo*n:s.Hi*n], received):]
	}
	return nil
}
