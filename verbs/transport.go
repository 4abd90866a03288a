//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// verbsTransport holds the RDMA devices and connections of one rank. It implements transport.Transport.
// It needs no Flush, because a send completes when the peer's NIC has acknowledged it.
type verbsTransport struct {
	// These do not change after open.
	id         transport.Identity
	cfg        topo.Settings
	control    transport.Transport
	topology   *topo.Topology
	gpus       *gpuTests   // shared with the other transports of the Driver
	ports      []topo.Port // the host's rails, including those that are down
	maxMessage int         // in bytes

	// untestable holds the errors of pattern tests that could not run. The cause may be temporary, so these are
	// not shared through gpus, and the next transport tries again. It is guarded by gpus.mu.
	untestable map[gpuAndPort]error

	spinner spinwait.Spinner // used only by the goroutine in Wait

	// mu guards the following fields, and all connections, rails and regions.
	mu           sync.Mutex
	closed       bool
	assigned     topo.Assignment
	unaffordable int     // number of ports that dropUnaffordablePorts has taken from assigned
	rails        []*rail // the ports that are open
	regions      int     // number of open regions
	pinned       int     // bytes of host memory in regions, summed over all rails

	conns      []*conn // failed connections keep their index, since stale completions refer to it
	stalled    []*conn // connections whose QP could not be connected yet, ordered by retryAt
	connecting int     // number of connections that are being set up
	draining   bool    // a connection has a deferredErr

	done              transport.CompletionQueue // completions that Poll has not returned yet
	pollsSinceControl int                       // see controlPollInterval
	watchdog          watchdog
	wcs               [32]ibv.WC               // scratch space for pollCQs
	controlDone       [16]transport.Completion // scratch space for pollControl

	// Other goroutines, such as the event watchers of the rails, set these without holding mu.
	woken    atomic.Bool
	fatalErr atomic.Pointer[error] // first error that affects all connections
}

var (
	_ transport.Transport        = (*verbsTransport)(nil)
	_ extension.NICAssigner      = (*verbsTransport)(nil)
	_ extension.HostSetter       = (*verbsTransport)(nil)
	_ extension.PathDescriber    = (*verbsTransport)(nil)
	_ extension.Sleeper          = (*verbsTransport)(nil)
	_ extension.NetworkDescriber = (*verbsTransport)(nil)
)

// maxMessageLimit is the maximum message size in bytes, unless a port has a lower one.
const maxMessageLimit = 1 << 30

// open returns a transport that uses some or all of rails.
func (d *Driver) open(ctx context.Context, cfg topo.Settings, id transport.Identity, topology *topo.Topology,
	rails []topo.Port) (transport.Transport, error) {
	t := &verbsTransport{
		id:         id,
		cfg:        cfg,
		topology:   topology,
		gpus:       &d.gpus,
		untestable: map[gpuAndPort]error{},
		ports:      affordableRails(rails, cfg.CrossNIC),
		maxMessage: maxMessageLimit,
		spinner:    spinwait.Spinner{MaxIdleYields: 8},
	}
	usable := topo.FilterPorts(t.ports, topo.Port.Usable)
	if all := topo.FilterPorts(rails, topo.Port.Usable); len(usable) < len(all) && id.WorldSize > 1 {
		t.warnOfUnaffordableRails(len(all), usable)
	}
	for _, p := range usable {
		t.maxMessage = min(t.maxMessage, p.MaxMessage)
		t.spinner.MaxSpin = max(t.spinner.MaxSpin, spinDuration(p.Rate))
	}

	control, err := d.cfg.Control.Open(ctx, controlIdentity(id))
	if err != nil {
		return nil, err
	}
	t.control = control

	// The caller will call AssignNIC once it knows the other ranks of this host. Until then, assume that this
	// rank is alone. Open its rail now, so that a broken device fails Open, when the group can still fall back
	// to another transport. openRail needs no lock here, because no caller has t yet.
	t.AssignNIC([]extension.Affinity{t.Affinity()}, 0)
	if _, err := t.openRail(t.assigned.OwnRail()); err != nil {
		t.Close()
		return nil, openError(err)
	}
	return t, nil
}

// controlJobMask is XORed into the job ID of the control transport. The rank may also use the control driver
// for data, and the two transports then listen on the same port. Different job IDs keep their connections
// apart.
const controlJobMask = 0x5645524253 // "VERBS"

// controlIdentity returns the identity with which the rank id opens its control transport.
func controlIdentity(id transport.Identity) transport.Identity {
	id.Job ^= controlJobMask
	id.Plaintext = false // queue pairs are always set up over a protected connection
	return id
}

// Caps returns the capabilities of the transport.
func (t *verbsTransport) Caps() transport.Caps {
	return transport.Caps{
		Name:       Name,
		Kinds:      []mem.Kind{mem.Host, mem.Pinned, mem.OnDevice},
		PinsMemory: true,
		MaxMessage: t.maxMessage,
		QueueDepth: queueDepth,
		Overlaps:   true,
	}
}

