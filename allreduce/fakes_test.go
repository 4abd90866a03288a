package allreduce_test

// The drivers in this file wrap real ones to inject faults or to emulate other hardware. A wrapper has
// only the methods of the interface that it embeds, so it hides optional ones such as shared memory.

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// faultyDriver wraps a driver with hooks that inject faults. Any hook may be nil.
type faultyDriver struct {
	transport.Driver
	name     string
	dial     func(rank, peer int) error // fails Dial
	accept   func(rank int)             // delays Accept
	register func(rank int) error       // fails Register
	drop     func(rank, bytes int) bool // reports whether to drop a message on a dialed connection
}

// withFaults returns the faulty drivers on top of TCP, named faulty0, faulty1 and so on, followed
// by plain TCP as the fallback.
func withFaults(faults ...faultyDriver) []transport.Driver { return withFaultsOn(tcpDriver, faults...) }

// withFaultsOn is withFaults for another transport than TCP.
func withFaultsOn(newDriver func() transport.Driver, faults ...faultyDriver) []transport.Driver {
	var list []transport.Driver
	for i, f := range faults {
		f.Driver = newDriver()
		f.name = fmt.Sprintf("faulty%d", i)
		list = append(list, f)
	}
	return append(list, newDriver())
}

// withFaultAndNoFallback returns f on top of d.
func withFaultAndNoFallback(d transport.Driver, f faultyDriver) []transport.Driver {
	f.Driver = d
	f.name = "faulty0"
	return []transport.Driver{f}
}

// virtualNetwork returns a new network that can take the place of TCP in virtual time.
func virtualNetwork() transport.Driver { return modeledNetwork(inproc.Config{}) }

// modeledNetwork returns an in-process transport that provides no shared memory.
func modeledNetwork(c inproc.Config) transport.Driver {
	return faultyDriver{Driver: inproc.NewNetwork(c), name: "network"}
}

func (d faultyDriver) Name() string { return d.name }

func (d faultyDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return faultyTransport{Transport: tr, hooks: d, rank: id.Rank}, err
}

type faultyTransport struct {
	transport.Transport
	hooks faultyDriver
	rank  int
}

func (t faultyTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	if t.hooks.dial != nil {
		if err := t.hooks.dial(t.rank, peer.Rank); err != nil {
			return nil, err
		}
	}
	c, err := t.Transport.Dial(ctx, addr, peer)
	return faultyConn{Conn: c, hooks: t.hooks, rank: t.rank}, err
}

func (t faultyTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return faultyListener{Listener: l, hooks: t.hooks, rank: t.rank}, err
}

func (t faultyTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if t.hooks.register != nil {
		if err := t.hooks.register(t.rank); err != nil {
			return nil, err
		}
	}
	return t.Transport.Register(m)
}

type faultyListener struct {
	transport.Listener
	hooks faultyDriver
	rank  int
}

func (l faultyListener) Accept(ctx context.Context) (transport.Conn, error) {
	if l.hooks.accept != nil {
		l.hooks.accept(l.rank)
	}
	return l.Listener.Accept(ctx)
}

type faultyConn struct {
	transport.Conn
	hooks faultyDriver
	rank  int
}

func (c faultyConn) PostSend(r transport.Request) error {
	if c.hooks.drop != nil && c.hooks.drop(c.rank, r.Len) {
		return nil
	}
	return c.Conn.PostSend(r)
}

// noRouteDriver is a driver whose Dial fails on one rank.
type noRouteDriver struct {
	transport.Driver
	rank int
}

func (d noRouteDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err == nil && id.Rank == d.rank {
		tr = noRouteTransport{tr}
	}
	return tr, err
}

type noRouteTransport struct{ transport.Transport }

func (noRouteTransport) Dial(context.Context, string, transport.Peer) (transport.Conn, error) {
	return nil, errors.New("no route to host")
}

// fakeDriver fails to open with err. If err is nil, it is TCP under another name.
type fakeDriver struct {
	name string
	err  error
}

func (d fakeDriver) Name() string { return d.name }

func (d fakeDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if d.err != nil {
		return nil, d.err
	}
	return tcpDriver().Open(ctx, id)
}

// pinningDriver emulates RDMA memory registration. It counts the registrations of all ranks and can
// reject them.
type pinningDriver struct {
	transport.Driver
	maxRegion  int // size limit of a registration in bytes
	registered atomic.Int64
	full       atomic.Bool // rejects all registrations
}

// withPinning returns a pinningDriver with a size limit that no test reaches.
func withPinning(d transport.Driver) *pinningDriver {
	return &pinningDriver{Driver: d, maxRegion: 1 << 30}
}

func (d *pinningDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return &pinningTransport{tr, d}, err
}

type pinningTransport struct {
	transport.Transport
	driver *pinningDriver
}

func (t *pinningTransport) Caps() transport.Caps {
	c := t.Transport.Caps()
	c.PinsMemory = true
	return c
}

func (t *pinningTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if m.Len() > t.driver.maxRegion || t.driver.full.Load() {
		return nil, errors.New("registration limit exceeded")
	}
	t.driver.registered.Add(1)
	return t.Transport.Register(m)
}

// sharedTransport is what a wrapper embeds to keep the shared memory of the wrapped transport.
type sharedTransport interface {
	transport.Transport
	extension.SharedMemory
}

// A sendSpy is a driver that reports every send before it posts it. It keeps the shared memory of the
// wrapped driver.
type sendSpy struct {
	transport.Driver
	onSend func(transport.Request)
}

func (d sendSpy) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}

	spy := spyTransport{tr, d.onSend}
	if shared, ok := tr.(extension.SharedMemory); ok {
		return &sharedSpyTransport{spy, shared}, nil
	}
	return spy, nil
}

type spyTransport struct {
	transport.Transport
	onSend func(transport.Request)
}

func (t spyTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	c, err := t.Transport.Dial(ctx, addr, peer)
	return spyConn{c, t.onSend}, err
}

func (t spyTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return spyListener{l, t.onSend}, err
}

// A sharedSpyTransport gets Wake from SharedMemory, where it is embedded less deeply.
type sharedSpyTransport struct {
	spyTransport
	extension.SharedMemory
}

type spyListener struct {
	transport.Listener
	onSend func(transport.Request)
}

func (l spyListener) Accept(ctx context.Context) (transport.Conn, error) {
	c, err := l.Listener.Accept(ctx)
	return spyConn{c, l.onSend}, err
}

type spyConn struct {
	transport.Conn
	onSend func(transport.Request)
}

func (c spyConn) PostSend(r transport.Request) error {
	c.onSend(r)
	return c.Conn.PostSend(r)
}

// hostDriver restricts a shared-memory driver to the ranks of one emulated host.
type hostDriver struct {
	transport.Driver
	host int
}

func (d hostDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return hostTransport{tr.(sharedTransport), d.host}, nil
}

type hostTransport struct {
	sharedTransport
	host int
}

func (t hostTransport) SetHost(h transport.Host) {
	if setter, ok := t.sharedTransport.(extension.HostSetter); ok {
		setter.SetHost(h)
	}
}

func (t hostTransport) Locality(string) string { return fmt.Sprint("host", t.host) }

// uncomparableDriver returns a transport that would make == panic.
type uncomparableDriver struct{ sendSpy }

func (d uncomparableDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.sendSpy.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return *tr.(*sharedSpyTransport), nil
}
