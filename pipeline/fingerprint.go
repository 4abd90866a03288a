package pipeline

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/pipeline/internal/steps"
	"github.com/ringo-ccl/ringo/transport"
)

// In every run, the first message on each connection is a fingerprint, which describes the call. The
// data follows without waiting for an answer. If two ranks have made different calls, the receiver
// therefore sees the difference before it sees any data, and can report it instead of a wrong message.

// fingerprints holds the buffers of the messages that start a run. They are numbered consecutively.
// Each peer has one send buffer followed by one receive buffer per lane.
type fingerprints struct {
	alloc   staging.Allocator
	pages   []staging.Block
	peers   []int                     // peer of each buffer
	pending int                       // incomplete fingerprint requests in this run
	inUse   []int                     // those of them, by buffer
	want    [job.FingerprintSize]byte // scratch space for the expected fingerprint
}

const fingerprintsPerPage = pageSize / job.FingerprintSize

// add allocates the buffers for peer and returns the number of the first.
func (f *fingerprints) add(peer, lanes int) (first int, err error) {
	first = len(f.peers)
	for range 1 + lanes {
		f.peers = append(f.peers, peer)
		f.inUse = append(f.inUse, 0)
	}

	for len(f.pages)*fingerprintsPerPage < len(f.peers) {
		page, err := f.alloc(pageSize)
		if err != nil {
			return 0, err
		}
		f.pages = append(f.pages, page)
	}
	return first, nil
}

// at returns the location of a buffer.
func (f *fingerprints) at(buffer int) (region transport.MemoryRegion, off int) {
	page, index := buffer/fingerprintsPerPage, buffer%fingerprintsPerPage
	return f.pages[page].Region, index * job.FingerprintSize
}

// bytes returns the contents of a buffer.
func (f *fingerprints) bytes(buffer int) []byte {
	region, off := f.at(buffer)
	return region.Memory().Bytes()[off:][:job.FingerprintSize]
}

// pendingPeer returns the peer of an incomplete request, or -1.
func (f *fingerprints) pendingPeer() int {
	if f.pending <= 0 {
		return -1
	}
	return f.peers[slices.IndexFunc(f.inUse, func(requests int) bool { return requests > 0 })]
}

// reset forgets the requests of a run that has failed.
func (f *fingerprints) reset() {
	if f.pending != 0 {
		f.pending = 0
		clear(f.inUse)
	}
}

func (f *fingerprints) close() error {
	var errs []error
	for i := range f.pages {
		errs = append(errs, f.pages[i].Close())
	}
	f.pages = nil
	return errors.Join(errs...)
}

// fingerprintID returns the requestID of a fingerprint message in the given buffer.
func fingerprintID(kind requestKind, buffer int) uint64 {
	return uint64(kind) | uint64(buffer)<<indexShift
}

// postFingerprints starts the fingerprint exchange on every connection of the flow.
func (l *loop) postFingerprints() error {
	l.connections.fingerprints.reset()
	for _, c := range l.recvs {
		if err := l.receiveFingerprints(c); err != nil {
			return err
		}
	}

	for _, c := range l.sends {
		if c.local != nil { // has no buffer; local ranks compare their headers instead
			continue
		}
		if err := l.sendFingerprints(c); err != nil {
			return err
		}
	}
	return nil
}

// receiveFingerprints posts a receive for the peer's fingerprint on each lane of c.
func (l *loop) receiveFingerprints(c *channel) error {
	f := &l.connections.fingerprints
	for lane, conn := range c.active {
		buffer := c.fingerprint + lane
		req := transport.Request{Len: job.FingerprintSize, ID: fingerprintID(fingerprintReceived, buffer)}
		req.Region, req.Off = f.at(buffer)
		if err := conn.PostRecv(req); err != nil {
			return err
		}
		f.pending++
		f.inUse[buffer]++
	}
	return nil
}

// sendFingerprints sends this rank's fingerprint on each lane of c.
func (l *loop) sendFingerprints(c *channel) error {
	f := &l.connections.fingerprints
	l.job.PutFingerprint(f.bytes(c.fingerprint), l.job.Rank(), c.peer)

	id := fingerprintID(fingerprintSent, c.fingerprint)
	req := transport.Request{Len: job.FingerprintSize, Seq: l.job.Seq, Tag: steps.FingerprintTag, ID: id}
	req.Region, req.Off = f.at(c.fingerprint)
	for _, conn := range c.active {
		if err := conn.PostSend(req); err != nil {
			return err
		}
		f.pending++
		f.inUse[c.fingerprint]++
	}
	return nil
}

// completeFingerprint handles the completion of a fingerprint message and validates a received one.
func (l *loop) completeFingerprint(done *transport.Completion) error {
	f := &l.connections.fingerprints
	id := requestID(done.ID)
	f.pending--
	f.inUse[id.index()]--
	if id.kind() == fingerprintSent {
		return nil
	}

	// A peer that runs an empty collective as steps sends just a fingerprint too. That
	// is an error in any case, but comparing the fingerprints explains it.
	holdsFingerprint := done.N == job.FingerprintSize && (done.Tag == steps.FingerprintTag || done.Tag == steps.RecordsTag)
	if holdsFingerprint && l.job.Check != nil {
		buffer := int(id.index())
		peer := f.peers[buffer]
		l.job.PutFingerprint(f.want[:], peer, l.job.Rank())
		if err := l.job.Check(peer, f.want[:], f.bytes(buffer)); err != nil {
			return err
		}
	}

	if done.N != job.FingerprintSize || done.Tag != steps.FingerprintTag {
		return unexpectedMessage(l.tr, done, fmt.Sprintf("the fingerprint of operation %d", l.job.Seq))
	}
	return nil
}

// rootCause returns the mismatch in a fingerprint that has already arrived, or else err. A message
// that is too long breaks the connection, and the next post can fail before the fingerprint that
// explains it has been read.
func (l *loop) rootCause(err error) error {
	for errors.Is(err, transport.ErrTruncated) {
		polled, _ := l.tr.Poll(l.completions[:]) // the run has failed already
		if polled == 0 {
			break
		}

		for i := range l.completions[:polled] {
			done := &l.completions[i]
			if done.Err != nil || requestID(done.ID).kind() != fingerprintReceived {
				continue
			}
			if mismatch := l.completeFingerprint(done); mismatch != nil {
				err = mismatch
			}
		}
	}
	return err
}
