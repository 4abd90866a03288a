package pipeline

import (
	"log/slog"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// startedScratchSize is the size in bytes of a startedScratch.
const startedScratchSize = maxOutbox

// startedScratch divides scratch memory among the started calls. It shares its staging.Buffer with the flows
// that run alone, which keep their outbox there while no started call is in flight. Such a flow may reallocate
// the buffer. startedScratch therefore forgets the memory whenever the queue becomes empty, and reserves it
// again for the next started call.
type startedScratch struct {
	buffer *staging.Buffer
	logger *slog.Logger

	staging.Carver                        // zero until a call needs memory
	shared         transport.MemoryRegion // the same memory, registered for access by the local ranks
	failed         bool                   // it could not be opened, and is not tried again
}

// take returns n bytes, or false if there is no room.
func (s *startedScratch) take(n int) (memory staging.Span, ok bool) {
	if n > 0 && s.Size() == 0 && !s.failed {
		err := s.open()
		s.failed = err != nil
		if staging.DeservesWarning(err) {
			s.logger.Warn("cannot allocate scratch memory; started collectives run one at a time",
				"bytes", startedScratchSize, "err", err)
		}
	}
	return s.Take(n)
}

func (s *startedScratch) open() error {
	memory, err := s.buffer.Reserve(startedScratchSize, nil)
	if unregistered, ok := memory.Region.(*staging.Unregistered); ok {
		err = unregistered.Cause
	}
	if err != nil {
		_ = s.buffer.Close() // err is the cause
		return err
	}

	s.Carver = staging.NewCarver(memory.Region)
	s.shared = memory.Shared
	return nil
}

// reset frees all memory for other uses.
func (s *startedScratch) reset() { s.Carver = staging.Carver{} }
