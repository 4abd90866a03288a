//go:build unix

package stream

import (
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

// queueDepth is the maximum number of outstanding requests per connection and direction.
const queueDepth = 256

// pending is a queued request.
type pending struct {
	transport.Request
	region *region // Request.Region without its wrapper; may be nil if Len is 0

	frames int // for a send, the number of its frames that are queued on sockets and not yet written

	matched bool   // a message is arriving in this receive
	message uint32 // the number of that message
}

// bytes returns the request's buffer.
func (p *pending) bytes() []byte {
	if p.Len == 0 {
		return nil
	}
	return p.region.m.Bytes()[p.Off : p.Off+p.Len]
}

// queue holds the requests of one direction in posting order.
type queue struct {
	fifo.Queue[pending]
	bytes int // their total length
}

// add appends r, which keeps its region in use until remove.
func (q *queue) add(r *transport.Request, region *region) {
	p := q.Push()
	p.Request = *r
	p.region = region
	if region != nil {
		region.inUse++
	}
	q.bytes += r.Len
}

// remove removes the i-th oldest request and returns its ID.
func (q *queue) remove(i int) (id uint64) {
	p := q.At(i)
	id = p.ID
	if p.region != nil {
		p.region.inUse--
	}
	q.bytes -= p.Len
	q.Remove(i)
	return id
}
