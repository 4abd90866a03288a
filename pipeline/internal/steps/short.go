package steps

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
)

// maxShort is the length in bytes up to which a chunk within a host has one piece and is never lent.
const maxShort = lane.MinMappedChunk - 1

// isShort reports whether j needs no pieces, loans or scratch buffers.
func (e *Engine) isShort(j *job.Job) bool {
	return j.Method.WithinHost && j.MaxChunkLen <= maxShort && j.Wire == nil && j.Program.Sequence.ScratchBufs == 0
}

// Run completes j, whose peers must be connected. No other job may be in flight. After an error, the Engine can
// only be closed.
func (e *Engine) Run(ctx context.Context, j *job.Job) error {
	if !e.isShort(j) {
		return e.runCall(ctx, j)
	}

	// A short job sends the same messages as it would in runCall, but each step simply blocks until it can
	// proceed. Tracking the position in a Call would take a third of the time of the shortest jobs.
	e.node.Enter(j)
	sequence := j.Program.Sequence
	isInPlace := mem.Bytes(j.Source.Host).Address() == mem.Bytes(j.Result.Host).Address()
	mustCopy := !isInPlace && len(sequence.Copies) > 0

	steps := sequence.Steps
	for i := range steps {
		s := &steps[i]
		chunk := &j.Chunks[s.Chunk]
		if s.Kind == program.Send {
			e.tracer.Begin(observe.Copying, 0, chunk.Len)
			if err := e.node.Send(ctx, s.Messages, chunkIn(j, s.From[0].In, chunk)); err != nil {
				return err
			}
			e.tracer.End(observe.Copying, 0)
			continue
		}

		// The local copies fill the time until the first message arrives.
		if mustCopy {
			copyChunks(j)
			mustCopy = false
		}
		if err := e.computeShort(ctx, j, s, chunk); err != nil {
			return err
		}
	}

	if mustCopy {
		copyChunks(j)
	}
	e.node.Notify()
	return nil
}

// computeShort runs the Copy or Reduce s.
func (e *Engine) computeShort(ctx context.Context, j *job.Job, s *program.Step, chunk *job.Chunk) error {
	operands := e.operands[:len(s.From)]
	for i, from := range s.From {
		if from.Message == nil {
			operands[i] = chunkIn(j, from.In, chunk)
			continue
		}

		var err error
		if operands[i], err = e.node.LaneOf(from.Message).Await(ctx, chunk.Len); err != nil {
			return err
		}
	}

	dst := chunkIn(j, program.Result, chunk)
	stage := observe.Reducing
	if s.Kind == program.Copy {
		stage = observe.Fetching
	}
	e.tracer.Begin(stage, 0, chunk.Len)
	switch {
	case s.Kind == program.Copy:
		lane.Copy(dst, operands[0])
	case s.Finish:
		j.Reducer.Reduce(dst, j.NumInputs(), operands...)
	default:
		j.Reducer.Reduce(dst, 0, operands...)
	}
	e.tracer.End(stage, 0)

	for i, from := range s.From {
		if m := from.Message; m != nil {
			e.node.LaneOf(m).Consume()
		} else {
			operands[i] = nil // do not retain the caller's buffers
		}
	}
	return nil
}

// chunkIn returns a chunk in the source or the result of j.
func chunkIn(j *job.Job, in program.Storage, chunk *job.Chunk) []byte {
	if in == program.Source {
		return j.Source.Bytes(chunk.Source, chunk.Len)
	}
	return j.Result.Bytes(chunk.Result, chunk.Len)
}

// copyChunks makes the local copies of j, from the source to the result.
func copyChunks(j *job.Job) {
	for _, i := range j.Program.Sequence.Copies {
		chunk := &j.Chunks[i]
		copy(chunkIn(j, program.Result, chunk), chunkIn(j, program.Source, chunk))
	}
}
