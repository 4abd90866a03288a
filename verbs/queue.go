//go:build linux && cgo

package verbs

import (
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

// queueDepth is the maximum number of outstanding requests per connection and direction. NIC drivers round
// the size of a QP's receive queue up to a power of two. With this depth, that queue needs exactly 256
// entries (see numRecvBuffers), so a larger depth would double it.
const queueDepth = 120

// pending is a request that has not completed.
type pending struct {
	transport.Request
	region *region // Request.Region; may be nil if Len is 0
	credit message // of a send that has matched
}

// address returns the address of the request's buffer, which must not be empty.
func (p *pending) address() uint64 {
	return uint64(p.region.m.Address()) + uint64(p.Off)
}

// truncated reports whether a send that has matched exceeds the peer's receive buffer.
func (p *pending) truncated() bool { return p.Len > int(p.credit.n) }

type requestQueue = fifo.Queue[pending]

// matchSend gives the newest send the oldest credit that it matches, if there is one.
func (c *conn) matchSend() {
	newest := c.unmatched.Len() - 1
	send := &c.unmatched.At(newest).Request
	for i := range c.credits.Len() {
		if recv := c.credits.At(i).request(); transport.Matches(send, &recv) {
			c.grant(newest, c.credits.Take(i))
			return
		}
	}
}

// matchCredit gives a new credit to the oldest send that it matches, or else keeps it.
func (c *conn) matchCredit(credit message) {
	recv := credit.request()
	for i := range c.unmatched.Len() {
		if transport.Matches(&c.unmatched.At(i).Request, &recv) {
			c.grant(i, credit)
			return
		}
	}
	*c.credits.Push() = credit
}

// grant makes the i-th unmatched send ready for the QP.
func (c *conn) grant(i int, credit message) {
	p := c.sends.Push()
	*p = c.unmatched.Take(i)
	p.credit = credit
}

// findRecv returns the index of the receive whose credit the sender of a notification has used.
func (c *conn) findRecv(notification message) (i int, found bool) {
	send := notification.request()
	for i := range c.advertised {
		if transport.Matches(&send, &c.recvs.At(i).Request) {
			return i, true
		}
	}
	return 0, false
}

// request describes the peer's send or receive that caused m, with only the fields that transport.Matches
// reads.
func (m message) request() transport.Request { return transport.Request{Seq: m.seq, Ahead: m.ahead} }
