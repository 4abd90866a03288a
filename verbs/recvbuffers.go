//go:build linux && cgo

package verbs

import (
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// recvBuffers is the ring of buffers posted to a QP for incoming messages.
type recvBuffers struct {
	block    *mem.Block
	mr       *ibv.MR
	first    int // next slot to repost
	consumed int // slots consumed but not reposted yet
}

const (
	// numRecvBuffers covers all credits and notifications that can be in flight, plus the buffers
	// waiting to be reposted.
	numRecvBuffers = 2*queueDepth + repostBatch
	// repostBatch is the number of buffers reposted in one call.
	repostBatch = 16
)

func (p *recvBuffers) open(c *conn, pd *ibv.PD) (err error) {
	if p.block, err = mem.Alloc(numRecvBuffers * messageSize); err != nil {
		return err
	}
	if p.mr, err = pd.Register(p.block.Memory().Address(), numRecvBuffers*messageSize); err != nil {
		return fmt.Errorf("receive buffers: %w", c.t.addMemlockHint(err, numRecvBuffers*messageSize))
	}
	return p.post(c, 0, numRecvBuffers)
}

// post posts n buffers to the QP, starting at slot i.
func (p *recvBuffers) post(c *conn, i, n int) error {
	return c.qp.PostRecv(c.requestID(wrRecv, i), p.block.Memory().Address()+uintptr(i*messageSize), messageSize, p.mr.LKey, n)
}

// take returns the n-byte message in slot i. It is valid until the slot is reposted.
func (p *recvBuffers) take(i, n int) []byte {
	p.consumed++
	return p.block.Bytes()[i*messageSize:][:min(n, messageSize)]
}

// repost posts consumed buffers again once a full batch has accumulated.
func (p *recvBuffers) repost(c *conn) error {
	if p.consumed < repostBatch {
		return nil
	}
	at := p.first
	p.first, p.consumed = (p.first+repostBatch)%numRecvBuffers, p.consumed-repostBatch
	return p.post(c, at, repostBatch) // never wraps: repostBatch divides numRecvBuffers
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
