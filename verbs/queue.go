//go:build linux && cgo

package verbs

import "github.com/ringo-ccl/ringo/transport"

// queueDepth is the maximum number of outstanding requests per connection and direction.
const queueDepth = 64

// pending is a request that has not completed.
type pending struct {
	transport.Request
	region    *region // Request.Region; may be nil if Len is 0
	truncated bool    // the send exceeds the peer's receive buffer
}

// address returns the address of the request's buffer, which must not be empty.
func (p *pending) address() uint64 {
	return uint64(p.region.m.Address()) + uint64(p.Off)
}

// A requestQueue is a FIFO of up to queueDepth requests.
type requestQueue struct {
	ring [queueDepth]pending
	head int // index in ring of the oldest request
	n    int
}

// at returns the request at position i, where 0 is the oldest.
func (q *requestQueue) at(i int) *pending {
	return &q.ring[(q.head+i)%queueDepth]
}

func (q *requestQueue) oldest() *pending { return &q.ring[q.head] }

// push appends p and returns its entry. The queue must not be full.
func (q *requestQueue) push(p pending) *pending {
	entry := q.at(q.n)
	*entry = p
	q.n++
	return entry
}

func (q *requestQueue) removeOldest() {
	q.ring[q.head] = pending{} // do not keep the region alive
	q.head = (q.head + 1) % queueDepth
	q.n--
}

// A creditQueue is a FIFO of up to queueDepth credits, one for each receive that the peer can post.
type creditQueue struct {
	ring [queueDepth]message
	head int // index in ring of the oldest credit
	n    int
}

// push appends a credit. The queue must not be full.
func (q *creditQueue) push(credit message) {
	q.ring[(q.head+q.n)%queueDepth] = credit
	q.n++
}

// pop removes and returns the oldest credit.
func (q *creditQueue) pop() message {
	credit := q.ring[q.head]
	q.head = (q.head + 1) % queueDepth
	q.n--
	return credit
}
