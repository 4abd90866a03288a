package lane

import "github.com/ringo-ccl/ringo/internal/sys/prefetch"

// HeaderSize is the length in bytes of the header of [Lane.SendWithHeader].
const HeaderSize = 32

// SendWithHeader is like Send for a piece that consists of header followed by data. It has no effect if reading data faults.
func (l *Lane) SendWithHeader(label uint64, header *[HeaderSize]byte, data []byte) {
	length := HeaderSize + len(data)
	if length > l.maxInline {
		panic(errTooLong) //nolint:forbidigo // a programmer error, which would corrupt the next slot
	}

	// Write the first cache line, which the reader is polling, last and all at once; see fill.
	const besideHeader = firstLineData - HeaderSize
	s := l.out.at(l.sent)
	if len(data) > besideHeader {
		copy(s.data[firstLineData:], data[besideHeader:])
		data = data[:besideHeader]
	}
	encoded := *header // the compiler copies a local array without a call
	*(*[HeaderSize]byte)(s.data[:]) = encoded
	fill(s, HeaderSize, data, label, minState(l.sent)|uint64(length), l.later())
	l.sent++

	// fill has prefetched only the first line of the later slot.
	if length > firstLineData {
		prefetch.Write(l.out.at(l.sent + 1).data[firstLineData:length])
	}
}

// AwaitRoom reports whether the peer consumes another slot within so many attempts, which are like those of [Lane.Poll].
// It is for a caller that has just found no free slot or block.
func (l *Lane) AwaitRoom(polls int) bool { return poll(l.peerConsumed, l.reclaimed+1, nil, polls) }
