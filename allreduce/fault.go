package allreduce

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// attributeFault attributes a memory fault to the rank that owns the buffer, which may not be the
// rank that accessed it. It returns other errors unchanged.
func (g *Group) attributeFault(r *Request, err error) error {
	var fault interface{ Addr() uintptr } // see debug.SetPanicOnFault
	var op *transport.OpError
	owner := -1
	switch {
	case errors.Is(err, transport.ErrFault):
		owner = g.cfg.Rank
	case errors.Is(err, transport.ErrPeerFault) && errors.As(err, &op):
		owner = op.Peer
	case !errors.As(err, &fault):
	case containsAddress(r.Src, fault.Addr()) || containsAddress(r.Dst, fault.Addr()):
		owner = g.cfg.Rank
	default:
		owner = g.runner.Load().OwnerOf(fault.Addr())
	}
	if owner < 0 {
		return err
	}
	return g.rankError(owner, "",
		fmt.Errorf("%w: src or dst cannot be read or written: the memory is freed, unmapped or read-only", ErrAborted))
}

func containsAddress(m mem.Memory, address uintptr) bool {
	return address-m.Address() < uintptr(m.Len())
}
