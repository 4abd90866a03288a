//go:build unix

package stream

import (
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// queueDepth is the maximum number of outstanding requests per connection and direction.
const queueDepth = 64

// pending is a queued request.
type pending struct {
	transport.Request
	region *region              // Request.Region without its wrapper; may be nil if Len is 0
	header [wire.FrameSize]byte // encoded frame header; only for a send without a link
}

// bytes returns the request's buffer.
func (p *pending) bytes() []byte {
	if p.Len == 0 {
		return nil
	}
	return p.region.m.Bytes()[p.Off : p.Off+p.Len]
}

// queue is a fixed-size FIFO of requests.
type queue struct {
	ring  [queueDepth]pending
	head  int // index in ring of the oldest request
	n     int // number of requests
	bytes int // their total length

	vec vector // scratch space for the current system call
	turn
}

// at returns the i-th oldest request. at(q.n) is the next free entry.
func (q *queue) at(i int) *pending { return &q.ring[(q.head+i)%queueDepth] }

// push appends the entry at(q.n), which the caller has filled.
func (q *queue) push() {
	q.bytes += q.at(q.n).Len
	q.n++
}

// pop removes the oldest request.
func (q *queue) pop() {
	q.bytes -= q.at(0).Len
	q.head = (q.head + 1) % queueDepth
	q.n--
}
