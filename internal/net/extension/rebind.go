package extension

import (
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A RebindableRegion is a MemoryRegion that can be reused, which saves Send and Recv an allocation. Only
// a Transport that does not pin memory may implement it.
type RebindableRegion interface {
	transport.MemoryRegion
	// Rebind points the region at other host memory. No request on it may be outstanding.
	Rebind(m mem.Memory)
}
