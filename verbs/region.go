//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A region is memory that is registered for local access and remote writes. It is guarded by t.mu.
//
//	                    conn.post
//	Register --> idle -------------> in use (inUse > 0; Close fails)
//	              |   <-------------
//	        Close |   conn.complete of the last request
//	              v
//	            closed
//
// Each NIC needs a memory region (MR) of its own. Register creates an MR on the rank's own rail. A connection
// on another rail adds an MR when it first transfers the region.
//
// Close destroys all MRs instead of caching them for a later Register. If the application unmapped the memory
// and mapped new pages at the same address, a cached MR would still refer to the old pages.
type region struct {
	t       *verbsTransport
	m       mem.Memory
	mrs     []*ibv.MR // by rail index; nil until needed
	refused []*rail   // rails whose NIC cannot access the region; see conn.CanAccess
	inUse   int       // number of outstanding requests
	closed  bool
}

// Register registers m with the rank's NIC, and later with any other NIC that transfers it. The pages stay
// pinned until the region is closed, and host memory counts against RLIMIT_MEMLOCK once per NIC.
//
// If m is GPU memory and none of the rank's own NICs may access it, the error wraps
// transport.ErrNotSupported. If Register succeeds for GPU memory, the NIC of a particular connection may
// still be unable to access it. Ask [extension.GPUDirectConn] before posting a request.
func (t *verbsTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if m.Kind() == mem.OnDevice && m.Len() > 0 {
		if err := t.admitDevice(m.Device()); err != nil {
			return nil, t.opError("register", noPeer, err)
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	if !t.Caps().Supports(m.Kind()) {
		return nil, t.opError("register", noPeer, fmt.Errorf("%w: %v memory", transport.ErrNotSupported, m.Kind()))
	}
	if t.closed {
		return nil, t.opError("register", noPeer, transport.ErrClosed)
	}

	r := &region{t: t, m: m, mrs: make([]*ibv.MR, len(t.ports))}
	if m.Len() > 0 {
		if err := r.open(); err != nil {
			cleanupErr := r.deregister()
			return nil, t.opError("register", noPeer, errors.Join(err, cleanupErr))
		}
	}
	t.regions++
	return r, nil
}

// open creates the region's first MRs.
func (r *region) open() error {
	if r.m.Kind() == mem.OnDevice {
		return r.openOnDevice()
	}

	t := r.t
	own, err := t.openRail(t.assigned.OwnRail())
	if err != nil {
		return err
	}

	// Other rails normally register the region when they first need it. If that exceeded the locked memory
	// limit, the connection would fail. So if there is a limit, register on all rails in use now. After an
	// error here, the caller can still copy the data through another buffer.
	severalRails := len(t.rails) > 1 || len(t.assigned.Extra) > 0
	mayRunOut := severalRails && memlockApplies()
	if !mayRunOut {
		return r.registerOn(own)
	}

	for _, index := range t.assigned.OwnRails() {
		if _, err := t.openRail(index); err != nil {
			return err
		}
	}
	for _, rail := range t.rails {
		if err := r.registerOn(rail); err != nil {
			return err
		}
	}
	return nil
}

// openOnDevice creates an MR on the first of the rank's own rails that can access the GPU.
func (r *region) openOnDevice() error {
	var failure error
	for _, index := range r.t.assigned.OwnRails() {
		rail, err := r.t.openRail(index)
		if err != nil {
			return err
		}
		err = r.registerOn(rail)
		if err == nil {
			return nil
		}

		// Prefer an error that admitDevice has not reported.
		if _, reported := errors.AsType[*transport.GPUDirectError](err); failure == nil || !reported {
			failure = err
		}
	}
	return failure
}

// admitRail returns an error if the NIC of rail must not access the region, which is on a GPU.
func (r *region) admitRail(rail *rail) error {
	t := r.t
	gpu := r.m.Device()

	// Register has already tested the rails that connections normally use, so this usually finds a saved
	// outcome. But a peer whose host has different rails can force a connection onto any rail.
	if err := t.checkPair(context.Background(), gpu, &t.assigned, rail.index); err != nil {
		return err
	}

	distant := t.topology.CheckGPUDirect(pciAddress(gpu), rail.port, t.cfg.GPUDirectLevel) != nil
	if distant && t.gpus.markReported(gpu, cause.CrossRail) {
		t.id.Logger.Warn("verbs: GPU memory reaches a peer on another rail through a distant NIC, which may be slow; "+
			"set RINGO_CROSS_NIC=1 if there are routes between the rails", "port", rail.name, cause.CrossRail.Attr())
	}
	return nil
}

// registerOn creates the region's MR for a rail.
func (r *region) registerOn(rail *rail) error {
	t := r.t
	if r.m.Kind() == mem.OnDevice {
		if err := r.admitRail(rail); err != nil {
			return err
		}
	}

	relaxed := !t.cfg.StrictOrdering
	mr, err := rail.register(r.m, relaxed, t.id.Logger)
	if err != nil {
		if r.m.Kind() == mem.OnDevice {
			return err
		}
		return t.addMemlockHint(err, r.m.Len())
	}

	r.mrs[rail.index] = mr
	t.pinned += r.lockedBytes()
	return nil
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
	t := r.t
	t.mu.Lock()
	defer t.mu.Unlock()

	if r.closed {
		return t.opError("deregister", noPeer, transport.ErrClosed)
	}
	if r.inUse > 0 {
		return t.opError("deregister", noPeer, fmt.Errorf("%w: %d requests are outstanding", transport.ErrRegionInUse, r.inUse))
	}

	r.closed = true
	t.regions--
	deregisterErr := r.deregister()
	devicesErr := t.releaseDevices() // this may have been the last region of a closed transport
	return errors.Join(deregisterErr, devicesErr)
}

// deregister closes the region's MRs.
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
