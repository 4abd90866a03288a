//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// queueDepth is the maximum number of outstanding requests per connection and direction.
const queueDepth = 64

// Transport holds the RDMA devices and connections of one rank. It implements transport.Transport.
type Transport struct {
	id         transport.Identity
	cfg        Config
	control    transport.Transport
	topology   *Topology
	ports      []Port // the host's rails
	maxMessage int    // in bytes
	spinner    spinwait.Spinner

	mu                sync.Mutex
	assigned          Assignment
	rails             []*rail // the ports that are open
	stalled           []*conn // connections whose QP could not be connected yet
	conns             []*conn // failed connections keep their index, since stale completions refer to it
	done              transport.CompletionQueue
	closed            bool
	regions           int // number of open regions
	pinned            int // bytes, summed over all rails
	pollsSinceControl int
	connecting        int // connections that are being set up
	closing           int // connections with a deferred controlErr
	watchdog          watchdog
	wcs               [32]ibv.WC
	controlDone       [16]transport.Completion

	woken    atomic.Bool
	fatalErr atomic.Pointer[error] // first error that affects all connections
}

var (
	_ transport.Transport   = (*Transport)(nil)
	_ transport.NICAssigner = (*Transport)(nil)
)

// controlJobMask gives control connections their own job ID. The rank may also use the control
// driver for data, and both transports then listen on the same port.
const controlJobMask = 0x5645524253 // "VERBS"

func open(ctx context.Context, cfg Config, id transport.Identity, topology *Topology, rails []Port) (transport.Transport, error) {
	t := &Transport{
		id:         id,
		cfg:        cfg,
		topology:   topology,
		ports:      affordableRails(rails, cfg.CrossNIC),
		maxMessage: 1 << 30,
		spinner:    spinwait.Spinner{Oversubscribed: id.WorldSize > runtime.NumCPU(), MaxIdleYields: 8},
	}
	if len(t.ports) < len(rails) && id.WorldSize > 1 {
		warnOfMemlockOnce.Do(func() {
			id.Logger.Warn("verbs: the locked memory limit is too low to use all rails; raise ulimit -l",
				"rank", id.Rank, "limit", memlockLimit(), "need", int64(len(rails))*memlockPerRail, "using", formatPorts(t.ports))
		})
	}
	for _, p := range t.ports {
		t.maxMessage = min(t.maxMessage, p.maxMessage)
		t.spinner.MaxSpin = max(t.spinner.MaxSpin, spinDuration(p.Rate))
	}
	id.Job ^= controlJobMask
	var err error
	id.Plaintext = false // queue pairs are always set up over a protected connection
	if t.control, err = cfg.Control.Open(ctx, id); err != nil {
		return nil, err
	}
	t.AssignNIC([]transport.Affinity{t.Affinity()}, 0)
	if _, err := t.openRail(t.assigned.order[0]); err != nil { // fail while a fallback is possible
		t.Close()
		return nil, openError(err)
	}
	return t, nil
}

// Affinity implements [transport.NICAssigner].
func (t *Transport) Affinity() transport.Affinity {
	return transport.Affinity{GPU: pciAddress(t.id.Device), NUMA: numaNodes(sysfsRoot, allowedCPUs())}
}

// pciAddress returns the PCI address of d, or "" if it has none.
func pciAddress(d mem.Device) string {
	if d, ok := d.(interface{ PCI() string }); ok {
		return d.PCI()
	}
	return ""
}

// AssignNIC implements [transport.NICAssigner] with [Topology.Assign].
func (t *Transport) AssignNIC(local []transport.Affinity, self int) transport.NIC {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.assigned = t.topology.assign(t.ports, local)[self]
	if len(t.rails) == 1 && t.rails[0].index != t.assigned.order[0] && t.regions == 0 && len(t.conns) == 0 {
		_ = t.rails[0].close() // never used
		t.rails = nil
	}
	p := t.assigned.Port
	return transport.NIC{Name: p.String(), Network: p.Network, Rate: p.Rate}
}

// Network describes the rank's port and its nominal rate, for example "mlx5_0:1 10.9.0.0/24,
// 100 Gbit/s".
func (t *Transport) Network() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.assigned.Port
	return fmt.Sprintf("%v %s, %g Gbit/s", p, p.Network, p.Rate)
}

// setFatalErr makes the next poll fail all connections with err. It is safe for concurrent use.
func (t *Transport) setFatalErr(err error) {
	t.fatalErr.CompareAndSwap(nil, &err)
	t.Wake()
}

// Caps returns the capabilities of the transport.
func (t *Transport) Caps() transport.Caps {
	return transport.Caps{
		Name:       Name,
		Kinds:      []mem.Kind{mem.Host, mem.Pinned, mem.OnDevice},
		PinsMemory: true,
		MaxMessage: t.maxMessage,
		QueueDepth: queueDepth,
	}
}

func (t *Transport) opError(op string, peer int, err error) error {
	return &transport.OpError{Transport: Name, Op: op, Peer: peer, Err: err}
}

// Poll makes progress without blocking, stores completions in done and returns their number.
func (t *Transport) Poll(done []transport.Completion) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed && !t.done.Ready() {
		t.progress()
	}
	return t.done.Take(done), nil
}

// controlPollInterval is the number of CQ polls per poll of the control transport, which needs
// system calls.
const controlPollInterval = 64

