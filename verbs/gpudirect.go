//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

var _ transport.GPUDirectChecker = (*Transport)(nil)

// CheckGPUDirect implements [transport.GPUDirectChecker]. It tests every port through which a connection of
// this rank may pass, because a connection cannot fall back once a request has been posted.
func (t *Transport) CheckGPUDirect(ctx context.Context, d mem.Device) error {
	err := t.checkDevice(ctx, d)
	if _, refused := errors.AsType[*transport.GPUDirectError](err); refused {
		t.gpus.markReported(d)
	}
	return err
}

// admitDevice is CheckGPUDirect for Register, which has to report the outcome itself.
func (t *Transport) admitDevice(d mem.Device) error {
	err := t.checkDevice(context.Background(), d)
	refusal, refused := errors.AsType[*transport.GPUDirectError](err)
	if refused && t.gpus.markReported(d) {
		t.id.Logger.Warn("GPUDirect RDMA is unavailable, falling back to host memory",
			"device", d, "cause", refusal, "fix", refusal.Fix, refusal.Cause.Attr())
	}
	return err
}

// checkDevice returns the first reason not to let the rank's NICs access d. The caller must not hold t.mu,
// or a test would block the transport's owner.
func (t *Transport) checkDevice(ctx context.Context, d mem.Device) error {
	t.mu.Lock()
	assigned := t.assigned
	t.mu.Unlock()

	if err := t.topology.checkGPUDirect(pciAddress(d), assigned.Port, t.cfg.GPUDirectLevel); err != nil {
		return err
	}
	for _, rail := range assigned.possibleRails(t.cfg.CrossNIC) {
		if err := t.testPort(ctx, assigned.rails[rail], d); err != nil {
			return err
		}
	}
	return nil
}

// possibleRails returns the rails that selectRail may choose if both ends have the given policy.
func (a Assignment) possibleRails(policy CrossNIC) []int {
	usable := slices.DeleteFunc(slices.Clone(a.order), func(rail int) bool { return !a.rails[rail].usable() })
	severalNetworks := slices.ContainsFunc(usable, func(rail int) bool { return a.rails[rail].Network != a.Port.Network })

	followsPeers := policy == CrossNICNever || (policy == CrossNICSubnet && severalNetworks)
	if followsPeers {
		return usable
	}
	return a.ownRails()
}

// testPort returns the outcome of the pattern test between p and d, which runs once per Driver. A test that
// could not run is repeated by the next Transport.
func (t *Transport) testPort(ctx context.Context, p Port, d mem.Device) error {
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

	err := testGPUDirect(ctx, t.cfg, t.id.PeerTimeout, p, gpu)
	refusal, refused := errors.AsType[*transport.GPUDirectError](err)
	if err != nil && !refused {
		// The GPU may have free memory the next time.
		return cause.GPUMemory.Mark(fmt.Errorf("%w: test GPUDirect RDMA: %w", transport.ErrNotSupported, err))
	}
	if refused && refusal.Cause == transport.GPUDirectUnknown {
		t.untestable[key] = err
		return err
	}

	if t.gpus.outcomes == nil {
		t.gpus.outcomes = map[gpuAndPort]error{}
	}
	t.gpus.outcomes[key] = err
	return err
}

// markReported records that someone warns of the lack of access to d, and reports whether that is new.
func (g *gpuTests) markReported(d mem.Device) (isNew bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if slices.Contains(g.reported, d) {
		return false
	}
	g.reported = append(g.reported, d)
	return true
}
