package pipeline

import (
	"context"
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/transport"
)

// maxFlatEager is the longest contribution in bytes that ranks send straight to all who want it when that takes more messages than passing
// contributions on.
const maxFlatEager = 16 << 10

// eager runs flat programs of short messages: contributions travel with fingerprints in the same messages, and every rank computes its
// result from them. It does what the loop does with the same program, in half the messages and without windows; docs/adr says what that
// saves. Where ranks are many, relay passes the contributions on.
type eager struct {
	tr          transport.Transport
	connections *connections
	control     *job.Control
	tracer      *trace.Tracer
	alloc       staging.Allocator
	job         *job.Job
	out         staging.Block
	in          map[int]*eagerRecv // by rank
	bruck       bruck
	recvs       []*eagerRecv // messages that this run waits for, by ticket
	pending     int          // requests that have not completed
	completions [pollBatch]transport.Completion
}

// eagerRecv is the message of one rank.
type eagerRecv struct {
	rank  int
	block staging.Block
	done  bool
	want  int // bytes
}

// accepts says that e runs j. Where ranks disagree about the root they would not hear of it, since the next message would be shorter than
// what is due: there fingerprints travel alone.
func (e *eager) accepts(j *job.Job) bool {
	return j.Program.Flat && !j.Layout.Collective.Rooted() && j.Layout.Ranks > 1 && j.Eager != nil && (j.MaxSourceLen <= maxFlatEager && j.Layout.Ranks <= program.MaxMeshRanks || usesBruck(j))
}

// usesBruck says that contributions are passed on rather than sent to all who want them.
func usesBruck(j *job.Job) bool {
	return program.UsesBruck(j.Layout.Collective, j.Layout.Ranks, j.MaxSourceLen, j.Layout.BlockEnds != nil)
}

// peers are the ranks with whom j's messages are exchanged.
func (e *eager) peers(j *job.Job) ([]int, error) {
	if usesBruck(j) {
		return e.bruck.plan(j)
	}
	peers := slices.Concat(j.Eager.From, j.Eager.To)
	slices.Sort(peers)
	return slices.Compact(peers), nil
}

// reserve makes the buffers for messages of peers.
func (e *eager) reserve(peers []int) (err error) {
	if e.out.Region == nil {
		if e.out, err = e.alloc(job.FingerprintSize + program.MaxEagerPayload); err != nil {
			return err
		}
	}
	for _, rank := range peers {
		if e.in[rank] != nil {
			continue
		}
		in := &eagerRecv{rank: rank}
		if in.block, err = e.alloc(job.FingerprintSize + program.MaxEagerPayload); err != nil {
			return err
		}
		e.in[rank] = in
	}
	return nil
}

func (e *eager) close() error {
	errs := []error{e.out.Close(), e.bruck.close()}
	for _, in := range e.in {
		errs = append(errs, in.block.Close())
	}
	return errors.Join(errs...)
}

// run executes j. The peers are connected.
func (e *eager) run(ctx context.Context, j *job.Job) error {
	e.job = j
	own := j.SourceBytes()
	if usesBruck(j) {
		return e.bruck.run(ctx, e, own)
	}
	if err := e.reserve(j.Eager.From); err != nil {
		return err
	}
	message := e.out.Bytes()
	copy(message, j.Fingerprint[:])
	e.tracer.Begin(trace.Copying, 0, len(own))
	copy(message[job.FingerprintSize:], own)
	e.tracer.End(trace.Copying, 0)
	for _, rank := range j.Eager.From {
		if err := e.postRecv(e.in[rank], j.Layout.SourceLen(rank)); err != nil {
			return err
		}
	}
	for _, rank := range j.Eager.To {
		if err := e.postSend(rank, &e.out, len(own)); err != nil {
			return err
		}
	}
	if err := e.wait(ctx); err != nil {
		return err
	}
	for _, rank := range j.Eager.From {
		j.Eager.Inputs[rank] = e.in[rank].block.Bytes()[job.FingerprintSize:]
	}
	j.Eager.Inputs[j.Rank()] = own
	j.ComputeEager()
	return nil
}
