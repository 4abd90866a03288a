//go:build linux && cgo

package verbs

import (
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// recvBuffers is memory for the messages that come on a connection. The device fills one
// place after the other, around and around.
type recvBuffers struct {
	block    *mem.Block
	mr       *ibv.MR
	first    int // place that was read and is to be filled again next
	consumed int // how many there are
}

const (
	// numRecvBuffers covers all that can be on its way, credits and payloads, and those
	// that were read and are not renewed yet.
	numRecvBuffers = 2*queueDepth + repostBatch
	// repostBatch is how many places are renewed in one call.
	repostBatch = 16
)

func (p *recvBuffers) open(c *conn, pd *ibv.PD) (err error) {
	if p.block, err = mem.Alloc(numRecvBuffers * messageSize); err != nil {
		return err
	}
	if p.mr, err = pd.Register(p.block.Memory().Address(), numRecvBuffers*messageSize); err != nil {
		return fmt.Errorf("memory for messages: %w", c.t.addMemlockHint(err, numRecvBuffers*messageSize))
	}
	return p.post(c, 0, numRecvBuffers)
}

// post makes n places ready, from the i-th on.
func (p *recvBuffers) post(c *conn, i, n int) error {
	return c.qp.PostRecv(c.requestID(wrRecv, i), p.block.Memory().Address()+uintptr(i*messageSize), messageSize, p.mr.LKey, n)
}

// take returns the message in place i, valid until the place is renewed.
func (p *recvBuffers) take(i, n int) []byte {
	p.consumed++
	return p.block.Bytes()[i*messageSize:][:min(n, messageSize)]
}

// repost readies places that were read, several at a time.
func (p *recvBuffers) repost(c *conn) error {
	if p.consumed < repostBatch {
		return nil
	}
	at := p.first
	p.first, p.consumed = (p.first+repostBatch)%numRecvBuffers, p.consumed-repostBatch
	return p.post(c, at, repostBatch) // placeCount is a multiple: they do not wrap
}

func (p *recvBuffers) close() {
	if p.mr != nil {
		p.mr.Close()
	}
	if p.block != nil {
		p.block.Close()
	}
	p.mr, p.block = nil, nil
}
