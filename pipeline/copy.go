package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// copySubChunk is stage 2 of 5: register, COPY, send, receive, reduce. See doc.go for an overview.
//
// The engine sends from and receives into the caller's buffers whenever it can, so most sub-chunks skip
// this stage. One is copied from src to dst in these cases:
//
//   - The transport cannot access its memory, and registerSubChunk has chosen a bounce buffer, which is
//     registered scratch memory. The copy precedes a send or follows a receive.
//   - The CPU reduces GPU buffers. The program then copies each sub-chunk of the source into a scratch buffer on
//     the host, and each finished one back to the result.
//   - It belongs in the result unchanged, like a rank's own block in an AllGather.
//
// On the CPU the copy happens at once, and on a GPU it is enqueued on a stream. Either way pollQueues
// finds it complete later, and the loop advances other sub-chunks meanwhile. Each direction has its own
// queue, so that copies to and from a GPU can overlap.
func (l *loop) copySubChunk(s subChunk, dst, src mem.Memory) error {
	exec := l.executor
	switch {
	case s.op.Kind == program.Send: // postDeferred watches the queue, so the copy needs no ID
		return exec.out.Copy(staging.NoID, dst, src)
	case s.op.Kind == program.Copy && s.op.To.In == program.Scratch:
		return exec.out.Copy(s.id(subChunkDone), dst, src)
	}

	// A NIC may have written src.
	if err := exec.in.Flush(reduce.ThisDevice); err != nil {
		return err
	}
	if s.op.Kind == program.Receive {
		return exec.in.Copy(s.id(subChunkCopied), dst, src)
	}
	return exec.in.Copy(s.id(subChunkDone), dst, src)
}

// useBounce points req at one of c's bounce buffers and, for a send, starts to fill it. It returns false
// if s has to wait.
func (l *loop) useBounce(c *channel, s subChunk, req *transport.Request) (ok bool) {
	bounce, ok := c.bounces.Take()
	if !ok {
		return false
	}

	// With GPUDirect RDMA, the buffer is itself on the GPU.
	region, _ := c.bounces.At(bounce)
	if access := staging.AccessOf(c.conn(), region); access != staging.Direct {
		c.bounces.Put(bounce)
		return access == staging.ThroughHost && l.useHostBounce(c, s, req)
	}

	l.redirect(s, req, c.bounces, bounce)
	return true
}

// useHostBounce is like useBounce for a connection whose NIC cannot access the GPU. If another NIC has written
// the data to the GPU, that write has already been flushed; see needsFlush.
func (l *loop) useHostBounce(c *channel, s subChunk, req *transport.Request) (ok bool) {
	if c.hostBounces == nil {
		l.setError(l.allocHostBounces(c))
	}
	bounce, ok := c.hostBounces.Take()
	if ok {
		l.redirect(s, req, c.hostBounces, bounce)
	}
	return ok
}

// redirect points req at a bounce buffer that s has taken from pool and, for a send, starts to fill it.
func (l *loop) redirect(s subChunk, req *transport.Request, pool *staging.ScratchBufs, bounce int16) {
	s.setBounce(bounce)
	s.setBouncePool(pool)

	if s.op.Kind == program.Send {
		dst := pool.Memory(bounce, req.Len)
		src := req.Region.Memory().Slice(req.Off, req.Len)
		l.setError(l.copySubChunk(s, dst, src))
	}
	req.Region, req.Off = pool.At(bounce)
}

// copyFromBounce starts to copy the received message of s, which has size bytes, from its bounce buffer
// to its destination.
func (l *loop) copyFromBounce(s subChunk, size int) error {
	src := s.bouncePool().Memory(s.bounce(), size)
	dst := l.bytesAt(s, s.op.To, size)
	return l.copySubChunk(s, dst, src)
}

// startCopy starts s, which belongs to a Copy operation of the program.
func (l *loop) startCopy(s subChunk) error {
	// Count the copy even if it is skipped below, because markDone subtracts it either way.
	if l.isAsyncCopy(s.op) {
		s.window.asyncCopies++
	}

	length := l.lengthOf(s)
	dst := l.elementsAt(s, s.op.To, length)
	src := l.elementsAt(s, s.op.From[0], length)
	if src.Address() == dst.Address() { // the collective is in place
		l.markDone(s)
		return nil
	}
	return l.copySubChunk(s, dst, src)
}

// isAsyncCopy reports whether op is a copy to a device result that may outlast the run.
func (l *loop) isAsyncCopy(op *program.Op) bool {
	return l.asyncResult && op.Kind == program.Copy && op.To.In == program.Result
}
