package intranode

import (
	"context"
	"encoding/binary"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
)

// A Flow is an operation of the progress loop that has local routes. Its ranks borrow each other's whole buffers.
//
//	Begin   publishes this rank's header
//	Map     reads the headers of all peers, maps their buffers, and releases the peers
//	End     waits until all peers have released this rank
//
// Each flow in flight has its own record in the control segment, which holds its header and its counters, so
// flows do not wait for each other. The record and the Flow itself can be reused after End, because no peer
// needs the header any more.
type Flow struct {
	n       *Node
	job     *job.Job
	call    Call
	record  int      // its offset, which is the same in all segments
	headers []header // the headers of local ranks 0 to arrived-1 are known to be valid
	arrived int      // number of local ranks, from the first on, whose headers are known to be valid

	exposed   bool // peers may access this rank's host buffers
	onDevices bool
}

// A header describes a local rank's buffers in a flow.
type header struct {
	message []byte  // a copy, because the peer may end the flow first
	rest    decoder // the part of message that has not been decoded

	blocks   blockTable // in an AllToAllV
	factor   float64    // see Flow.Factor
	src, dst mem.Memory // mapped buffers; empty if non-shared or absent
	devices  deviceHeader
}

// maxHeaderSize returns the size in bytes of the longest encoded header among so many ranks.
func maxHeaderSize(ranks int) int { return wordSize + blockTableSize(ranks) + deviceHeaderSize }

// NewFlow returns a Flow that has not begun.
func (n *Node) NewFlow() *Flow { return &Flow{n: n, headers: make([]header, len(n.Ranks))} }

// Begin starts j, whose local messages pass through host memory. It does not block.
func (f *Flow) Begin(j *job.Job) {
	f.enter(j)

	var source, result extension.Address
	if !j.OnDevice {
		source = f.n.Address(&j.Source, 0)
		result = f.n.Address(&j.Result, 0)
		f.exposed = true
	}
	f.publishHeader(appendWords(f.startHeader(), source.Segment, source.Offset, result.Segment, result.Offset))
}

func (f *Flow) enter(j *job.Job) {
	n := f.n
	f.job = j
	f.call = n.Enter(j)
	f.record = recordOffset(len(n.Ranks), int(f.call.number%job.MaxInFlight))
	f.arrived = 0
	n.flows = append(n.flows, f)
}

// startHeader returns the part of this rank's header that does not depend on the kind of memory.
func (f *Flow) startHeader() []byte {
	var factor float64
	if wire := f.job.Wire; wire != nil {
		factor = wire.Prescale
	}
	encoded := appendWords(f.headers[f.n.localRank].message[:0], math.Float64bits(factor))
	return f.appendBlockTable(encoded)
}

// publishHeader publishes a header that begins with startHeader.
func (f *Flow) publishHeader(encoded []byte) {
	n := f.n
	f.headers[n.localRank].message = encoded
	copy(n.own[f.record+headerOffset:], encoded)
	*n.own.word(f.record + digestOffset) = f.call.digest
	f.publish(begunOffset)
}

// publish stores the number of the operation in a word of the record.
func (f *Flow) publish(offset int) {
	lane.StoreRelease(f.n.own.word(f.record+offset), f.call.number)
	f.n.waiter.unannounced = true
	f.n.Notify()
}

// published returns the condition that local rank i has called publish with offset for this operation.
func (f *Flow) published(i, offset int) Condition {
	return Condition{peer: &f.n.members[i], offset: f.record + offset, value: f.call.number}
}

// awaitAll blocks until all local ranks have called publish with offset.
func (f *Flow) awaitAll(ctx context.Context, offset int) error {
	for i := range f.headers {
		if err := f.n.Wait(ctx, f.published(i, offset)); err != nil {
			return err
		}
	}
	return nil
}

// MissingPeer returns what to wait for, if a local rank has not begun f.
func (f *Flow) MissingPeer() (c Condition, missing bool) {
	for ; f.arrived < len(f.headers); f.arrived++ {
		if c := f.published(f.arrived, begunOffset); !c.holds() {
			return c, true
		}
	}
	return Condition{}, false
}

// AwaitPeers blocks until all local ranks have begun f.
func (f *Flow) AwaitPeers(ctx context.Context) error { return f.awaitAll(ctx, begunOffset) }