// progress polls the CQs and, periodically, the control transport. It reports whether it found any
// work, in which case there may be more. The caller must hold t.mu.
func (t *Transport) progress() (busy bool) {
	if err := t.fatalErr.Load(); err != nil {
		for _, c := range t.conns {
			c.fail("use", fmt.Errorf("%w: %w", transport.ErrPeerLost, *err))
		}
		return false
	}
	for _, r := range t.rails {
		for _, cq := range r.cqs {
			n, err := cq.Poll(t.wcs[:])
			if err != nil {
				t.setFatalErr(err)
				return true
			}
			for i := range t.wcs[:n] {
				t.conns[connIndex(t.wcs[i].ID)].handleWC(&t.wcs[i])
			}
			busy = busy || n > 0
		}
	}
	if !busy && t.closing > 0 { // the CQs are drained, so apply deferred errors
		t.closing = 0
		for _, c := range t.conns {
			if c.controlErr != nil {
				c.fail("use", c.controlErr)
			}
		}
	}
	if !busy && t.watchdog.due.Load() {
		t.checkSendQueues()
	}
	if t.pollsSinceControl++; t.connecting > 0 || t.pollsSinceControl >= controlPollInterval {
		t.pollsSinceControl = 0
		busy = t.pollControl() || busy
	}
	return busy
}

// pollControl processes handshake messages and disconnects on the control transport. It reports
// whether there were any.
func (t *Transport) pollControl() (busy bool) {
	t.retryStalled()
	n, err := t.control.Poll(t.controlDone[:])
	if err != nil {
		t.setFatalErr(err)
		return true
	}
	for i := range t.controlDone[:n] {
		t.conns[connIndex(t.controlDone[i].ID)].handleControl(&t.controlDone[i])
	}
	if n > 0 { // the handlers may have posted requests, so poll again next time
		t.pollsSinceControl = controlPollInterval
	}
	return n > 0
}

// spinDuration returns how long Wait spins for a port of the given rate in Gbit/s. Slow ports
// extend the default to the transfer time of 4 MiB, or a few sub-chunks in each direction.
func spinDuration(rate float64) time.Duration {
	if rate <= 0 {
		return transport.SpinDuration
	}
	return max(transport.SpinDuration, time.Duration(8*4<<20/rate)) // bits / (Gbit/s) = ns
}

// sleeper is implemented by control transports that can block without spinning first.
type sleeper interface{ Sleep(context.Context) error }

// Wait blocks until Poll may make progress, Wake is called or ctx is done. It spins briefly and
// then sleeps on the control transport, which completion events wake up.
func (t *Transport) Wait(ctx context.Context) error {
	if done, err := t.spin(ctx); done {
		return err
	}
	return t.Sleep(ctx)
}

// Sleep is like Wait but does not spin. It is for callers that have their own spin loop.
func (t *Transport) Sleep(ctx context.Context) error {
	if err := t.arm(); err != nil {
		return t.opError("wait", -1, err)
	}
	for busy := true; busy; { // drain completions that arrived before the CQs were armed
		var ready bool
		var err error
		if ready, busy, err = t.pollOnce(); ready || err != nil {
			return err
		}
	}
	sleep := t.control.Wait
	if s, ok := t.control.(sleeper); ok {
		sleep = s.Sleep
	}
	if err := sleep(ctx); err != nil && !errors.Is(err, transport.ErrClosed) {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pollsSinceControl = controlPollInterval // the wakeup may be for a control message
	t.woken.Store(false)
	return ctx.Err()
}

// pollsBeforeYield is the number of polls before Wait starts to yield the CPU, unless the host is
// oversubscribed.
const pollsBeforeYield = 8

// spin polls until the spin budget is used up, yielding the CPU to other ranks or to a software
// device such as Soft-RoCE. done reports whether Wait should return err instead of sleeping.
func (t *Transport) spin(ctx context.Context) (done bool, err error) {
	defer t.spinner.End()
	again := t.spinner.Begin()
	for n := 1; ; n++ {
		if t.woken.Load() && t.woken.Swap(false) {
			return true, ctx.Err()
		}
		if ready, _, err := t.pollOnce(); ready || err != nil || !again {
			return ready || err != nil, err
		}
		if t.spinner.Oversubscribed || n > pollsBeforeYield {
			t.spinner.ExcludeWork()
			again = t.spinner.Yield()
		}
	}
}

// pollOnce makes progress. It reports whether completions are ready and whether more work may be
// pending.
func (t *Transport) pollOnce() (ready, busy bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.done.Ready() {
		if t.closed {
			return false, false, t.opError("wait", -1, transport.ErrClosed)
		}
		busy = t.progress()
	}
	return t.done.Ready(), busy, nil
}

// arm requests an event for the next completion on every CQ.
func (t *Transport) arm() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pollsSinceControl = controlPollInterval // also poll the control transport before sleeping
	for _, r := range t.rails {
		for _, cq := range r.cqs {
			if err := cq.Arm(); err != nil {
				return err
			}
		}
	}
	return nil
}

// Wake makes the current or next Wait return.
func (t *Transport) Wake() {
	t.woken.Store(true)
	t.control.Wake()
}

// Close closes all connections. The devices stay open until the last region is closed.
func (t *Transport) Close() error {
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
	err := t.control.Close()
	t.woken.Store(true)
	t.mu.Lock()
	defer t.mu.Unlock()
	return errors.Join(err, t.releaseDevices())
}

// releaseDevices closes the devices once the transport and all its regions are closed.
func (t *Transport) releaseDevices() error {
	if !t.closed {
		return nil
	}
	var errs []error
	for _, r := range t.rails {
		r.stopWatchers()
		if t.regions > 0 {
			continue
		}
		errs = append(errs, r.close())
	}
	if t.regions == 0 {
		t.rails = nil
	}
	return errors.Join(errs...)
}

// Kill simulates a process crash for tests by dropping all connections. It must not be called
// concurrently with other methods.
func (t *Transport) Kill() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.control.(interface{ Kill() }).Kill()
	for _, c := range t.conns {
		if c.err == nil {
			c.destroyQP()
		}
	}
}
