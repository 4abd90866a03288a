//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
)

// Values of enum ibv_event_type.
const (
	eventCQError     = 0
	eventDeviceFatal = 8
	eventPortActive  = 9
	eventPortError   = 10
)

// handleEvent processes an asynchronous event of p's device, which may concern another of its ports.
// It runs on a rail's watcher, without t.mu.
func (t *verbsTransport) handleEvent(p topo.Port, name string, kind uint32, portNumber int) {
	switch {
	case kind == eventCQError || kind == eventDeviceFatal:
		t.setFatalErr(fmt.Errorf("RDMA device %v reports: %s", p, name))
	case kind == eventPortError && portNumber == p.Number:
		// This is not an error yet, because the QPs retransmit until their retry limit.
		t.id.Logger.Warn("verbs: port is down; transfers fail unless it recovers before their retries run out",
			"port", p.String(), cause.PortDown.Attr())
	case kind == eventPortActive && portNumber == p.Number:
		t.id.Logger.Info("verbs: port is up", "port", p.String())
	}
}

// An fdWatcher is a goroutine that waits on a file descriptor without occupying a thread.
type fdWatcher struct {
	file *os.File
	done chan struct{} // closed when the goroutine has exited
}

// watchFD makes fd non-blocking and starts a watcher for it. Whenever fd is readable, the watcher calls
// readEvent until that returns EAGAIN. Any other error ends the watcher.
func watchFD(fd int, readEvent func() error) (*fdWatcher, error) {
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, err
	}

	// An os.File closes its descriptor, but fd belongs to libibverbs.
	dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("duplicate file descriptor (check ulimit -n): %w", err)
	}
	file := os.NewFile(uintptr(dup), "rdma events")
	raw, err := file.SyscallConn()
	if err != nil {
		file.Close()
		return nil, err
	}

	w := &fdWatcher{file: file, done: make(chan struct{})}
	go w.run(raw, readEvent)
	return w, nil
}

func (w *fdWatcher) run(raw syscall.RawConn, readEvent func() error) {
	defer close(w.done)

	// Read calls the function again each time the file becomes readable, until it returns true or the
	// file is closed.
	raw.Read(func(uintptr) (finished bool) {
		for {
			if err := readEvent(); err != nil {
				return !errors.Is(err, syscall.EAGAIN)
			}
		}
	})
}

// stop ends the goroutine and waits for it. It does nothing if w is nil.
func (w *fdWatcher) stop() {
	if w != nil {
		w.file.Close()
		<-w.done
	}
}
