//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"
	"log/slog"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// region is memory that is registered on every rail for local access and remote writes.
type region struct {
	t      *Transport
	m      mem.Memory
	mrs    []*ibv.MR
	inUse  int
	closed bool
}

// Register registers m with every device in use and pins its pages until the region is closed. Host
// memory counts against RLIMIT_MEMLOCK. For GPU memory that a NIC cannot access, the error wraps
// transport.ErrNotSupported.
func (t *Transport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.Caps().Supports(m.Kind()):
		return nil, t.opError("register", -1, fmt.Errorf("%w: %v memory", transport.ErrNotSupported, m.Kind()))
	case t.closed:
		return nil, t.opError("register", -1, transport.ErrClosed)
	}
	r := &region{t: t, m: m}
	t.regions++
	if m.Len() == 0 {
		return r, nil
	}
	for _, rail := range t.rails {
		mr, err := rail.register(m, t.id.Logger)
		if err != nil {
			r.deregister()
			t.regions--
			if m.Kind() != mem.OnDevice {
				err = t.addMemlockHint(err, m.Len())
			}
			return nil, t.opError("register", -1, err)
		}
		r.mrs = append(r.mrs, mr)
		t.pinned += r.lockedBytes()
	}
	return r, nil
}

// register creates an MR for m. For GPU memory, it tries DMA-BUF first and falls back to
// registration by address.
func (r *rail) register(m mem.Memory, log *slog.Logger) (*ibv.MR, error) {
	if m.Kind() != mem.OnDevice {
		return r.pd.Register(m.Address(), m.Len())
	}
	e, ok := m.Device().(mem.DMABufExporter)
	if !ok {
		return nil, fmt.Errorf("%w: device %v cannot export its memory for RDMA", transport.ErrNotSupported, m.Device())
	}
	fd, off, err := e.ExportDMABuf(m)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	cause := errors.New("no DMA-BUF available")
	if fd >= 0 {
		defer unix.Close(fd)
		mr, err := r.pd.RegisterDMABUF(fd, off, m.Len(), m.Address())
		if err == nil {
			return mr, nil
		}
		cause = err
	}
	mr, err := r.pd.Register(m.Address(), m.Len())
	if err != nil {
		err = fmt.Errorf("%w: %s cannot access the memory of %v: %w; registration by address: %w",
			transport.ErrNotSupported, r.port.Device, m.Device(), cause, err)
	} else if log != nil && !r.loggedFallback {
		r.loggedFallback = true
		log.Info("verbs: cannot use DMA-BUF, falling back to registration by address", "device", r.port.Device, "cause", cause)
	}
	return mr, err
}

// addMemlockHint adds advice to err if RLIMIT_MEMLOCK is its likely cause. n is the number of bytes
// requested, or 0 for NIC queues, whose size only the provider knows.
func (t *Transport) addMemlockHint(err error, n int) error {
	var limit unix.Rlimit
	if !errors.Is(err, syscall.ENOMEM) || unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) != nil || limit.Cur > 1<<62 {
		return err
	}
	more := "memory for NIC queues"
	if n > 0 {
		more = fmt.Sprintf("%d more", n)
	}
	return fmt.Errorf("%w; locked memory limit is %d bytes, this transport has locked %d and requested %s: "+
		"raise memlock in /etc/security/limits.conf or LimitMEMLOCK= in the systemd unit, "+
		"or use --ulimit memlock=-1 for a container", err, limit.Cur, t.pinned, more)
}

// lockedBytes returns the amount of host memory that the region pins per rail.
func (r *region) lockedBytes() int {
	if r.m.Kind() == mem.OnDevice {
		return 0
	}
	return r.m.Len()
}

func (r *region) Memory() mem.Memory { return r.m }

// Close deregisters the memory. It fails if requests are still using it.
func (r *region) Close() error {
	r.t.mu.Lock()
	defer r.t.mu.Unlock()
	switch {
	case r.closed:
		return r.t.opError("deregister", -1, transport.ErrClosed)
	case r.inUse > 0:
		return r.t.opError("deregister", -1, fmt.Errorf("%w: %d requests are outstanding", transport.ErrRegionInUse, r.inUse))
	}
	r.closed = true
	r.t.regions--
	return errors.Join(r.deregister(), r.t.releaseDevices())
}

func (r *region) deregister() error {
	var errs []error
	for _, mr := range r.mrs {
		errs = append(errs, mr.Close())
		r.t.pinned -= r.lockedBytes()
	}
	r.mrs = nil
	return errors.Join(errs...)
}
