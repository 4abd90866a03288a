package pipeline

import (
	"log/slog"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// arenaSize is the size in bytes of an arena.
const arenaSize = maxOutbox

// An arena divides scratch memory among the started calls. While there are none, a flow that runs alone has its
// outbox in the same buffer, and may replace the memory. The arena is therefore opened anew after each reset.
type arena struct {
	buffer *staging.Buffer
	logger *slog.Logger

	staging.Arena                        // zero until a call needs memory
	shared        transport.MemoryRegion // its registration for the local ranks
	failed        bool                   // it could not be opened, and is not tried again
}

// take returns n bytes, or false if there is no room.
func (a *arena) take(n int) (memory staging.Span, ok bool) {
	if n > 0 && a.Size() == 0 && !a.failed {
		err := a.open()
		a.failed = err != nil
		if staging.DeservesWarning(err) {
			a.logger.Warn("cannot allocate scratch memory; started collectives run one at a time",
				"bytes", arenaSize, "err", err)
		}
	}
	return a.Take(n)
}

func (a *arena) open() error {
	memory, err := a.buffer.Reserve(arenaSize, nil)
	if unregistered, ok := memory.Region.(*staging.Unregistered); ok {
		err = unregistered.Cause
	}
	if err != nil {
		_ = a.buffer.Close() // err is the cause
		return err
	}

	a.Arena = staging.NewArena(memory.Region)
	a.shared = memory.Shared
	return nil
}

// reset frees all memory for other uses.
func (a *arena) reset() { a.Arena = staging.Arena{} }
