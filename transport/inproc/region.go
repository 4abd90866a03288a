package inproc

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// region is registered memory. Registration pins nothing; it only tracks outstanding requests.
type region struct {
	t       *inprocTransport
	m       mem.Memory
	segment uint64       // Address.Segment; unique within the rank
	users   atomic.Int64 // outstanding requests; the peer's goroutine may decrement it
	closed  bool         // changes only while no request is posted on the region
}

var _ extension.RebindableRegion = (*region)(nil)

// Memory returns the registered memory.
func (r *region) Memory() mem.Memory { return r.m }

// Rebind replaces the memory of an idle region.
func (r *region) Rebind(m mem.Memory) { r.m = m }

// Close deregisters the memory.
func (r *region) Close() error {
	if r.users.Load() > 0 {
		return opError("close region", noPeer, transport.ErrRegionInUse)
	}

	if !r.closed {
		r.t.job.sharedState.remove(r)
	}
	r.closed = true
	return nil
}

// requestBytes validates req and returns its buffer and region. Both are nil for an empty request
// without a region. op and peer are used only in errors.
func requestBytes(t *inprocTransport, op string, peer int, req transport.Request) ([]byte, *region, error) {
	if req.Off < 0 || req.Len < 0 || req.Len > maxMessage {
		return nil, nil, invalid(op, peer, "length %d at offset %d, want length 0 to %d and offset >= 0", req.Len, req.Off, maxMessage)
	}
	if req.Region == nil {
		if req.Len > 0 {
			return nil, nil, invalid(op, peer, "%d bytes without a region", req.Len)
		}
		return nil, nil, nil
	}

	r, ok := req.Region.(*region)
	if !ok || r.t != t {
		return nil, nil, invalid(op, peer, "region belongs to another transport")
	}
	if r.closed {
		return nil, nil, invalid(op, peer, "region is closed")
	}

	// Subtract instead of adding, because Off+Len can overflow.
	size := r.m.Len()
	if req.Off > size || req.Len > size-req.Off {
		return nil, nil, invalid(op, peer, "%d bytes at offset %d exceed the region size %d", req.Len, req.Off, size)
	}
	end := req.Off + req.Len
	return r.m.Bytes()[req.Off:end:end], r, nil
}
