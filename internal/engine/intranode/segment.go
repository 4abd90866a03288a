package intranode

import (
	"encoding/binary"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// A control segment is what one rank shows the others of its node. It alone writes it; they
// read. There are two of everything that an operation publishes, used in turn: lines
// by the parity of the operation's number, payloads beside them by their own count.
// A rank overwrites what it published two operations ago, or longer, and it does so
// only after it has seen every member's line of the last operation, which a member
// publishes when it has read all it wanted before.
//
//	0     two lines, 128 bytes apart, each within one cache line:
//	      number (the flag), digest of the fingerprint, and 48 bytes of payload
//	      or the addresses of the buffers
//	256   stage: how many signals the rank has given, ever
//	384   what ProbeFetch needs
//	512   two fingerprints, read only to explain a mismatch
//	1024  the last operation in which the rank used others' buffers, once it has let go
//	4096  two payloads of up to BesideRoom bytes
//	then  blockCount blocks through which private buffers pass
const (
	headerStride       = 128
	headerSize         = 64
	inlineSize         = headerSize - 16
	signalsOffset      = 256
	probeOffset        = 384
	probedOffset       = probeOffset + 8
	fingerprintsOffset = 512
	releasedOffset     = 1024
	eagerOffset        = 4096
	// EagerBufferSize is the longest payload in bytes that ranks publish beside the line.
	EagerBufferSize = 16 << 10
	blocksOffset    = eagerOffset + 2*EagerBufferSize
	// blockCount is how many blocks a rank has. A rank fills the next block
	// before it has read everything of this one, and may be a signal ahead of the
	// slowest reader; see inWindows.
	blockCount = 4
)

// header is what a rank publishes at the start of an operation. Storing number,
// atomically and last, makes the rest and all that came before visible.
type header struct {
	seq    uint64
	digest uint64
	data   [inlineSize / 8]uint64
}

// handles is the use of a line's room that says where the rank's source and result are.
type handles struct{ source, result handle }

// handle names a buffer. Segment 0 means private memory, and the offset is then its virtual address.
type handle struct{ segment, offset uint64 }

func (l *header) handles() handles {
	return handles{handle{l.data[0], l.data[1]}, handle{l.data[2], l.data[3]}}
}

// setHandles also says what the rank plans, see ways.
func (l *header) setHandles(h handles, next CopyStrategy) {
	l.data[4] = uint64(next)
	l.data[0], l.data[1], l.data[2], l.data[3] = h.source.segment, h.source.offset, h.result.segment, h.result.offset
}

// header is the bytes of the line of operation n.
func (s *segment) header(n uint64) []byte { return s.bytes[n&1*headerStride:][:headerSize] }

// eagerBuffer is where the payload of the n-th operation goes that has one beside its line.
func (s *segment) eagerBuffer(n uint64) []byte {
	return s.bytes[eagerOffset+n&1*EagerBufferSize:][:EagerBufferSize:EagerBufferSize]
}

func (s *segment) fingerprint(parity int) []byte {
	return s.bytes[fingerprintsOffset+parity*job.FingerprintSize:][:job.FingerprintSize:job.FingerprintSize]
}

// block is where window number w of a message passes through.
func (s *segment) block(w int) []byte {
	n := (len(s.bytes) - blocksOffset) / blockCount
	return s.bytes[blocksOffset+w%blockCount*n:][:n:n]
}

// digest condenses a fingerprint to one word, which differs when ranks call
// different things: a sum of its words, each times an odd number of its own. The
// processor does these multiplications at the same time.
func digest(fingerprint *[job.FingerprintSize]byte) (h uint64) {
	for i, odd := range digestFactors {
		h += binary.LittleEndian.Uint64(fingerprint[8*i:]) * odd
	}
	return h
}

// digestFactors are the first digits of the square roots of the first primes, made odd.
var digestFactors = [job.FingerprintSize / 8]uint64{
	0x6a09e667f3bcc909, 0xbb67ae8584caa73b, 0x3c6ef372fe94f82b, 0xa54ff53a5f1d36f1,
	0x510e527fade682d1, 0x9b05688c2b3e6c1f, 0x1f83d9abfb41bd6b, 0x5be0cd19137e2179,
}
