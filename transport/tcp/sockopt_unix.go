//go:build unix && !linux

package tcp

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport/internal/balance"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// ackState never reports a stall on systems other than Linux.
func ackState(fd int) stream.AckState { return stream.AckState{} }

func reportsAcks(fd int) bool { return false }

// acks implements stream.Acks.
type acks struct{}

func (acks) EndAcknowledged(fd int) (bool, error) { return false, errors.ErrUnsupported }

func (acks) EndReceived(fd int) bool {
	socket := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	ready, _ := unix.Poll(socket, 0)
	return ready > 0 && socket[0].Revents&unix.POLLHUP != 0
}

func (acks) Acknowledge(fd int) {}

// backlog is unknown on systems other than Linux. A socket then counts as busy while its buffer is full.
func backlog(fd int) int { return 0 }

// path is unknown on systems other than Linux.
func path(fd int) balance.Path { return balance.Path{} }

// setSendBuffer is a no-op on systems other than Linux, which report no losses.
func setSendBuffer(fd, bytes int) {}

// restartBBR is a no-op on systems other than Linux.
func restartBBR(fd int) error { return nil }

// useReno is a no-op on systems other than Linux.
func useReno(fd int) {}

// setUserTimeout is a no-op on systems other than Linux.
func setUserTimeout(fd int, d time.Duration) {}

// limitBackoff is a no-op on systems other than Linux.
func limitBackoff(fd int, d time.Duration) {}
