package allreduce

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/transport"
)

// errOperatorExited aborts the group if a user-defined operator ends its goroutine. The peers would otherwise wait forever.
var errOperatorExited = fmt.Errorf("%w: a user-defined operator called runtime.Goexit, as t.Fatal does", ErrAborted)

// settleFailure aborts the group after a run has ended with err, or has panicked with the value recovered if that is not
// nil. It returns the error for the caller.
//
// It must be called before the buffers and the log end the run. The error takes its operation name from the log, and the
// peers must lose access to the buffers before another group may expose the same buffers.
func (g *Group) settleFailure(ctx context.Context, err error, recovered any) error {
	if recovered != nil {
		err = job.RecoveredError(recovered)
	}

	g.wait.end()
	return g.fail(ctx, g.attributeFault(err))
}

// fail aborts the group on all ranks because the running operation failed with err, and returns the
// group's first error. No transport request is outstanding afterward.
func (g *Group) fail(ctx context.Context, err error) error {
	// Publish the cause before closing the connections, or the peers would blame the closed connection.
	var first error
	if hasBegun := g.log.Running() != 0; hasBegun && ctxerr.IsDeadline(ctx, err) {
		first = g.health.Expire(g.queue.firstAwaited())
	} else {
		first = g.health.Fail(ctx, err)
	}

	g.conns.Disconnect()
	g.conns.Runner.Drain()
	return errs.AttachContext(ctx, first)
}

// attributeFault attributes a memory fault to the rank that owns the buffer, which may not be the
// rank that accessed it. It returns other errors unchanged.
func (g *Group) attributeFault(err error) error {
	owner := g.faultOwner(err)
	if owner < 0 {
		return err
	}
	cause := fmt.Errorf("%w: src or dst cannot be read or written: the memory is freed, unmapped or read-only", ErrAborted)
	return g.health.Blame(owner, cause)
}

// faultOwner returns the rank whose buffer caused err, or -1 if err is not a fault in a known buffer.
func (g *Group) faultOwner(err error) int {
	// A transport reports a fault as an error.
	if errors.Is(err, transport.ErrFault) {
		return g.rank
	}
	var op *transport.OpError
	if errors.Is(err, transport.ErrPeerFault) && errors.As(err, &op) {
		return op.Peer
	}

	// A direct access panics with the address; see debug.SetPanicOnFault.
	var fault interface{ Addr() uintptr }
	if !errors.As(err, &fault) {
		return -1
	}
	address := fault.Addr()
	if _, isOwn := g.queue.userOf(addressRange{address, address + 1}); isOwn {
		return g.rank
	}
	return g.conns.Runner.OwnerOf(address)
}
