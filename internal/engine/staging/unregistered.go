package staging

import (
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Unregistered is memory that the transport does not know. Where a plan sends or receives messages there, either each window's part
// of a chunk, a few sub-chunks, is registered before its first transfer, while others are on their way, and deregistered when the
// window has ended; or the sub-chunks pass through slots of registered memory. pipeline.Config.RegisterFrom says which.
type Unregistered struct{ M mem.Memory }

// Memory is the memory.
func (u *Unregistered) Memory() mem.Memory { return u.M }

// Close does nothing.
func (u *Unregistered) Close() error { return nil }

// TryRegister registers m with tr. Where that pins memory, of which there may be too much, m stays Unregistered instead, and
// refused says why.
func TryRegister(tr transport.Transport, m mem.Memory) (region transport.MemoryRegion, pinErr, err error) {
	region, err = tr.Register(m)
	if err != nil && tr.Caps().PinsMemory {
		return &Unregistered{m}, err, nil
	}
	return region, nil, err
}

// IsUnregistered reports whether region is memory that the transport does not know.
func IsUnregistered(region transport.MemoryRegion) bool {
	_, ok := region.(*Unregistered)
	return ok
}
