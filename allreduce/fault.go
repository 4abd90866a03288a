package allreduce

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// attributeFault finds out whether err is about memory of a collective's that cannot be read or written.
// That is the fault of the rank that passed it, whoever notices.
func (g *Group) attributeFault(r *Request, err error) error {
	var at interface{ Addr() uintptr } // what the runtime says about a fault
	var op *transport.OpError
	culprit := -1
	switch {
	case errors.Is(err, transport.ErrFault):
		culprit = g.cfg.Rank
	case errors.Is(err, transport.ErrPeerFault) && errors.As(err, &op):
		culprit = op.Peer
	case !errors.As(err, &at):
	case holds(r.Src, at.Addr()) || holds(r.Dst, at.Addr()):
		culprit = g.cfg.Rank
	default:
		culprit = g.runner.Load().OwnerOf(at.Addr())
	}
	if culprit < 0 {
		return err
	}
	return g.rankError(culprit, "", fmt.Errorf("%w: its source or result cannot be read or written: the memory was freed or unmapped, or is read-only", ErrAborted))
}

func holds(m mem.Memory, address uintptr) bool { return address-m.Address() < uintptr(m.Len()) }
