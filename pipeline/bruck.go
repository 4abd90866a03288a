package pipeline

import (
	"context"
	"errors"
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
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
func (b *bruck) plan(j *job.Job) ([]int, error) {
	if b.rounds != nil {
		return b.peers, nil
	}
	sched, err := schedule.Lookup(schedule.AllGather, "bruck", schedule.Shape{Ranks: j.Layout.Ranks})
	if err != nil {
		return nil, err
	}
	steps := sched.Steps(j.Rank())
	next := func(op schedule.Op) (peer int, same []schedule.Step) {
		n := 1
		for n < len(steps) && steps[n].Op == op {
			n++
		}
		same, steps = steps[:n], steps[n:]
		b.peers = append(b.peers, same[0].Peer)
		return same[0].Peer, same
	}
	for len(steps) > 0 {
		var rd round
		rd.to, rd.out = next(schedule.Send)
		rd.from, rd.in = next(schedule.Recv)
		b.rounds = append(b.rounds, rd)
	}
	slices.Sort(b.peers)
	b.peers = slices.Compact(b.peers)
	return b.peers, nil
}

// grow ensures that the buffers can hold inputs of the given total size.
func (b *bruck) grow(alloc staging.Allocator, bytes int) (err error) {
	longest := job.FingerprintSize + bytes/2 // a message carries at most half of the inputs
	if b.inputs.Region != nil && len(b.out.Bytes()) >= longest {
		return nil
	}
	if err := b.close(); err != nil {
		return err
	}
	capacity := max(job.FingerprintSize+program.MaxEagerPayload, 1<<bits.Len(uint(longest-1)))
	for _, block := range []*staging.Block{&b.out, &b.in.block} {
		if *block, err = alloc(capacity); err != nil {
			return err
		}
	}
	b.inputs, err = alloc(2 * capacity)
	return err
}

func (b *bruck) close() error {
	return errors.Join(b.inputs.Close(), b.out.Close(), b.in.block.Close())
}

// run executes e's job with own as this rank's input.
func (b *bruck) run(ctx context.Context, e *eager, own []byte) error {
	n := e.job.MaxSourceLen
	if err := b.grow(e.alloc, n*e.job.Layout.Ranks); err != nil {
		return err
	}
	all := b.inputs.Bytes()
	copy(all[e.job.Rank()*n:], own)
	copy(b.out.Bytes(), e.job.Fingerprint[:])
	for i := range b.rounds {
		if err := b.runRound(ctx, e, &b.rounds[i], all, n); err != nil {
			return err
		}
	}
	for rank := range e.job.Eager.Inputs {
		e.job.Eager.Inputs[rank] = all[rank*n:][:n]
	}
	e.job.ComputeEager(e.tracer)
	return nil
}

// runRound runs round rd with inputs of n bytes each.
func (b *bruck) runRound(ctx context.Context, e *eager, rd *round, all []byte, n int) error {
	size, message := 0, b.out.Bytes()[job.FingerprintSize:]
	for _, s := range rd.out {
		e.tracer.Begin(trace.Copying, 0, (s.Hi-s.Lo)*n)
		size += copy(message[size:][:(s.Hi-s.Lo)*n], all[s.Lo*n:s.Hi*n])
		e.tracer.End(trace.Copying, 0)
	}
	b.in.rank = rd.from
	if err := e.postRecv(&b.in, size); err != nil {
		return err
	}
	if err := e.postSend(rd.to, &b.out, size); err != nil {
		return err
	}
	if err := e.wait(ctx); err != nil {
		return err
	}
	received := b.in.block.Bytes()[job.FingerprintSize:]
	for _, s := range rd.in {
		received = received[copy(all[s.Lo*n:s.Hi*n], received):]
	}
	return nil
}
