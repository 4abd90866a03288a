//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// region is memory that every rail's device may read, and peers may write.
type region struct {
	t      *Transport
	m      mem.Memory
	mrs    []*ibv.MR
	inUse  int
	closed bool
}

// Register pins m's pages on every device in use.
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
		mr, err := rail.register(m)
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

// register makes m known to the rail's device.
func (r *rail) register(m mem.Memory) (*ibv.MR, error) {
	if m.Kind() != mem.OnDevice {
		return r.pd.Register(m.Address(), m.Len())
	}
	e, ok := m.Device().(mem.DMABufExporter)
	if !ok {
		return nil, fmt.Errorf("%w: memory of %v", transport.ErrNotSupported, m.Device())
	}
	fd, off, err := e.ExportDMABuf(m)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	cause := errors.New("there is no DMA-BUF of it")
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
		err = fmt.Errorf("%w: %s cannot reach the memory of %v: %w; by its address: %w", transport.ErrNotSupported, r.port.Device, m.Device(), cause, err)
	}
	return mr, err
}

// addMemlockHint says what to do where no more memory may be pinned: n bytes, or 0 for queues, of
// which only the card's library knows how long they are.
func (t *Transport) addMemlockHint(err error, n int) error {
	var limit unix.Rlimit
	if !errors.Is(err, syscall.ENOMEM) || unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) != nil || limit.Cur > 1<<62 {
		return err
	}
	more := "room for a card's queues"
	if n > 0 {
		more = fmt.Sprintf("%d more", n)
	}
	return fmt.Errorf("%w; this process may lock %d bytes, this transport has locked %d and asked for %s: raise memlock in /etc/security/limits.conf, "+
		"LimitMEMLOCK= in the systemd unit, or --ulimit memlock=-1 for a container", err, limit.Cur, t.pinned, more)
}

// lockedBytes is how much of the host's memory each rail keeps where it is.
func (r *region) lockedBytes() int {
	if r.m.Kind() == mem.OnDevice {
		return 0
	}
	return r.m.Len()
}

func (r *region) Memory() mem.Memory { return r.m }

// Close ends the registration, unless a request is outstanding.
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
