//go:build linux && cgo

package verbs

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/mem"
)

// recvBuffers is the ring of buffers posted to a QP for incoming messages. The QP fills them in the
// order in which they were posted, so the consumed buffers are always consecutive, starting at first.
type recvBuffers struct {
	block    *mem.Block
	mr       *ibv.MR
	first    int // next buffer to repost
	consumed int // buffers consumed but not reposted yet
}

const (
	// numRecvBuffers covers all credits and notifications that can be in flight, plus the buffers
	// waiting to be reposted.
	numRecvBuffers = 2*queueDepth + repostBatch
	// repostBatch is the number of buffers reposted in one call.
	repostBatch = 16
)

// open allocates the buffers and posts all of them to the QP of c. The caller must call close even if
// open fails.
func (rb *recvBuffers) open(c *conn, pd *ibv.PD) error {
	const size = numRecvBuffers * messageSize
	var err error
	rb.block, err = mem.Alloc(size)
	if err != nil {
		return err
	}

	// Payload buffers may use PCIe relaxed ordering, but these buffers must not. Otherwise a notification could
	// become visible in memory before the payload that it announces.
	const relaxed = false
	rb.mr, err = pd.Register(rb.block.Memory().Address(), size, relaxed)
	if err != nil {
		return fmt.Errorf("receive buffers: %w", c.t.addMemlockHint(err, size))
	}

	return rb.post(c, 0, numRecvBuffers)
}

// post posts count buffers to the QP, starting at index. The ID of each WR contains its index.
func (rb *recvBuffers) post(c *conn, index, count int) error {
	firstID := c.requestID(wrRecv, index)
	address := rb.block.Memory().Address() + uintptr(index*messageSize)
	return c.queues.PostRecv(firstID, address, messageSize, rb.mr.LKey, count)
}

// take marks a buffer as consumed and returns its message, which is valid until the buffer is reposted.
func (rb *recvBuffers) take(index, length int) []byte {
	rb.consumed++
	start := index * messageSize
	end := start + min(length, messageSize)
	return rb.block.Memory().Bytes()[start:end]
}

// repost posts consumed buffers again once a full batch has accumulated.
func (rb *recvBuffers) repost(c *conn) error {
	if rb.consumed < repostBatch {
		return nil
	}

	index := rb.first
	rb.first = (rb.first + repostBatch) % numRecvBuffers
	rb.consumed -= repostBatch
	return rb.post(c, index, repostBatch) // never wraps: repostBatch divides numRecvBuffers
}

// close releases the buffers. The QP must be destroyed first.
func (rb *recvBuffers) close() {
	if rb.mr != nil {
		rb.mr.Close()
		rb.mr = nil
	}
	if rb.block != nil {
		rb.block.Close()
		rb.block = nil
	}
}
