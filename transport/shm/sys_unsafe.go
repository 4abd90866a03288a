//go:build linux

package shm

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/transport"
)

// wordOf returns a pointer to the first uint64 of b, which must be 8-byte aligned.
func wordOf(b []byte) *uint64 { return (*uint64)(unsafe.Pointer(&b[0])) }

// headerOf returns the header at the start of b.
func headerOf(b []byte) *header {
	b = b[:headerSize] // bounds check
	return (*header)(unsafe.Pointer(&b[0]))
}

// endpointSize is the size of an endpoint in bytes.
const endpointSize = int(unsafe.Sizeof(endpoint{}))

// endpointOf returns the endpoint at the start of b.
func endpointOf(b []byte) *endpoint {
	b = b[:endpointSize] // bounds check
	return (*endpoint)(unsafe.Pointer(&b[0]))
}

// socketInput holds the buffers for reading a pipe's socket without allocating.
type socketInput struct {
	_             [0]uint64 // aligns control
	control, data [64]byte
}

// read discards bytes from a non-blocking socket. It returns their number and the descriptors that
// were passed with them.
func (in *socketInput) read(fd int) (n int, fds []int, errno syscall.Errno) {
	iov := unix.Iovec{Base: &in.data[0]}
	iov.SetLen(len(in.data))
	msg := unix.Msghdr{Iov: &iov, Iovlen: 1, Control: &in.control[0]}
	msg.SetControllen(len(in.control))

	received, _, errno := syscall.RawSyscall(unix.SYS_RECVMSG, uintptr(fd), uintptr(unsafe.Pointer(&msg)), unix.MSG_CMSG_CLOEXEC)
	if errno != 0 {
		return 0, nil, errno
	}
	return int(received), parseRights(in.control[:msg.Controllen]), 0
}

// mapPrivate atomically replaces b, a shared mapping of fd at off, with a copy-on-write mapping.
func mapPrivate(b []byte, fd int, off int64) error {
	_, err := unix.MmapPtr(fd, off, unsafe.Pointer(unsafe.SliceData(b)), uintptr(len(b)),
		unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_FIXED)
	return err
}

// forceCopy makes the kernel copy every page of the copy-on-write mapping b.
func forceCopy(b []byte) error {
	err := populate(b)
	if isRefusal(err) { // as before Linux 5.14
		touch(b)
		return nil
	}
	return err
}

// populate write-faults every page of b. It does so in pieces, because the kernel holds the lock of the address
// space during each system call, and the Go runtime needs that lock to grow the heap.
func populate(b []byte) error {
	for piece := range slices.Chunk(b, preempt.MaxBytes) {
		err := unix.Madvise(piece, unix.MADV_POPULATE_WRITE)
		for err == unix.EINTR {
			err = unix.Madvise(piece, unix.MADV_POPULATE_WRITE)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// touch write-faults every page of b without changing its contents. The write is atomic, because
// the application may be writing to the same word.
func touch(b []byte) {
	for off := 0; off < len(b); off += pageSize {
		atomic.AddUint32((*uint32)(unsafe.Pointer(&b[off])), 0)
	}
}

// futexWake wakes one thread that sleeps on w.
func futexWake(w *uint32) {
	syscall.RawSyscall6(unix.SYS_FUTEX, uintptr(unsafe.Pointer(w)), futexWakeOp, 1, 0, 0, 0)
}

// futexWakeOp is FUTEX_WAKE, without FUTEX_PRIVATE_FLAG because the words are shared between
// processes.
const futexWakeOp = 1

// ReadCMA implements [extension.SharedMemory].
func (t *shmTransport) ReadCMA(dst []byte, peer int, from uintptr) error {
	p := t.local.peer(peer)
	if p == nil {
		return t.OpError("CMA read", peer, errNotLocal)
	}
	if p.pid == 0 && atomic.LoadUint64(&p.header.dead) != 0 { // the kernel reports this only for a visible process
		return t.OpError("CMA read", peer, transport.ErrPeerLost)
	}
	if err := readCMA(dst, p.pid, from); err != nil {
		return t.OpError("CMA read", peer, err)
	}
	return nil
}

// PID implements [extension.ProcessNamer].
func (t *shmTransport) PID(peer int) int {
	if p := t.local.peer(peer); p != nil {
		return p.pid
	}
	return 0
}

// readCMA fills dst from the virtual address from in process pid, which is 0 if it is not visible.
func readCMA(dst []byte, pid int, from uintptr) error {
	if pid <= 0 {
		return fmt.Errorf("%w: the peer is in another PID namespace; use docker run --pid=host",
			transport.ErrNotSupported)
	}

	for len(dst) > 0 {
		preempt.Point()
		piece := min(len(dst), preempt.MaxBytes)
		local := unix.Iovec{Base: &dst[0]}
		local.SetLen(piece)
		remote := unix.RemoteIovec{Base: from, Len: piece}
		n, errno := processVMReadv(pid, &local, &remote)
		switch {
		case errno == unix.EINTR:
			continue
		case errno != 0:
			return cmaError(errno, pid, from, len(dst))
		case n == 0:
			return fmt.Errorf("%w: process_vm_readv copied nothing", transport.ErrProtocol)
		}

		// After a partial read, the next call either continues or reports the fault.
		dst = dst[n:]
		from += n
	}
	runtime.KeepAlive(dst)
	return nil
}

// processVMReadv calls process_vm_readv(2) with one buffer on each side. It uses a raw system call, so that the
// goroutine keeps its P as it would during an ordinary copy. Otherwise the runtime would pass the P to another
// thread after 20 µs.
func processVMReadv(pid int, local *unix.Iovec, remote *unix.RemoteIovec) (n uintptr, errno syscall.Errno) {
	n, _, errno = syscall.RawSyscall6(unix.SYS_PROCESS_VM_READV, uintptr(pid),
		uintptr(unsafe.Pointer(local)), 1, uintptr(unsafe.Pointer(remote)), 1, 0)
	return n, errno
}

// cmaError explains why reading n bytes at the address from in process pid has failed.
func cmaError(errno syscall.Errno, pid int, from uintptr, n int) error {
	if isRefusal(errno) && errors.Is(unix.Kill(pid, 0), unix.ESRCH) { // a seccomp filter hides that the process has exited
		errno = unix.ESRCH
	}

	switch {
	case isRefusal(errno):
		return fmt.Errorf("%w: process_vm_readv: %w; set kernel.yama.ptrace_scope=0, "+
			"or grant CAP_SYS_PTRACE in a container", transport.ErrNotSupported, errno)
	case errno == unix.ESRCH:
		return fmt.Errorf("%w: process %d has exited", transport.ErrPeerLost, pid)
	case errno == unix.EFAULT:
		return classifyFault(pid, from)
	default:
		return fmt.Errorf("process_vm_readv of %d bytes: %w", n, errno)
	}
}

// classifyFault attributes an EFAULT to the local or the remote buffer. It reads the first remote
// byte into memory that is known to be valid; if that works, the local buffer was at fault.
func classifyFault(pid int, from uintptr) error {
	var b byte
	local := unix.Iovec{Base: &b, Len: 1}
	remote := unix.RemoteIovec{Base: from, Len: 1}
	if _, errno := processVMReadv(pid, &local, &remote); errno != 0 {
		return transport.ErrPeerFault
	}
	return transport.ErrFault
}