// Map maps the buffers that can be read in place. All local ranks must have called Begin.
func (f *Flow) Map() error {
	if err := f.readHeaders(); err != nil {
		return err
	}
	for i := range f.headers {
		if err := f.mapHostBuffers(i); err != nil {
			return err
		}
	}

	f.publish(releasedOffset)
	return nil
}

// readHeaders decodes the part of all headers that startHeader has encoded.
func (f *Flow) readHeaders() error {
	n := f.n
	length := len(f.headers[n.localRank].message)
	n.beginBorrowing()
	for i := range f.headers {
		m := &n.members[i]
		if *m.segment.word(f.record + digestOffset) != f.call.digest {
			return n.explainMismatch(m)
		}
		if err := m.checkNotRevoked(); err != nil {
			return err
		}

		h := &f.headers[i]
		h.message = append(h.message[:0], m.segment[f.record+headerOffset:][:length]...)
		h.rest = decoder{h.message}
		h.factor = math.Float64frombits(h.rest.word())
		if f.hasBlockTable() {
			h.blocks = h.rest.bytes(blockTableSize(len(f.headers)))
		}
	}
	return f.checkBlockTables()
}

// mapHostBuffers sets the buffers of local rank i, unless one that the peers need is not shared.
func (f *Flow) mapHostBuffers(i int) (err error) {
	h := &f.headers[i]
	source := extension.Address{Segment: h.rest.word(), Offset: h.rest.word()}
	result := extension.Address{Segment: h.rest.word(), Offset: h.rest.word()}

	rank := f.n.Ranks[i]
	sourceLen, resultLen := f.lengths(rank)
	if !f.needsResult(rank) {
		resultLen = 0
	}
	allShared := (source.Segment != 0 || sourceLen == 0) && (result.Segment != 0 || resultLen == 0)
	if !allShared {
		return nil
	}

	if h.src, err = f.n.mapMemory(rank, source, sourceLen); err != nil {
		return err
	}
	h.dst, err = f.n.mapMemory(rank, result, resultLen)
	return err
}

// needsResult reports whether peers read rank's result. They do when different ranks reduce
// different chunks of it, or receive them from other hosts.
func (f *Flow) needsResult(rank int) bool {
	layout := &f.job.Layout
	reducesChunks := layout.Collective.Reduces() && !layout.Collective.HasBlocks()
	return (reducesChunks && layout.HasResult(rank)) || layout.Collective.Replicates()
}

// End completes f. On devices, it returns only when all local ranks have finished their flows.
func (f *Flow) End(ctx context.Context) error {
	if f.onDevices { // a peer that withdraws a buffer must not have to wait for this flow
		f.publish(releasedOffset)
	}

	// A peer that exchanges no data with this rank may still be about to map its buffers.
	if err := f.awaitAll(ctx, releasedOffset); err != nil {
		return err
	}
	f.leave()
	return nil
}

// leave releases the peers' buffers. Flows end in the order in which they began.
func (f *Flow) leave() {
	f.forgetBuffers()
	f.job = nil
	f.exposed = false
	f.onDevices = false

	n := f.n
	n.flows = slices.Delete(n.flows, 0, 1)
	n.devices.table.ReleaseAll()
	n.endBorrowing()
}

func (f *Flow) forgetBuffers() {
	for i := range f.headers {
		f.headers[i].src = mem.Memory{}
		f.headers[i].dst = mem.Memory{}
	}
}

// headerOf returns the header of a local rank.
func (f *Flow) headerOf(rank int) *header { return &f.headers[f.n.memberOf(rank).localRank] }

// Buffers returns rank's source and result. A buffer is empty unless all local ranks can read it in
// place.
func (f *Flow) Buffers(rank int) (source, result mem.Memory) {
	h := f.headerOf(rank)
	return h.src, h.dst
}

// Factor returns the factor by which f multiplies the input of a local rank. The job must have a wire datatype.
func (f *Flow) Factor(rank int) float64 { return f.headerOf(rank).factor }

func appendWords(b []byte, words ...uint64) []byte {
	for _, word := range words {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return b
}

// A decoder holds the rest of a header.
type decoder struct{ rest []byte }

func (d *decoder) word() uint64 { return binary.LittleEndian.Uint64(d.bytes(wordSize)) }

func (d *decoder) bytes(n int) []byte {
	b := d.rest[:n]
	d.rest = d.rest[n:]
	return b
}
