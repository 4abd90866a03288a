package p2p

import (
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/internal/engine/ipc"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
)

// Between the GPUs of a host, a reference to the data takes the place of a data packet:
//
//	sender                            receiver
//	  |------------ announce ------------>|
//	  |<--- clear, with flagPeerAccess ---|  its buffer is on a GPU too
//	  |------------ reference ----------->|  maps the memory and copies from it
//	  |<------- copied or refused --------|
//
// If the send buffer is registered, the receiver maps it, and one reference covers the whole message. Any other
// buffer must not be mapped: Ringo does not know when the program frees it, and the mapping would outlive it.
// The sender instead copies such data, one part at a time, into a staging area on its own GPU, and sends a
// reference for each part.
//
// Each direction has at most one unanswered reference. Until the answer, the send stays at the head of
// peer.cleared, and the receive at the head of peer.awaitingData. Once a peer has refused a reference, the
// sender uses data packets for this and all later messages to that peer.

// maxStaged is the most data in a staging area.
const maxStaged = maxBurst

// A peerAccess moves the data of messages by reference. It advances op.offset, and leaves it to its caller to end
// a complete op.
type peerAccess struct {
	table      *ipc.Table // nil if there is no peer access
	gpus       *copier
	eagerLimit int // in bytes
}

// suits reports whether o, a send or a matched receive, can use peer access if the buffer at the other end is
// on a GPU too. A message within the eager limit never does, even if it is announced for lack of credit, so
// that its path does not depend on the credit. All other messages are longer than ipc.ScratchSize, as
// startPatternTest requires.
func (pa *peerAccess) suits(o *op) bool {
	return o.Data.Device() != nil && o.size > pa.eagerLimit && pa.table != nil && pa.localRank(o.Peer) >= 0
}

// localRank returns the index of rank among those that can map each other's memory, or -1.
func (pa *peerAccess) localRank(rank int) int { return slices.Index(pa.table.Ranks, rank) }

// An exporter is the state of the references to one peer.
type exporter struct {
	disabled bool // peer access has failed

	// These describe the next bytes of the first cleared send.
	reference reference
	length    int             // 0 if there is no reference
	posted    bool            // the peer may be reading, and has to answer
	binding   buffers.Message // keeps the buffer registered if it is read in place
}

// postReference posts a reference to the next bytes of o, the first cleared send, and reports whether it
// did. It clears o.byReference if o has to use data packets after all.
func (pa *peerAccess) postReference(o *op) (posted bool, err error) {
	x := &o.peer.exported
	if x.length == 0 && !x.disabled {
		if err := pa.prepareReference(o); err != nil {
			return false, err
		}
	}
	if x.disabled {
		o.byReference = false
		return false, nil
	}
	if x.posted || !o.copied.done() {
		return false, nil
	}

	x.posted = true
	var encoded [referenceSize]byte
	x.reference.put(encoded[:])
	return true, o.peer.addPacket(&header{kind: referencePacket, size: x.length}, encoded[:])
}

// prepareReference makes the next bytes of o readable by its peer once o.copied is done, or else disables
// the exporter.
func (pa *peerAccess) prepareReference(o *op) error {
	x := &o.peer.exported
	a, err := pa.table.Area(o.device, o.Peer, maxStaged, func(dst, src mem.Memory) error { return pa.gpus.copy(o, dst, src) })
	if a == nil || err != nil {
		x.disabled = true
		return err
	}

	registered, off, err := o.peer.route.domain.BindRegistered(&x.binding, o.Data)
	if err != nil {
		return err
	}
	if registered.Len() > 0 {
		export := pa.table.Export(o.device, registered)
		if export.Err == nil {
			x.reference = reference{area: a.Export, data: export, off: off + o.offset}
			x.length = o.size - o.offset
			return nil
		}
		pa.table.Warnings.CannotShare(export.Err)
		o.peer.route.domain.Release(&x.binding)
	}

	x.reference = reference{area: a.Export, data: a.Export, off: ipc.PatternSize}
	x.length = min(o.size-o.offset, maxStaged)
	return pa.gpus.copy(o, a.Data.Slice(0, x.length), o.Data.Slice(o.offset, x.length))
}

// handleAnswer acts on the answer of p to a reference. p no longer reads the memory.
func (pa *peerAccess) handleAnswer(p *peer, answer packetKind) error {
	x := &p.exported
	o := p.cleared.head()
	if !x.posted || o == nil {
		return protocolError(p, "received an answer without a reference")
	}

	if answer == copiedPacket {
		o.offset += x.length
	} else {
		x.disabled = true
	}
	p.endReference()
	return nil
}

