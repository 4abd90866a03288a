//go:build unix

package stream

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// vector is a list of byte ranges for one scatter/gather system call.
type vector struct {
	iov   []unix.Iovec
	bytes int // total length
	msg   msghdr
}

func (v *vector) reset() {
	for i := range v.iov {
		v.iov[i].Base = nil // do not keep the user's memory alive
	}
	v.iov = v.iov[:0]
	v.bytes = 0
}

// add appends b unless it is empty. It appends only the first maxBurst bytes of a longer b, after
// which the caller must add no more.
func (v *vector) add(b []byte) {
	if len(b) == 0 {
		return
	}

	// Limit the duration of one system call. The size of the socket buffer does not limit it, because the peer may
	// empty or fill that buffer while the call runs.
	b = b[:min(len(b), maxBurst)]
	iov := unix.Iovec{Base: &b[0]}
	iov.SetLen(len(b))
	v.iov = append(v.iov, iov)
	v.bytes += len(b)
}

// at returns the i-th range.
func (v *vector) at(i int) []byte {
	return unsafe.Slice(v.iov[i].Base, int(v.iov[i].Len))
}
