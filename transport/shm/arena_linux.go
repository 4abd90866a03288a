package shm

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// segment is a mapped part of a team's memory, with a label in the page before it.
type segment struct {
	of    *controlFile
	off   int64 // in the file: its name
	bytes []byte
}

// label says that a segment is at a place in the file, and how long it is. Where none is, a peer has
// closed the segment, or never made one.
const labelSize = 16

func label(off int64, n int) []byte {
	var b [labelSize]byte
	binary.LittleEndian.PutUint64(b[0:], uint64(off))
	binary.LittleEndian.PutUint64(b[8:], uint64(n))
	return b[:]
}

// newSegment makes n zero bytes of memory, reserved and mapped.
func (m *controlFile) newSegment(n int) (*segment, error) {
	n = roundToPages(n)
	page, align := int64(pageSize), int64(pageSize)
	if n >= hugePage {
		align = hugePage
	}
	off := (m.taken + page + align - 1) / align * align
	if int64(n) > m.rangeOf(m.me+1)-off {
		return nil, fmt.Errorf("%w: %d bytes: this rank has used up its part of the team's file", transport.ErrNotSupported, n)
	}
	s := &segment{of: m, off: off}
	err := m.reserve(off-page, n+pageSize)
	if err == nil {
		s.bytes, err = m.mapped(off, n)
	}
	if err == nil {
		_ = unix.Madvise(s.bytes, unix.MADV_POPULATE_WRITE) // so that no operation pays for it later
		_, err = unix.Pwrite(m.fd, label(off, n), off-page)
	}
	if err != nil {
		m.punch(off-page, n+pageSize)
		return nil, err
	}
	m.taken = off + int64(n)
	return s, nil
}

// segmentAt maps member i's segment at off. It is nil where there is none.
func (m *controlFile) segmentAt(i int, off int64) (*segment, error) {
	if off < m.rangeOf(i)+int64(pageSize) || off >= m.rangeOf(i+1) || off%int64(pageSize) != 0 {
		return nil, nil
	}
	n := m.labelled(off)
	if n <= 0 || int64(n) > m.rangeOf(i+1)-off {
		return nil, nil
	}
	b, err := m.mapped(off, n)
	if err != nil {
		return nil, err
	}
	_ = unix.Madvise(b, unix.MADV_POPULATE_WRITE)
	return &segment{of: m, off: off, bytes: b}, nil
}

// labelled is the length of the segment at off, 0 where there is none.
func (m *controlFile) labelled(off int64) int {
	var b [labelSize]byte
	if n, err := unix.Pread(m.fd, b[:], off-int64(pageSize)); n != labelSize || err != nil || binary.LittleEndian.Uint64(b[0:]) != uint64(off) {
		return 0
	}
	return int(binary.LittleEndian.Uint64(b[8:]))
}

// punch gives memory back. Who has it mapped finds zeros.
func (m *controlFile) punch(off int64, n int) {
	if m.fd >= 0 { // else it goes with the last member
		_ = unix.Fallocate(m.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, int64(n))
	}
}

// withdraw ends a segment of this rank's for all members.
func (s *segment) withdraw() error {
	n := len(s.bytes)
	err := s.close()
	if s.of.fd >= 0 { // where no hole can be made, the label has to go
		_, _ = unix.Pwrite(s.of.fd, make([]byte, labelSize), s.off-int64(pageSize))
	}
	s.of.punch(s.off-int64(pageSize), n+pageSize)
	return err
}

// revokeStep is how many bytes are detached at a time: as much memory is needed besides.
const revokeStep = 16 << 20

// revoke makes n bytes from off on private to this process, and whole pages around them. What
// others have of them from then on is empty: the memory is not taken twice.
func (s *segment) revoke(off, n int) error {
	end := min((off+n+pageSize-1)/pageSize*pageSize, len(s.bytes))
	for from := off / pageSize * pageSize; n > 0 && from < end; from += revokeStep {
		part := s.bytes[from:min(from+revokeStep, end)]
		if err := mem.CheckAvailable(len(part)); err != nil {
			return fmt.Errorf("copy shared memory: %w", err)
		}
		if err := mapPrivate(part, s.of.fd, s.off+int64(from)); err != nil {
			return fmt.Errorf("copy %d bytes of shared memory: %w", len(part), err)
		}
		// Where this is not possible, memory is taken twice until the others unmap it.
		s.of.punch(s.off+int64(from), len(part))
	}
	return nil
}

// close unmaps the segment here.
func (s *segment) close() error {
	err := unix.Munmap(s.bytes)
	s.bytes = nil
	return err
}
