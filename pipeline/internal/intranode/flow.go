package intranode

import (
	"context"
	"encoding/binary"
	"math"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// In a flow with local routes, every rank sends two messages to every other one. The first is its header. The
// second is empty, and allows the others to end the operation. In between, the ranks borrow each other's whole
// buffers.

// flow is the state of the current flow.
type flow struct {
	job       *job.Job
	call      Call
	onDevices bool               // see Node.OnDevices
	toPeers   []*program.Message // one for each
	encoded   []byte             // scratch memory for this rank's header
}

// A header describes a local rank's buffers in the current flow.
type header struct {
	message []byte  // as it has arrived
	rest    decoder // the part of message that has not been decoded

	blocks   blockTable // in an AllToAllV
	factor   float64    // see Node.Factor
	src, dst mem.Memory // mapped buffers; empty if non-shared or absent
	devices  deviceHeader
}

// Begin starts an operation whose program is a flow with local routes. It waits for the local ranks
// and maps the buffers that can be read in place. d is the device on which this rank runs the flow,
// if any. The caller must call EndFlow after the flow.
func (n *Node) Begin(ctx context.Context, j *job.Job, d Device) error {
	if d.Device != nil {
		onDevices, err := n.BeginOnDevices(ctx, j, d)
		if onDevices || err != nil {
			return err
		}
	}

	if err := n.beginOnHost(ctx, j); err != nil {
		return err
	}
	return n.sendToAll(ctx, nil) // this rank has mapped all that it needs
}

// beginOnHost exchanges the headers of a flow whose local messages pass through host memory.
func (n *Node) beginOnHost(ctx context.Context, j *job.Job) error {
	n.enterFlow(j)

	var source, result transport.Address
	if !j.OnDevice {
		source = n.Address(&j.Source, 0)
		result = n.Address(&j.Result, 0)
		n.loans.exposed = true
	}
	encoded := appendWords(n.startHeader(), source.Segment, source.Offset, result.Segment, result.Offset)

	return n.exchangeHeaders(ctx, encoded, func(m *member, rest *decoder) error {
		source := transport.Address{Segment: rest.word(), Offset: rest.word()}
		result := transport.Address{Segment: rest.word(), Offset: rest.word()}
		return n.mapHostBuffers(m, source, result)
	})
}

func (n *Node) enterFlow(j *job.Job) {
	n.flow.job = j
	n.flow.call = n.Enter(j)
	n.flow.onDevices = false
}

// startHeader returns the part of this rank's header that does not depend on the kind of memory.
func (n *Node) startHeader() []byte {
	var factor float64
	if wire := n.flow.job.Wire; wire != nil {
		factor = wire.Prescale
	}
	encoded := appendWords(n.flow.encoded[:0], math.Float64bits(factor))
	return n.appendBlockTable(encoded)
}

// exchangeHeaders sends this rank's header, which begins with startHeader, and receives those of the peers. It
// passes the rest of every header, including its own, to decode.
func (n *Node) exchangeHeaders(ctx context.Context, encoded []byte, decode func(m *member, rest *decoder) error) error {
	n.flow.encoded = encoded
	if err := n.sendToAll(ctx, encoded); err != nil {
		return err
	}
	n.members[n.localRank].keepHeader(encoded)
	if err := n.receiveFromAll(ctx, len(encoded), (*member).keepHeader); err != nil {
		return err
	}

	n.beginBorrowing()
	for i := range n.members {
		m := &n.members[i]
		if err := m.checkNotRevoked(); err != nil {
			return err
		}

		h := &m.header
		h.rest = decoder{h.message}
		h.factor = math.Float64frombits(h.rest.word())
		h.blocks = blockTable(h.rest.bytes(n.blockTableSize()))
		h.src = mem.Memory{}
		h.dst = mem.Memory{}
		if err := decode(m, &h.rest); err != nil {
			return err
		}
	}
	return n.checkBlockTables()
}

// keepHeader copies an encoded header of m.
func (m *member) keepHeader(message []byte) {
	m.header.message = append(m.header.message[:0], message...)
}

// mapHostBuffers sets the buffers of m, unless one that the peers need is not shared.
func (n *Node) mapHostBuffers(m *member, source, result transport.Address) (err error) {
	sourceLen, resultLen := n.lengths(m)
	if !n.needsResult(m.rank) {
		resultLen = 0
	}

	allShared := (source.Segment != 0 || sourceLen == 0) && (result.Segment != 0 || resultLen == 0)
	if !allShared {
		return nil
	}
	if m.header.src, err = n.view(m.rank, source, sourceLen); err != nil {
		return err
	}
	m.header.dst, err = n.view(m.rank, result, resultLen)
	return err
}

// needsResult reports whether peers read rank's result. They do when different ranks reduce
// different chunks of it, or receive them from other hosts.
func (n *Node) needsResult(rank int) bool {
	layout := &n.flow.job.Layout
	reducesChunks := layout.Collective.Reduces() && !layout.Collective.HasBlocks()
	return (reducesChunks && layout.HasResult(rank)) || layout.Collective.Replicates()
}

// EndFlow completes the operation that Begin or BeginOnDevices started. On devices, it returns only when
// all local ranks have finished their flows.
func (n *Node) EndFlow(ctx context.Context) error {
	if n.OnDevices() { // a peer that withdraws a buffer must not have to wait for this flow
		if err := n.sendToAll(ctx, nil); err != nil {
			return err
		}
	}

	// A peer that exchanges no data with this rank may still be about to map its buffers.
	if err := n.receiveFromAll(ctx, 0, func(*member, []byte) {}); err != nil {
		return err
	}
	n.leaveFlow()
	return nil
}

// leaveFlow releases the peers' buffers.
func (n *Node) leaveFlow() {
	n.flow.job = nil
	n.flow.onDevices = false
	n.loans.exposed = false
	n.devices.table.ReleaseAll()
	n.endBorrowing()
}

// Buffers returns rank's source and result. A buffer is empty unless all local ranks can read it in
// place.
func (n *Node) Buffers(rank int) (source, result mem.Memory) {
	h := &n.memberOf(rank).header
	return h.src, h.dst
}

// Factor returns the factor by which the current flow multiplies the input of a local rank. The job must have
// a wire datatype.
func (n *Node) Factor(rank int) float64 { return n.memberOf(rank).header.factor }

// sendToAll sends a message of a few kilobytes at most to all peers.
func (n *Node) sendToAll(ctx context.Context, message []byte) error {
	if len(n.flow.toPeers) == 0 {
		return nil
	}

	err := n.Send(ctx, n.flow.toPeers, Envelope{Call: n.flow.call, Length: len(message)}, message)
	n.Notify()
	return err
}

// receiveFromAll receives a message of so many bytes from every peer, and passes it to read.
func (n *Node) receiveFromAll(ctx context.Context, length int, read func(peer *member, message []byte)) error {
	for i := range n.members {
		if i == n.localRank {
			continue
		}

		peer := &n.members[i]
		message, err := peer.lanes[0].Await(ctx, Envelope{Call: n.flow.call, Length: length})
		if err != nil {
			return err
		}
		read(peer, message)
		peer.lanes[0].Consume()
	}

	n.Notify()
	return nil
}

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
