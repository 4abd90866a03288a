package steps

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
)

// maxShort is the length in bytes up to which a chunk within a host has one window and is never lent.
const maxShort = 8 << 10

// isShort reports whether runShort can run j.
func (e *Engine) isShort(j *job.Job) bool {
	return j.Method.WithinHost && j.MaxChunkLen <= maxShort && j.Wire == nil && j.Program.Sequence.Slots == 0
}

// runShort runs j by itself, with the same messages as a call. Without windows, loans or other calls, a step can simply
// wait for what it needs. Keeping a call's position would take a third of the time of the shortest ones.
func (e *Engine) runShort(ctx context.Context, j *job.Job) error {
	node := e.node
	sequence := j.Program.Sequence
	id := node.Enter(j)
	own := buffers{source: j.Source.Bytes(0, j.SourceLen), result: j.Result.Bytes(0, j.ResultLen)}
	copies := sequence.Copies

	for i := range sequence.Steps {
		s := &sequence.Steps[i]
		chunk := &j.Chunks[s.Chunk]
		envelope := intranode.Envelope{Call: id, Length: chunk.Len}
		if s.Kind == program.Send {
			e.tracer.Begin(observe.Copying, 0, chunk.Len)
			if err := node.Send(ctx, s.Messages, envelope, own.memory(s.From[0].In, chunk)); err != nil {
				return err
			}
			e.tracer.End(observe.Copying, 0)
			continue
		}

		// The local copies fill the time until the first message arrives.
		if len(copies) > 0 {
			own.copyLocally(j, copies)
			copies = nil
		}
		if err := e.computeShort(ctx, j, s, envelope, &own); err != nil {
			return err
		}
	}

	own.copyLocally(j, copies)
	node.Notify()
	return nil
}

// computeShort runs the Copy or Reduce s.
func (e *Engine) computeShort(ctx context.Context, j *job.Job, s *program.Step, envelope intranode.Envelope, own *buffers) error {
	chunk := &j.Chunks[s.Chunk]
	operands := e.operands[:len(s.From)]
	for i := range s.From {
		from := &s.From[i]
		if from.Message == nil {
			operands[i] = own.memory(from.In, chunk)
			continue
		}

		var err error
		if operands[i], err = e.node.LaneOf(from.Message).Await(ctx, envelope); err != nil {
			return err
		}
	}

	dst := own.memory(program.Result, chunk)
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

	for i := range s.From {
		if m := s.From[i].Message; m != nil {
			e.node.LaneOf(m).Consume()
		} else {
			operands[i] = nil // do not retain the caller's buffers
		}
	}
	return nil
}

// buffers holds this rank's buffers.
type buffers struct{ source, result []byte }

// memory returns a chunk in the source or the result.
func (b *buffers) memory(in program.Storage, chunk *job.Chunk) []byte {
	if in == program.Source {
		return b.source[chunk.Source:][:chunk.Len]
	}
	return b.result[chunk.Result:][:chunk.Len]
}

// copyLocally copies the given chunks of j from the source to the result.
func (b *buffers) copyLocally(j *job.Job, chunks []int32) {
	for _, i := range chunks {
		dst := b.memory(program.Result, &j.Chunks[i])
		src := b.memory(program.Source, &j.Chunks[i])
		if len(src) > 0 && &dst[0] != &src[0] {
			copy(dst, src)
		}
	}
}
