package inproc

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// region is registered memory. Registration pins nothing; it only tracks outstanding requests.
type region struct {
	t       *Transport
	m       mem.Memory
	segment uint64       // unique within the rank
	users   atomic.Int64 // outstanding requests; the peer's goroutine may decrement it
	closed  bool         // accessed only by the owner
}

// Memory returns the registered memory.
func (r *region) Memory() mem.Memory { return r.m }

// Close deregisters the memory.
func (r *region) Close() error {
	if r.users.Load() > 0 {
		return opError("close region", -1, transport.ErrRegionInUse)
	}
	if !r.closed {
		r.t.job.sharedState.remove(r)
	}
	r.closed = true
	return nil
}

// requestBytes validates q and returns its buffer and region.
func requestBytes(t *Transport, op string, peer int, q transport.Request) ([]byte, *region, error) {
	if q.Off < 0 || q.Len < 0 || q.Len > maxMessage {
		return nil, nil, invalid(op, peer, "length %d at offset %d, want length 0 to %d and offset >= 0", q.Len, q.Off, maxMessage)
	}
	if q.Region == nil {
		if q.Len > 0 {
			return nil, nil, invalid(op, peer, "%d bytes without a region", q.Len)
		}
		return nil, nil, nil
	}
	r, ok := q.Region.(*region)
	if !ok || r.t != t {
		return nil, nil, invalid(op, peer, "region belongs to another transport")
	}
	if r.closed {
		return nil, nil, invalid(op, peer, "region is closed")
	}
	if n := r.m.Len(); q.Off > n || q.Len > n-q.Off {
		return nil, nil, invalid(op, peer, "%d bytes at offset %d exceed the region size %d", q.Len, q.Off, n)
	}
	return r.m.Bytes()[q.Off : q.Off+q.Len : q.Off+q.Len], r, nil
}
