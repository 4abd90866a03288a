//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// rail holds the resources of one open port. Two goroutines wait for its events in the Go network
// poller.
type rail struct {
	port         Port
	state        ibv.PortAttr
	cqSize       int // capacity of cq
	device       *ibv.Device
	pd           *ibv.PD
	channel      *ibv.CompChannel
	cq           *ibv.CQ
	cqWatcher    *fdWatcher // completion events
	eventWatcher *fdWatcher // asynchronous device events

	loggedFallback bool // from DMA-BUF
}

// maxCQSize is the CQ size, if the device supports it. It is enough for 81 connections with full
// queues. NICs add one entry, round up to a power of two and lock 64 bytes per entry.
const maxCQSize = 1<<15 - 1

func openRail(p Port, wake func(), onFatal func(error)) (r *rail, err error) {
	r = &rail{port: p}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("RDMA device %v: %w", p, err), r.close())
		}
	}()
	if r.device, err = ibv.Open(p.Device); err != nil {
		return r, err
	}
	if r.state, err = r.device.QueryPort(p.Number); err != nil {
		return r, err
	}
	if r.cqSize, err = r.device.MaxCQE(); err != nil {
		return r, err
	}
	r.cqSize = min(r.cqSize, maxCQSize)
	if r.pd, err = r.device.AllocPD(); err != nil {
		return r, err
	}
	if r.channel, err = r.device.CreateCompChannel(); err != nil {
		return r, err
	}
	if r.cq, err = r.device.CreateCQ(r.cqSize, r.channel); err != nil {
		return r, err
	}
	if r.cqWatcher, err = watchFD(r.channel.FD, func() error {
		err := r.channel.ConsumeEvent()
		wake()
		return err
	}); err != nil {
		return r, err
	}
	r.eventWatcher, err = watchFD(r.device.AsyncFD(), func() error {
		name, kind, port, err := r.device.GetAsyncEvent()
		if err == nil && isFatalEvent(kind) && (kind != eventPortError || port == p.Number) {
			onFatal(fmt.Errorf("RDMA device %v reports: %s", p, name))
		}
		return err
	})
	return r, err
}

// Values of enum ibv_event_type that fail all connections.
const (
	eventCQError     = 0
	eventDeviceFatal = 8
	eventPortError   = 10
)

func isFatalEvent(kind uint32) bool {
	return kind == eventCQError || kind == eventDeviceFatal || kind == eventPortError
}

// stopWatchers stops the rail's goroutines and waits for them to exit.
func (r *rail) stopWatchers() {
	r.cqWatcher.stop()
	r.eventWatcher.stop()
	r.cqWatcher, r.eventWatcher = nil, nil
}

// close releases the rail's resources. Its QPs and MRs must be closed first.
func (r *rail) close() error {
	var errs []error
	r.stopWatchers()
	if r.cq != nil {
		errs = append(errs, r.cq.Close())
	}
	if r.channel != nil {
		errs = append(errs, r.channel.Close())
	}
	if r.pd != nil {
		errs = append(errs, r.pd.Close())
	}
	if r.device != nil {
		errs = append(errs, r.device.Close())
	}
	*r = rail{port: r.port}
	return errors.Join(errs...)
}

// fdWatcher is a goroutine that waits on a file descriptor without occupying a thread.
type fdWatcher struct {
	file *os.File
	done chan struct{}
}

// watchFD calls handle whenever fd is readable, until it returns an error other than EAGAIN.
func watchFD(fd int, handle func() error) (*fdWatcher, error) {
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, err
	}
	dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("duplicate file descriptor (check ulimit -n): %w", err)
	}
	w := &fdWatcher{os.NewFile(uintptr(dup), "rdma events"), make(chan struct{})}
	raw, err := w.file.SyscallConn()
	if err != nil {
		w.file.Close()
		return nil, err
	}
	go func() {
		defer close(w.done)
		raw.Read(func(uintptr) bool { // returning false waits until fd is readable again
			for {
				if err := handle(); err != nil {
					return !errors.Is(err, syscall.EAGAIN)
				}
			}
		})
	}()
	return w, nil
}

func (w *fdWatcher) stop() {
	if w != nil {
		w.file.Close()
		<-w.done
	}
}
