package tcp

import (
	"errors"

	"golang.org/x/sys/unix"
)

// acks implements stream.Acks.
type acks struct{}

// Unacknowledged uses SIOCOUTQ. That count keeps its value when the connection fails, so lost data does not
// look acknowledged.
func (acks) Unacknowledged(fd int) (bool, error) {
	n, err := unix.IoctlGetUint32(fd, unix.SIOCOUTQ)
	if n > 0 || err != nil {
		return true, err
	}

	// A count of 0 may be false, because a sandbox's system call filter can report success without storing a
	// count. Such a filter also accepts a null pointer, which the kernel rejects.
	if unix.IoctlSetInt(fd, unix.SIOCOUTQ, 0) == nil {
		return true, errors.ErrUnsupported
	}
	return false, nil
}

func (acks) EndAcknowledged(fd int) (bool, error) {
	state, err := socketState(fd)
	return state == unix.BPF_TCP_FIN_WAIT2, err
}

func (acks) EndReceived(fd int) bool {
	if state, err := socketState(fd); err == nil { // old versions of gVisor lack POLLRDHUP
		return state != unix.BPF_TCP_ESTABLISHED
	}
	ready, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
	return ready > 0
}

// Acknowledge sends a delayed acknowledgment now, which saves the peer up to 40 ms.
func (acks) Acknowledge(fd int) { unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1) }

// socketState returns the state of TCP's state machine.
func socketState(fd int) (uint8, error) {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil || info.State == 0 { // the states begin at 1
		return 0, errors.ErrUnsupported
	}
	return info.State, nil
}
