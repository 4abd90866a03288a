//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/verbs/internal/ibv"
)

// queueDepth is how many sends and how many receives a connection holds.
const queueDepth = 64

// Transport is one rank's RDMA devices. mu serialises its owner with Close and with
// what the devices report.
type Transport struct {
	id         transport.Identity
	cfg        Config
	control    transport.Transport
	rails      []*rail
	maxMessage int // message in bytes
	spinner    spinwait.Spinner

	mu                sync.Mutex
	conns             []*conn // by number; one that has ended stays, and ignores what still comes
	done              transport.CompletionQueue
	closed            bool
	regions           int // open
	pinned            int // bytes, over all devices
	pollsSinceControl int // polls since the control transport was polled
	connecting        int // connections that are being set up
	closing           int // connections whose control connection has ended
	wcs               [32]ibv.WC
	controlDone       [16]transport.Completion // of the control transport

	woken    atomic.Bool
	fatalErr atomic.Pointer[error] // what a device has reported
}

var _ transport.Transport = (*Transport)(nil)

// controlJobMask makes another job of the control connections: the same rank may use their driver besides,
// and both listen on one port.
const controlJobMask = 0x5645524253 // "VERBS"

// Network is the ports in use, and how fast they claim to be, as in "mlx5_0:1 10.9.0.0/24, 100 Gbit/s".
func (t *Transport) Network() string {
	var all []string
	for _, r := range t.rails {
		all = append(all, fmt.Sprintf("%v %s, %g Gbit/s", r.port, r.port.Network, r.port.Rate))
	}
	return strings.Join(all, "; ")
}

func open(ctx context.Context, cfg Config, id transport.Identity) (_ transport.Transport, err error) {
	t := &Transport{id: id, cfg: cfg, maxMessage: 1 << 30, spinner: spinwait.Spinner{Oversubscribed: id.WorldSize > runtime.NumCPU(), MaxIdleYields: 8}}
	unsupported := func(err error) error {
		return t.opError("open", -1, fmt.Errorf("%w: %w", transport.ErrNotSupported, err))
	}
	if cfg.Control == nil {
		return nil, t.opError("open", -1, fmt.Errorf("%w: Config.Control is nil; give it tcp.New", transport.ErrInvalid))
	}
	if err := ibv.Load(); err != nil {
		return nil, unsupported(err)
	}
	ports, err := Find()
	if err == nil {
		ports, err = selectPorts(SortByPCIDistance(ports, cfg.NearPCIDevice), cfg.Devices)
	}
	if err != nil {
		return nil, unsupported(err)
	}
	id.Job ^= controlJobMask
	if t.control, err = cfg.Control.Open(ctx, id); err != nil {
		return nil, err
	}
	for _, p := range ports {
		r, err := openRail(p, t.control.Wake, t.setFatalErr)
		if err != nil {
			t.Close()
			return nil, unsupported(t.addMemlockHint(err, 0))
		}
		t.rails = append(t.rails, r)
		t.maxMessage = min(t.maxMessage, r.state.MaxMessage)
		t.spinner.MaxSpin = max(t.spinner.MaxSpin, spinDuration(p.Rate))
	}
	return t, nil
}

// setFatalErr ends all connections because of what a device has reported.
func (t *Transport) setFatalErr(err error) {
	t.fatalErr.CompareAndSwap(nil, &err)
	t.Wake()
}

// Caps says what can be sent.
func (t *Transport) Caps() transport.Caps {
	return transport.Caps{Name: Name, Kinds: []mem.Kind{mem.Host, mem.Pinned, mem.OnDevice}, PinsMemory: true, MaxMessage: t.maxMessage, QueueDepth: queueDepth}
}

func (t *Transport) opError(op string, peer int, err error) error {
	return &transport.OpError{Transport: Name, Op: op, Peer: peer, Err: err}
}

// Ports are the ports in use.
func (t *Transport) Ports() (ports []Port) {
	for _, r := range t.rails {
		ports = append(ports, r.port)
	}
	return ports
}

// Poll takes what the devices have done and hands out completions.
func (t *Transport) Poll(done []transport.Completion) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed && !t.done.Ready() {
		t.progress()
	}
	return t.done.Take(done), nil
}

