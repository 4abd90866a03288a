package pipeline

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// fingerprints holds the buffers of the messages that start a run. Each peer has one send buffer
// followed by one receive buffer per lane.
type fingerprints struct {
	alloc   staging.Allocator
	pages   []staging.Block
	peers   []int                     // peer of each buffer
	pending int                       // incomplete fingerprint requests in this run
	want    [job.FingerprintSize]byte // scratch space for the expected fingerprint
}

const (
	fingerprintPageSize = 4096
	fingerprintsPerPage = fingerprintPageSize / job.FingerprintSize
)

// add allocates the buffers for peer and returns the index of the first.
func (s *fingerprints) add(peer, lanes int) (first int, err error) {
	first = len(s.peers)
	for range 1 + lanes {
		s.peers = append(s.peers, peer)
	}
	for len(s.pages)*fingerprintsPerPage < len(s.peers) {
		page, err := s.alloc(fingerprintPageSize)
		if err != nil {
			return 0, err
		}
		s.pages = append(s.pages, page)
	}
	return first, nil
}

// at returns the location of a buffer.
func (s *fingerprints) at(number int) (region transport.MemoryRegion, off int) {
	return s.pages[number/fingerprintsPerPage].Region, number % fingerprintsPerPage * job.FingerprintSize
}

func (s *fingerprints) bytes(number int) []byte {
	region, off := s.at(number)
	return region.Memory().Bytes()[off:][:job.FingerprintSize]
}

// postFingerprints starts the fingerprint exchange on every connection of the flow.
func (l *loop) postFingerprints() error {
	s := &l.connections.fingerprints
	s.pending = 0
	for _, c := range l.recvs {
		for lane, conn := range c.conns {
			region, off := s.at(c.fingerprint + lane)
			err := conn.PostRecv(transport.Request{
				Region: region, Off: off, Len: job.FingerprintSize,
				ID: fingerprintID(fingerprintReceived, c.fingerprint+lane),
			})
			if err != nil {
				return err
			}
			s.pending++
		}
	}
	for _, c := range l.sends {
		l.job.PutFingerprint(s.bytes(c.fingerprint), l.job.Rank(), c.peer)
		own, off := s.at(c.fingerprint)
		for _, conn := range c.conns {
			err := conn.PostSend(transport.Request{
				Region: own, Off: off, Len: job.FingerprintSize, Seq: l.job.Seq, Tag: fingerprintTag,
				ID: fingerprintID(fingerprintSent, 0),
			})
			if err != nil {
				return err
			}
			s.pending++
		}
	}
	return nil
}

// fingerprintTag marks a message that contains only a fingerprint.
const fingerprintTag = 1

// completeFingerprint handles the completion of a fingerprint message and validates a received one.
func (l *loop) completeFingerprint(t requestID, c *transport.Completion) error {
	s := &l.connections.fingerprints
	s.pending--
	if t.kind() == fingerprintSent {
		return nil
	}
	i := int(t.index())
	// The eager message of an empty collective is just a fingerprint, which explains the mismatch.
	if c.N == job.FingerprintSize && (c.Tag == fingerprintTag || c.Tag == eagerTag) && l.job.Check != nil {
		l.job.PutFingerprint(s.want[:], s.peers[i], l.job.Rank())
		if err := l.job.Check(s.peers[i], s.want[:], s.bytes(i)); err != nil {
			return err
		}
	}
	if c.N != job.FingerprintSize || c.Tag != fingerprintTag {
		return unexpectedMessage(l.tr, c, fmt.Sprintf("the fingerprint of operation %d", l.job.Seq))
	}
	return nil
}

// rootCause returns the mismatch in a fingerprint that has already arrived, or else err. A message
// that is too long breaks the connection, and the next post can fail before the fingerprint that
// explains it has been read.
func (l *loop) rootCause(err error) error {
	for errors.Is(err, transport.ErrTruncated) {
		n, _ := l.tr.Poll(l.completions[:])
		if n == 0 {
			break
		}
		for i := range l.completions[:n] {
			if c := &l.completions[i]; c.Err == nil && requestID(c.ID).kind() == fingerprintReceived {
				err = cmp.Or(l.completeFingerprint(requestID(c.ID), c), err)
			}
		}
	}
	return err
}