// endReference forgets the reference to p, which p is not reading.
func (p *peer) endReference() {
	p.exported.length = 0
	p.exported.posted = false
	p.route.domain.Release(&p.exported.binding)
}

// An importer is the state of the unanswered reference from one peer, which is for the first receive in
// peer.awaitingData.
type importer struct {
	length int // 0 if there is no reference
	id     ipc.ID
	source mem.Memory
	area   *ipc.Mapping
	test   *ipc.PatternTest // of area, or nil if none is running
	err    error            // why the reference will be refused
}

// handleReference begins to copy the n bytes that a reference from p locates.
func (pa *peerAccess) handleReference(p *peer, n int, encoded []byte) error {
	r := p.awaitingData.head()
	if r == nil || !r.byReference || p.imported.length > 0 || n > r.size-r.offset {
		return protocolError(p, "received a reference to %d bytes that were not asked for", n)
	}
	var ref reference
	if err := ref.parse(encoded, pa.localRank(p.rank)); err != nil {
		return protocolError(p, "%w", err)
	}

	in := &p.imported
	*in = importer{length: n, id: ref.data.ID, area: pa.table.Import(r.device, ref.area)}
	if in.area.Err != nil {
		in.err = in.area.Err
		return nil
	}
	data := pa.table.Import(r.device, ref.data)
	if data.Err != nil {
		in.err = data.Err
		return nil
	}
	if in.area.Memory.Len() < ipc.PatternSize || ref.off > data.Memory.Len()-n {
		return protocolError(p, "received a reference to %d bytes at offset %d of %d", n, ref.off, data.Memory.Len())
	}

	in.source = data.Memory.Slice(ref.off, n)
	if !in.area.Tested {
		return pa.startPatternTest(r)
	}
	return pa.gpus.copy(r, r.Data.Slice(r.offset, n), in.source)
}

// startPatternTest reads a known pattern from the newly mapped staging area of r's peer, which shows whether
// peer access works. The test uses the start of r's buffer as scratch memory. That is safe because the buffer
// holds no data yet: all references of a message name the same area, so only the first can find it untested.
func (pa *peerAccess) startPatternTest(r *op) error {
	q, err := pa.gpus.queueOf(r.device)
	if err != nil {
		return err
	}

	in := &r.peer.imported
	in.test = new(ipc.PatternTest)
	err = in.test.Start(q.Stream, r.Data.Slice(0, ipc.ScratchSize), in.area)
	q.Fence(staging.NoID)
	r.copied = ticket{queue: q, seq: q.PostedSeq()}
	return err
}

// postAnswer answers the reference from p if the GPU is done with it, and reports whether it did.
func (pa *peerAccess) postAnswer(p *peer) (posted bool, err error) {
	table := pa.table
	in := &p.imported
	r := p.awaitingData.head()
	if !r.copied.done() {
		return false, nil
	}

	if in.test != nil {
		in.test.Finish(r.device, in.area, in.id.Owner)
		in.test = nil
		in.err = in.area.Err
		if in.err == nil {
			return false, pa.gpus.copy(r, r.Data.Slice(r.offset, in.length), in.source)
		}
	}

	answer := refusedPacket
	switch {
	case in.err != nil:
		table.Warnings.CannotAccess(p.rank, in.err)
	case !table.Valid(in.id):
		// The sender has aborted the group and withdrawn the memory. If this rank was suspended for long, the send
		// may have returned and its buffer may have changed during the copy, so the data cannot be trusted. r fails
		// when the connection does.
	default:
		answer = copiedPacket
		r.offset += in.length
	}
	table.Release(in.id.Owner)
	*in = importer{}

	return true, p.addPacket(&header{kind: answer}, nil)
}

// abort waits until no peer reads a caller's buffer. The streams must have stopped.
func (pa *peerAccess) abort(peers []*peer) {
	table := pa.table
	if table == nil {
		return
	}
	table.Abort() // first, because the peers may be waiting for this rank in the same way

	var exposed []ipc.ID
	for _, p := range peers {
		if x := &p.exported; x.posted && x.reference.data.ID != x.reference.area.ID {
			exposed = append(exposed, x.reference.data.ID)
		}
	}
	if err := table.Withdraw(exposed...); err != nil {
		table.Warnings.Logger.Warn("a peer has not released the buffer of a send", "cause", err)
	}

	for _, p := range peers {
		if p.exported.length > 0 {
			p.endReference()
		}
	}
}

// close closes all mappings in both directions and frees the areas. It leaks those of a peer that
// does not respond.
func (pa *peerAccess) close() error {
	if pa.table == nil {
		return nil
	}
	return pa.table.Close()
}