// SetHost implements [extension.HostSetter]. h only affects how a wait spins. It is not passed on to the
// control transport, because this transport does the spinning and uses the control transport only to sleep.
func (t *verbsTransport) SetHost(h transport.Host) {
	t.spinner.Oversubscribed = h.Oversubscribed()
	t.spinner.YieldSuffices = h.YieldSuffices
}

// Affinity implements [extension.NICAssigner].
func (t *verbsTransport) Affinity() extension.Affinity {
	return extension.Affinity{
		GPU:  pciAddress(t.id.Device),
		NUMA: topo.NUMANodes(hostinfo.AllowedCPUs().Has),
	}
}

// pciAddress returns the PCI address of d, or "" if it has none.
func pciAddress(d mem.Device) string {
	if located, ok := d.(interface{ PCI() string }); ok {
		return located.PCI()
	}
	return ""
}

// AssignNIC implements [extension.NICAssigner] with [topo.Topology.Divide].
func (t *verbsTransport) AssignNIC(local []extension.Affinity, self int) transport.NIC {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.assigned = t.topology.Divide(t.ports, local)[self]
	t.dropUnaffordablePorts()
	t.closeOtherRails()

	p := t.assigned.Port
	nic := transport.NIC{Name: p.String(), Network: p.Network, Position: p.Position, Rate: p.Rate}
	for _, extra := range t.assigned.Extra {
		nic.Extra = append(nic.Extra, extra.String())
	}
	for i, rail := range t.assigned.Rails {
		openHasWarned := rail.Requested && !t.ports[i].Usable() // see warnOfUnusablePorts
		if !rail.Usable() && !openHasWarned {
			nic.Failed = append(nic.Failed, topo.FormatPorts([]topo.Port{rail}))
		}
	}
	return nic
}

// closeOtherRails closes the open rails other than the rank's own, such as the one that open chose before the
// other local ranks were known. It does nothing while any connection or region exists, since these may use
// them.
func (t *verbsTransport) closeOtherRails() {
	connected := slices.ContainsFunc(t.conns, func(c *conn) bool { return c.err == nil })
	if connected || t.regions > 0 {
		return
	}

	var kept []*rail
	for _, r := range t.rails {
		if r.index == t.assigned.OwnRail() {
			kept = append(kept, r)
		} else {
			_ = r.close() // nothing uses the rail, so an error cannot affect a transfer
		}
	}
	t.rails = kept
}

// Network describes the rank's ports and their nominal rates, for example "mlx5_0:1 10.9.0.0/24,
// 100 Gbit/s".
func (t *verbsTransport) Network() string {
	t.mu.Lock()
	defer t.mu.Unlock()

	var ports []string
	for _, p := range t.assigned.Ports() {
		ports = append(ports, fmt.Sprintf("%v %s, %g Gbit/s", p, p.Network, p.Rate))
	}
	return strings.Join(ports, " + ")
}

// RoundTrip implements [extension.PathDescriber]. It returns the round-trip time of the control connections
// to rank. That overestimates the time of a QP, because the control connections pass through both kernels.
func (t *verbsTransport) RoundTrip(rank int) time.Duration {
	if control, ok := t.control.(extension.PathDescriber); ok {
		return control.RoundTrip(rank)
	}
	return 0
}

// LinkRate implements [extension.PathDescriber]. It returns the rate of the rank's port, or 0 for unknown if
// the locked memory limit is low. A group that learns of a fast link registers larger scratch buffers, which
// might not fit within such a limit.
func (t *verbsTransport) LinkRate() float64 {
	if memlockApplies() && memlockLimit() < memlockPerRail {
		return 0
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	return t.assigned.Port.Rate
}

func (t *verbsTransport) opError(op string, peer int, err error) error {
	return &transport.OpError{Transport: Name, Op: op, Peer: peer, Err: err}
}

// Close closes all connections. The devices stay open until the last region is closed.
func (t *verbsTransport) Close() error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return nil
	}
	t.closed = true
	t.watchdog.stop()
	for _, c := range t.conns {
		c.fail("use", transport.ErrClosed)
	}
	t.mu.Unlock()

	// End a concurrent Wait, which either sleeps on the control transport or spins on woken.
	controlErr := t.control.Close()
	t.woken.Store(true)

	t.mu.Lock()
	defer t.mu.Unlock()
	devicesErr := t.releaseDevices()
	return errors.Join(controlErr, devicesErr)
}

// releaseDevices does nothing until the transport is closed. It then stops the goroutines of the rails. It
// also closes their devices, but only if no region is open, because the MRs of a region belong to the
// devices' protection domains. The Close of the last region calls it again. The caller must hold t.mu.
func (t *verbsTransport) releaseDevices() error {
	if !t.closed {
		return nil
	}

	if t.regions > 0 {
		for _, r := range t.rails {
			r.stopWatchers()
		}
		return nil
	}

	var errs []error
	for _, r := range t.rails {
		errs = append(errs, r.close())
	}
	t.rails = nil
	return errors.Join(errs...)
}

// Kill simulates a process crash for tests by dropping all connections. It must not be called
// concurrently with other methods.
func (t *verbsTransport) Kill() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.control.(interface{ Kill() }).Kill()
	for _, c := range t.conns {
		if c.err == nil {
			c.destroyQP()
		}
	}
}
