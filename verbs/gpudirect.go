//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

var (
	_ extension.GPUDirectChecker = (*verbsTransport)(nil)
	_ extension.GPUDirectConn    = (*conn)(nil)
)

// CheckGPUDirect implements [extension.GPUDirectChecker]. It tests every port through which a connection of
// this rank is likely to pass, so that a group can report all faults together.
func (t *verbsTransport) CheckGPUDirect(ctx context.Context, d mem.Device) (faults []*transport.GPUDirectError, usable bool, err error) {
	faults, usable, err = t.checkDevice(ctx, d)
	for _, fault := range faults {
		t.gpus.markReported(d, cause.Code(fault.Cause))
	}
	return faults, usable, err
}

// admitDevice tests the ports with d on behalf of Register, and returns an error if none may access d. It
// logs the faults itself, unlike CheckGPUDirect, which leaves that to the group.
func (t *verbsTransport) admitDevice(d mem.Device) error {
	faults, usable, err := t.checkDevice(context.Background(), d)
	if err != nil {
		return err
	}

	for _, fault := range faults {
		t.warnOfFault(d, fault)
	}
	if !usable {
		return faults[0]
	}
	return nil
}

// warnOfFault logs fault, unless its cause has been reported for d.
func (t *verbsTransport) warnOfFault(d mem.Device, fault *transport.GPUDirectError) {
	if t.gpus.markReported(d, cause.Code(fault.Cause)) {
		t.id.Logger.Warn("GPUDirect RDMA is unavailable on a NIC, whose connections fall back to host memory",
			"device", d, "cause", fault, "fix", fault.Fix, cause.Code(fault.Cause).Attr())
	}
}

// checkDevice tests d with each rail that a connection of this rank may use. It returns the faults, one for
// each cause, and whether at least one of the rank's own rails can access d. It logs nothing.
//
// The caller must not hold t.mu, or the transport's owner would be blocked for the duration of the tests.
func (t *verbsTransport) checkDevice(ctx context.Context, d mem.Device) (faults []*transport.GPUDirectError, usable bool, err error) {
	t.mu.Lock()
	assigned := t.assigned
	t.mu.Unlock()

	for i, rail := range assigned.PossibleRails(t.cfg.CrossNIC) {
		isOwn := i < len(assigned.OwnRails())
		// The own rails come first. If none of them works, give up: the other rails carry too little of
		// this rank's traffic to justify registering GPU memory.
		if !isOwn && !usable {
			break
		}

		err := t.checkPair(ctx, d, &assigned, rail)
		fault, isFault := errors.AsType[*transport.GPUDirectError](err)
		switch {
		case isFault:
			faults = addFault(faults, fault, assigned.Rails[rail])
		case err != nil:
			return nil, false, err
		default:
			usable = true
		}
	}

	for _, fault := range faults {
		if usable && fault.Cause == string(cause.GPUDirectRefused) {
			fault.Fix = fixForOneNIC
		}
	}
	return faults, usable, nil
}

// fixForOneNIC is the advice for a NIC that cannot register GPU memory although another NIC can. The usual
// advice, to load a kernel module, would be wrong in that case.
const fixForOneNIC = "check the kernel log, the NIC's driver and firmware, and the GPU's BAR1 size"

// addFault adds a copy of the fault of p to faults, or merges it into the one with the same cause.
func addFault(faults []*transport.GPUDirectError, fault *transport.GPUDirectError, p topo.Port) []*transport.GPUDirectError {
	for _, earlier := range faults {
		if earlier.Cause == fault.Cause {
			earlier.Detail += fmt.Sprintf("; likewise %v", p)
			return faults
		}
	}
	return append(faults, new(*fault))
}

// checkPair returns the reason why the NIC of a rail must not access d, or nil.
func (t *verbsTransport) checkPair(ctx context.Context, d mem.Device, a *topo.Assignment, rail int) error {
	// A limit on the distance that the user has set applies to every NIC. The default limit applies only to the
	// rank's own NICs, because the NICs of all other rails would exceed it.
	level := t.cfg.GPUDirectLevel
	if level != topo.DistanceUnknown || slices.Contains(a.OwnRails(), rail) {
		if err := t.topology.CheckGPUDirect(pciAddress(d), a.Rails[rail], level); err != nil {
			return err
		}
	}
	return t.testPort(ctx, a.Rails[rail], d)
}

// CanAccess implements [extension.GPUDirectConn]. It tries to register the region with the connection's NIC.
//
// A NIC must pass the pattern test (see loopback) before it may access a GPU. Register has already tested the
// rails that this rank's connections are likely to use. If this connection is on another rail, the test runs
// here, once, and blocks the transport meanwhile.
func (c *conn) CanAccess(memory transport.MemoryRegion) bool {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()

	r, ok := memory.(*region)
	switch {
	case c.rail == nil:
		return false
	case !ok || r.t != c.t || r.closed || c.err != nil:
		return true // post reports the error
	case r.m.Len() == 0 || r.mrs[c.rail.index] != nil:
		return true
	case slices.Contains(r.refused, c.rail):
		return false
	}

	err := r.registerOn(c.rail)
	if err == nil {
		return true
	}
	r.refused = append(r.refused, c.rail)

	fault, ok := errors.AsType[*transport.GPUDirectError](err)
	if !ok {
		fault = &transport.GPUDirectError{Cause: string(cause.Of(err, cause.GPUDirectRefused)), Detail: err.Error(), Fix: fixForOneNIC}
	}
	c.t.warnOfFault(r.m.Device(), fault)
	return false
}

// testPort returns the outcome of the pattern test between p and d; see loopback. The Driver remembers a pass
// or a failure, so each pair is tested once.
//
// If the test could not run because of the NIC, only this transport remembers that, and the next transport
// tries again. If it could not run because of the GPU, the next call tries again.
func (t *verbsTransport) testPort(ctx context.Context, p topo.Port, d mem.Device) error {
	gpu, ok := d.(reduce.Device)
	if !ok {
		return fmt.Errorf("%w: device %v does not implement reduce.Device", transport.ErrNotSupported, d)
	}

	t.gpus.mu.Lock()
	defer t.gpus.mu.Unlock()
	key := gpuAndPort{gpu: d, port: p.String()}
	if err, tested := t.gpus.outcomes[key]; tested {
		return err
	}
	if err := t.untestable[key]; err != nil {
		return err
	}

	err := testGPUDirect(ctx, t.cfg, t.id.PeerTimeout, t.topology, p, gpu)
	refusal, refused := errors.AsType[*transport.GPUDirectError](err)
	if err != nil && !refused {
		// The GPU may have free memory the next time.
		return cause.GPUMemory.Mark(fmt.Errorf("%w: test GPUDirect RDMA: %w", transport.ErrNotSupported, err))
	}
	if refused && refusal.Cause == string(cause.GPUDirectUnknown) {
		t.untestable[key] = err
		return err
	}

	if t.gpus.outcomes == nil {
		t.gpus.outcomes = map[gpuAndPort]error{}
	}
	t.gpus.outcomes[key] = err
	return err
}

// markReported records that the caller is about to report the cause code for d. It returns false if that
// cause has already been reported for d.
func (g *gpuTests) markReported(d mem.Device, code cause.Code) (isNew bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	key := gpuAndCause{gpu: d, cause: code}
	if slices.Contains(g.reported, key) {
		return false
	}
	g.reported = append(g.reported, key)
	return true
}