// controlPollInterval is how many polls pass between two at the control transport, which costs
// system calls.
const controlPollInterval = 64

// progress says whether it found anything; then there may be more.
func (t *Transport) progress() (busy bool) {
	if err := t.fatalErr.Load(); err != nil {
		for _, c := range t.conns {
			c.fail("use", fmt.Errorf("%w: %w", transport.ErrPeerLost, *err))
		}
		return false
	}
	for _, r := range t.rails {
		n, err := r.cq.Poll(t.wcs[:])
		if err != nil {
			t.setFatalErr(err)
			return true
		}
		for i := range t.wcs[:n] {
			t.conns[connIndex(t.wcs[i].ID)].handleWC(&t.wcs[i])
		}
		busy = busy || n > 0
	}
	if !busy && t.closing > 0 { // the devices have had their last word
		t.closing = 0
		for _, c := range t.conns {
			if c.controlErr != nil {
				c.fail("use", c.controlErr)
			}
		}
	}
	if t.pollsSinceControl++; t.connecting > 0 || t.pollsSinceControl >= controlPollInterval {
		t.pollsSinceControl = 0
		busy = t.pollControl() || busy
	}
	return busy
}

// pollControl takes what the control transport has: greetings, and the ends of
// connections, which count when the devices have nothing more to say.
func (t *Transport) pollControl() (busy bool) {
	n, err := t.control.Poll(t.controlDone[:])
	if err != nil {
		t.setFatalErr(err)
		return true
	}
	for i := range t.controlDone[:n] {
		t.conns[connIndex(t.controlDone[i].ID)].handleControl(&t.controlDone[i])
	}
	if n > 0 { // what was heard may have led to more
		t.pollsSinceControl = controlPollInterval
	}
	return n > 0
}

// liveConns is how many connections use a rail.
func (t *Transport) liveConns(rail int) (n int) {
	for _, c := range t.conns {
		if c.rail == rail && c.err == nil {
			n++
		}
	}
	return n
}

// spinDuration is how long a Wait looks before it sleeps, on a port that moves rate Gbit/s:
// what others wait as well, but on slow ports as long as 4 MiB take, a few sub-chunks each
// way.
func spinDuration(rate float64) time.Duration {
	if rate <= 0 {
		return transport.SpinDuration
	}
	return max(transport.SpinDuration, time.Duration(8*4<<20/rate)) // bits by Gbit/s are nanoseconds
}

// sleeper is a control transport that can sleep without looking for a while first.
type sleeper interface{ Sleep(context.Context) error }

// Wait looks, and then sleeps on the control transport, which the devices' watchers
// wake.
func (t *Transport) Wait(ctx context.Context) error {
	if done, err := t.spin(ctx); done {
		return err
	}
	if err := t.arm(); err != nil {
		return t.opError("wait", -1, err)
	}
	for busy := true; busy; { // until there is nothing left that came before the queues were armed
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
	t.pollsSinceControl = controlPollInterval // what woke it may be there
	t.woken.Store(false)
	return ctx.Err()
}

// pollsBeforeYield is how often Wait looks before it gives way for the first time, where
// every rank may have a processor of its own.
const pollsBeforeYield = 8

// spin looks for as long as that pays, or until Wait should return. It gives way to other ranks, or to a
// device that is software.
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

// pollOnce makes progress and says whether there is something to poll, and whether there
// may be more to do.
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

// arm makes the devices wake this rank for the next completion.
func (t *Transport) arm() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pollsSinceControl = controlPollInterval // the control transport is looked at before the sleep, too
	for _, r := range t.rails {
		if err := r.cq.Arm(); err != nil {
			return err
		}
	}
	return nil
}

// Wake makes the current or next Wait return.
func (t *Transport) Wake() {
	t.woken.Store(true)
	t.control.Wake()
}

// Close ends every connection. The devices are given back with the last region.
func (t *Transport) Close() error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return nil
	}
	t.closed = true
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

// releaseDevices closes the devices of a closed transport when no memory is registered.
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

// Kill ends all connections as the death of the process would. It is for tests of
// what the others then do; the owner must be in no call.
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
