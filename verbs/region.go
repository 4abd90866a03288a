//go:build linux && cgo

package verbs

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// region is memory that is registered for local access and remote writes.
type region struct {
	t      *Transport
	m      mem.Memory
	mrs    []*ibv.MR // by rail index; nil until needed
	inUse  int
	closed bool
}

// Register registers m with the rank's NIC, and later with any other NIC that transfers it. The pages
// stay pinned until the region is closed, and host memory counts against RLIMIT_MEMLOCK once per NIC.
// For GPU memory that the rank's NIC cannot access or that is beyond Config.GPUDirectLevel, the error
// wraps transport.ErrNotSupported.
func (t *Transport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.Caps().Supports(m.Kind()):
		return nil, t.opError("register", -1, fmt.Errorf("%w: %v memory", transport.ErrNotSupported, m.Kind()))
	case t.closed:
		return nil, t.opError("register", -1, transport.ErrClosed)
	}
	r := &region{t: t, m: m, mrs: make([]*ibv.MR, len(t.ports))}
	if m.Len() > 0 {
		if err := r.open(); err != nil {
			return nil, t.opError("register", -1, errors.Join(err, r.deregister()))
		}
	}
	t.regions++
	return r, nil
}

// open registers r on the rank's own rail.
func (r *region) open() error {
	t := r.t
	own, err := t.openRail(t.assigned.order[0])
	if err != nil {
		return err
	}
	if err := r.checkDistance(own); err != nil {
		return fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	// If locked memory can run out, find out now, while the caller can still copy instead.
	eager := len(t.rails) > 1 && r.lockedBytes() > 0 && memlockApplies()
	for _, rail := range t.rails {
		if rail == own || eager {
			if err := r.registerOn(rail); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkDistance applies Config.GPUDirectLevel.
func (r *region) checkDistance(rail *rail) error {
	if r.m.Kind() != mem.OnDevice {
		return nil
	}
	return r.t.topology.checkGPUDirect(pciAddress(r.m.Device()), rail.port, r.t.cfg.GPUDirectLevel)
}

// registerOn creates the region's MR for a rail.
func (r *region) registerOn(rail *rail) error {
	t := r.t
	if !rail.loggedDistance && r.checkDistance(rail) != nil {
		rail.loggedDistance = true
		t.id.Logger.Warn("verbs: GPU memory reaches a peer on another rail through a distant NIC, which may be slow; "+
			"set RINGO_CROSS_NIC=1 if there are routes between the rails", "rank", t.id.Rank, "port", rail.port.String())
	}
	mr, err := rail.register(r.m, !t.cfg.StrictOrdering, t.id.Logger)
	switch {
	case err == nil:
		r.mrs[rail.index] = mr
		t.pinned += r.lockedBytes()
	case r.m.Kind() != mem.OnDevice:
		err = t.addMemlockHint(err, r.m.Len())
	}
	return err
}

// register creates an MR for m. For GPU memory, it tries DMA-BUF first and falls back to
// registration by address.
func (r *rail) register(m mem.Memory, relaxed bool, log *slog.Logger) (*ibv.MR, error) {
	if m.Kind() != mem.OnDevice {
		return r.pd.Register(m.Address(), m.Len(), relaxed)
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
		mr, err := r.pd.RegisterDMABUF(fd, off, m.Len(), m.Address(), relaxed)
		if err == nil {
			return mr, nil
		}
		cause = err
	}
	mr, err := r.pd.Register(m.Address(), m.Len(), relaxed)
	if err != nil {
		err = fmt.Errorf("%w: %s cannot access the memory of %v: %w; registration by address: %w",
			transport.ErrNotSupported, r.port.Device, m.Device(), cause, err)
	} else if !r.loggedFallback {
		r.loggedFallback = true
		log.Info("verbs: cannot use DMA-BUF, falling back to registration by address", "device", r.port.Device, "cause", cause)
	}
	return mr, err
}

// memlockLimit returns RLIMIT_MEMLOCK in bytes, or -1 if there is no limit.
func memlockLimit() int64 {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) != nil || limit.Cur > 1<<62 {
		return -1
	}
	return int64(limit.Cur)
}

// memlockApplies reports whether there is a limit from which CAP_IPC_LOCK does not exempt this process.
func memlockApplies() bool { return memlockLimit() >= 0 && !hostinfo.CanLockAllMemory() }

// memlockPerRail is the locked memory in bytes that a group's scratch buffers may need on each NIC.
const memlockPerRail = 64 << 20

// affordableRails returns rails, or only those of one network if the locked memory limit is too low to
// register the scratch buffers on the rails of all peers.
func affordableRails(rails []Port, policy CrossNIC) []Port {
	switch {
	case policy == CrossNICAlways || !memlockApplies() || memlockLimit() >= int64(len(rails))*memlockPerRail:
		return rails
	case policy == CrossNICNever:
		return rails[:1]
	}
	return slices.DeleteFunc(slices.Clone(rails), func(p Port) bool { return p.Network != rails[0].Network })
}

var warnOfMemlockOnce sync.Once

// addMemlockHint adds advice to err if RLIMIT_MEMLOCK is its likely cause. n is the number of bytes
// requested, or 0 for NIC queues, whose size only the provider knows.
func (t *Transport) addMemlockHint(err error, n int) error {
	limit := memlockLimit()
	if !errors.Is(err, syscall.ENOMEM) || limit < 0 {
		return err
	}
	more := "memory for NIC queues"
	if n > 0 {
		more = fmt.Sprintf("%d more", n)
	}
	return fmt.Errorf("%w; locked memory limit is %d bytes, this transport has locked %d and requested %s: "+
		"raise memlock in /etc/security/limits.conf or LimitMEMLOCK= in the systemd unit, "+
		"or use --ulimit memlock=-1 for a container", err, limit, t.pinned, more)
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
		if mr != nil {
			errs = append(errs, mr.Close())
			r.t.pinned -= r.lockedBytes()
		}
	}
	r.mrs = nil
	return errors.Join(errs...)
}
