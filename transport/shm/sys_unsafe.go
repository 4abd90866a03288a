//go:build linux

package shm

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport"
)

// wordOf is the word at the beginning of b, which lies on an 8-byte boundary.
func wordOf(b []byte) *uint64 { return (*uint64)(unsafe.Pointer(&b[0])) }

// headerOf is the header of a segment.
func headerOf(b []byte) *header { return (*header)(unsafe.Pointer(&b[:headerSize][0])) }

// mapPrivate atomically replaces b, a shared mapping of fd at off, with a copy-on-write mapping.
func mapPrivate(b []byte, fd int, off int64) error {
	_, err := unix.MmapPtr(fd, off, unsafe.Pointer(unsafe.SliceData(b)), uintptr(len(b)),
		unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_FIXED)
	return err
}

// forceCopy makes the kernel copy every page of the copy-on-write mapping b.
func forceCopy(b []byte) error {
	err := error(unix.EINTR)
	for err == unix.EINTR {
		err = unix.Madvise(b, unix.MADV_POPULATE_WRITE)
	}
	if err == unix.EINVAL { // before Linux 5.14
		touch(b)
		return nil
	}
	return err
}

// touch writes to every page of b, and changes nothing.
func touch(b []byte) {
	for page := 0; page < len(b); page += pageSize {
		atomic.AddUint32((*uint32)(unsafe.Pointer(&b[page])), 0)
	}
}

// futexWait sleeps until futexWake, for at most d, if *w is still was.
func futexWait(w *uint32, expected uint32, d time.Duration) {
	limit := unix.NsecToTimespec(int64(d))
	syscall.Syscall6(unix.SYS_FUTEX, uintptr(unsafe.Pointer(w)), futexWaitOp, uintptr(expected), uintptr(unsafe.Pointer(&limit)), 0, 0)
}

// futexWake wakes who sleeps on w.
func futexWake(w *uint32) {
	syscall.RawSyscall(unix.SYS_FUTEX, uintptr(unsafe.Pointer(w)), futexWakeOp, 1)
}

// The operations of futex(2), for words that processes share.
const (
	futexWaitOp = 0
	futexWakeOp = 1
)

// ReadCMA has the kernel copy from peer's private memory.
func (t *Transport) ReadCMA(dst []byte, peer int, from uintptr) error {
	p := t.local.peer(peer)
	switch {
	case p == nil:
		return t.OpError("fetch", peer, fmt.Errorf("%w: the rank is not of this team", transport.ErrInvalid))
	case p.pid <= 0:
		return t.OpError("fetch", peer, fmt.Errorf("%w: its process is in another pid namespace; share it (docker run --pid=host)", transport.ErrNotSupported))
	}
	for len(dst) > 0 {
		local := unix.Iovec{Base: &dst[0]}
		local.SetLen(len(dst))
		remote := unix.RemoteIovec{Base: from, Len: len(dst)}
		n, _, errno := syscall.Syscall6(unix.SYS_PROCESS_VM_READV, uintptr(p.pid), uintptr(unsafe.Pointer(&local)), 1, uintptr(unsafe.Pointer(&remote)), 1, 0)
		switch {
		case errno == unix.EINTR:
			continue
		case errno == unix.EPERM || errno == unix.ENOSYS:
			return t.OpError("fetch", peer, fmt.Errorf("%w: process_vm_readv: %w; it needs kernel.yama.ptrace_scope=0, or CAP_SYS_PTRACE in a container", transport.ErrNotSupported, errno))
		case errno == unix.ESRCH:
			return t.OpError("fetch", peer, fmt.Errorf("%w: process %d has ended", transport.ErrPeerLost, p.pid))
		case errno == unix.EFAULT:
			return t.OpError("fetch", peer, t.classifyFault(p, from))
		case errno != 0:
			return t.OpError("fetch", peer, fmt.Errorf("process_vm_readv of %d bytes: %w", len(dst), errno))
		case n == 0:
			return t.OpError("fetch", peer, fmt.Errorf("%w: process_vm_readv copied nothing", transport.ErrProtocol))
		}
		dst, from = dst[n:], from+n
	}
	runtime.KeepAlive(dst)
	return nil
}

// classifyFault finds out which end of a copy cannot be used: p's memory, at the address from, or this
// rank's.
func (t *Transport) classifyFault(p *localPeer, from uintptr) error {
	var b byte
	local, remote := unix.Iovec{Base: &b, Len: 1}, unix.RemoteIovec{Base: from, Len: 1}
	_, _, errno := syscall.Syscall6(unix.SYS_PROCESS_VM_READV, uintptr(p.pid), uintptr(unsafe.Pointer(&local)), 1, uintptr(unsafe.Pointer(&remote)), 1, 0)
	if errno == 0 {
		return transport.ErrFault
	}
	return transport.ErrPeerFault
}
