//go:build unix

package stream

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// vector is a list of byte ranges for one scatter/gather system call.
type vector struct {
	iov   [2 * gatherFrames]unix.Iovec // a header and a payload per frame
	n     int                          // number of ranges
	bytes int                          // total length
	msg   msghdr
}

func (v *vector) reset() {
	clear(v.iov[:v.n]) // do not keep the user's memory alive
	v.n = 0
	v.bytes = 0
}

// add appends b unless it is empty. It appends only the first maxBurst bytes of a longer b, after
// which the caller must add no more.
func (v *vector) add(b []byte) {
	if len(b) == 0 {
		return
	}

	// The socket buffer does not bound a system call, because the peer may keep pace with it.
	b = b[:min(len(b), maxBurst)]
	v.iov[v.n].Base = &b[0]
	v.iov[v.n].SetLen(len(b))
	v.n++
	v.bytes += len(b)
}

// copyFrom scatters b into the ranges and returns the number of bytes copied.
func (v *vector) copyFrom(b []byte) int {
	total := 0
	for i := range v.iov[:v.n] {
		total += copy(v.at(i), b[total:])
	}
	return total
}

// at returns the i-th range.
func (v *vector) at(i int) []byte {
	return unsafe.Slice(v.iov[i].Base, int(v.iov[i].Len))
}
