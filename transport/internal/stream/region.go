//go:build unix

package stream

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Register makes host memory usable in requests.
func (t *Transport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if !t.Caps().Supports(m.Kind()) {
		err := fmt.Errorf("%w: %v memory; %s supports host memory only", transport.ErrNotSupported, m.Kind(), t.cfg.Name)
		return nil, t.OpError("register", -1, err)
	}
	return &region{t: t, m: m}, nil
}

// region is registered memory. Sockets need no registration, so it only counts outstanding
// requests.
type region struct {
	t      *Transport
	m      mem.Memory
	inUse  int  // outstanding requests; guarded by t.mu
	closed bool // guarded by t.mu
}

var _ extension.RebindableRegion = (*region)(nil)

func (r *region) Memory() mem.Memory { return r.m }

// Rebind replaces the memory of an idle region.
func (r *region) Rebind(m mem.Memory) { r.m = m }

func (r *region) Close() error {
	r.t.mu.Lock()
	defer r.t.mu.Unlock()

	switch {
	case r.inUse > 0:
		return r.t.OpError("deregister", -1, fmt.Errorf("%w: %d outstanding", transport.ErrRegionInUse, r.inUse))
	case r.closed:
		return r.t.OpError("deregister", -1, transport.ErrClosed)
	}
	r.closed = true
	return nil
}

// RegionWrapper is implemented by memory regions that wrap a region from Transport.Register.
// Requests may use either.
type RegionWrapper interface{ Unwrap() transport.MemoryRegion }

// regionOf returns the region underlying r, or nil if r does not come from this package.
func regionOf(r transport.MemoryRegion) *region {
	if own, ok := r.(*region); ok {
		return own
	}
	if w, ok := r.(RegionWrapper); ok {
		own, _ := w.Unwrap().(*region)
		return own
	}
	return nil
}
