package pipeline

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/transport"
)

// stamps are the places of the messages that open a run: each peer has one for the outgoing fingerprint, followed by one for each
// lane's incoming fingerprint.
type stamps struct {
	from  staging.Source
	pages []staging.Block
	peers []int               // by number: the source
	left  int                 // stamps of this run not completed
	want  [job.StampSize]byte // scratch space for the expected fingerprint
}

const (
	stampPage     = 4096
	stampsPerPage = stampPage / job.StampSize
)

// add makes places for the lanes of a peer, and returns the first one's number.
func (s *stamps) add(peer, lanes int) (first int, err error) {
	first = len(s.peers)
	for range 1 + lanes {
		s.peers = append(s.peers, peer)
	}
	for len(s.pages)*stampsPerPage < len(s.peers) {
		page, err := s.from(stampPage)
		if err != nil {
			return 0, err
		}
		s.pages = append(s.pages, page)
	}
	return first, nil
}

// at is where a stamp is.
func (s *stamps) at(number int) (region transport.MemoryRegion, off int) {
	return s.pages[number/stampsPerPage].Region, number % stampsPerPage * job.StampSize
}

func (s *stamps) bytes(number int) []byte {
	region, off := s.at(number)
	return region.Memory().Bytes()[off:][:job.StampSize]
}

// postStamps opens the run on every connection of the program.
func (l *loop) postStamps() error {
	s := &l.links.stamps
	s.left = 0
	for _, c := range l.recvs {
		for lane, conn := range c.conns {
			region, off := s.at(c.stamp + lane)
			err := conn.PostRecv(transport.Request{Region: region, Off: off, Len: job.StampSize, ID: stampTicket(gotStamp, c.stamp+lane)})
			if err != nil {
				return err
			}
			s.left++
		}
	}
	for _, c := range l.sends {
		l.job.PutStamp(s.bytes(c.stamp), l.job.Rank(), c.peer)
		own, off := s.at(c.stamp)
		for _, conn := range c.conns {
			err := conn.PostSend(transport.Request{Region: own, Off: off, Len: job.StampSize, Seq: l.job.Seq, Tag: stampTag, ID: stampTicket(sentStamp, 0)})
			if err != nil {
				return err
			}
			s.left++
		}
	}
	return nil
}

// stampTag marks a stamp.
const stampTag = 1

// reapStamp judges a stamp that came in.
func (l *loop) reapStamp(t ticket, c *transport.Completion) error {
	s := &l.links.stamps
	s.left--
	if t.kind() == sentStamp {
		return nil
	}
	i := int(t.index())
	if c.N != job.StampSize || c.Tag != stampTag {
		return unexpected(l.tr, c, fmt.Sprintf("the fingerprint of operation %d", l.job.Seq))
	}
	if l.job.Check == nil {
		return nil
	}
	l.job.PutStamp(s.want[:], s.peers[i], l.job.Rank())
	return l.job.Check(s.peers[i], s.want[:], s.bytes(i))
}

// rootCause returns the mismatch in a fingerprint that has already arrived, or else err. A message
// that is too long breaks the connection, and the next post can fail before the fingerprint that
// explains it has been read.
func (l *loop) rootCause(err error) error {
	for errors.Is(err, transport.ErrTruncated) {
		n, _ := l.tr.Poll(l.comps[:])
		if n == 0 {
			break
		}
		for i := range l.comps[:n] {
			if c := &l.comps[i]; c.Err == nil && ticket(c.ID).kind() == gotStamp {
				err = cmp.Or(l.reapStamp(ticket(c.ID), c), err)
			}
		}
	}
	return err
}
