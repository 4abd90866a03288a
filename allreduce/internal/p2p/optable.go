package p2p

import "github.com/ringo-ccl/ringo/mem"

// An opTable owns the ops from their creation to their end, and decides when a caller gets its buffer back.
type opTable struct {
	wake func() // wakes the poller

	err     error   // the first error, with which the poller will abort the group
	pending int     // incomplete transfers
	live    list    // all ops
	copying opQueue // those that end once a GPU has copied their data
	lastID  uint64

	gpus copier
	pool bufferPool
	free freeList[op]
}

// add returns a live op with one hold.
func (ot *opTable) add() *op {
	o := ot.free.get()
	o.id = ot.nextID()
	o.holds = 1
	ot.live.link(&o.inLive, o)
	return o
}

func (ot *opTable) nextID() uint64 {
	ot.lastID++
	return ot.lastID
}

// release drops a hold on o, and ends o with the last.
func (ot *opTable) release(o *op) {
	o.holds--
	if o.holds == 0 {
		ot.end(o)
	}
}

// end completes o, which has no holds, as soon as the GPU has copied its data.
func (ot *opTable) end(o *op) {
	if o.unflushed {
		ot.setError(ot.gpus.flushReceived(o))
	}
	if !o.copied.done() {
		ot.copying.push(o)
		return
	}

	if o.bound {
		ot.setError(o.peer.route.domain.Check(&o.binding))
	}
	if ok := ot.succeed(o); !ok {
		return
	}
	if o.source != nil {
		ot.release(o.source)
	}
	ot.recycle(o)
}

// pollCopies ends the ops that were only waiting for a GPU.
func (ot *opTable) pollCopies() {
	ot.setError(ot.gpus.poll())
	for range ot.copying.len {
		ot.end(ot.copying.pop())
	}
}

// succeed reports to o's transfer, if it has one, that o is done with the caller's buffer. If the Engine
// has an error, succeed returns false and leaves o for failAll.
func (ot *opTable) succeed(o *op) bool {
	if o.DoneEvent != nil && o.transfer != nil && ot.err == nil {
		ot.setError(ot.gpus.recordEvent(o))
	}
	if ot.err != nil {
		return false
	}

	o.unbind()
	o.detach(nil)
	return true
}

// recycle frees o, which is detached and in no opQueue.
func (ot *opTable) recycle(o *op) {
	if o.Kind == Send {
		o.peer.buffered -= o.charge
	}
	ot.pool.put(o.buffer)
	ot.live.unlink(&o.inLive)

	*o = op{}
	ot.free.put(o)
}

// setError makes the poller abort the group, unless err is nil.
func (ot *opTable) setError(err error) {
	if err != nil && ot.err == nil {
		ot.err = err
		ot.wake()
	}
}

// failAll ends all ops with cause. The lists of the peers are not used again, so the ops can stay in them.
func (ot *opTable) failAll(cause error) {
	for o := range ot.live.all() {
		o.unbind()
		o.detach(cause)
		o.Data = mem.Memory{}
	}
	ot.live = list{}
}

// holdsUpPeer reports whether a send or a matched receive is incomplete.
func (ot *opTable) holdsUpPeer() bool {
	for o := range ot.live.all() {
		if o.transfer != nil && o.Kind != farewell && !o.isUnmatched() {
			return true
		}
	}
	return false
}
