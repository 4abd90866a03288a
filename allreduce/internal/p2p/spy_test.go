package p2p_test

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A method is a call into a transport that a spy can record and fail.
type method string

const (
	open        method = "Open"
	connect     method = "Dial or Accept"
	register    method = "Register"
	closeRegion method = "MemoryRegion.Close"
	postSend    method = "PostSend"
	postRecv    method = "PostRecv"
	poll        method = "Poll"
	wait        method = "Wait"
	trySend     method = "TrySend" // recorded if it succeeds
	tryRecv     method = "Take"
)

// errInjected is the error of the calls that a test makes fail.
var errInjected = errors.New("injected failure")

// options select the kind of transport that a spy pretends to be.
type options struct {
	pins       bool // like RDMA
	noRebind   bool // regions cannot be reused for other memory
	maxMessage int  // replaces the limit of the transport, unless it is 0

	roundTrip time.Duration // the default is too short for credit to grow
	gbitPerS  float64
}

// A spy wraps the driver of one rank. It records calls, injects faults, and checks that one goroutine
// at a time uses a transport. It hides shared memory, so every rank is on a host of its own.
type spy struct {
	transport.Driver
	options
	t           *testing.T
	openRegions atomic.Int64
	waiting     atomic.Int64 // goroutines in Transport.Wait
	outstanding atomic.Int64 // requests that are posted and not yet polled

	mu     sync.Mutex
	calls  map[method][]mem.Memory // the buffer of each call, if it has one
	hooks  map[method]func(mem.Memory) error
	tamper func(*transport.Completion)
}

// on makes each later call of m run hook first, and fail if that does.
func (s *spy) on(m method, hook func(mem.Memory) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hooks[m] = hook
}

// failOnce makes the next call of m fail, so that the error is lost unless the caller handles it.
func (s *spy) failOnce(m method) { s.failOnceIf(m, func(mem.Memory) bool { return true }) }

// failOnceIf is like failOnce for the next call whose buffer matches.
func (s *spy) failOnceIf(m method, matches func(mem.Memory) bool) {
	var failed atomic.Bool
	s.on(m, func(buffer mem.Memory) error {
		if matches(buffer) && failed.CompareAndSwap(false, true) {
			return errInjected
		}
		return nil
	})
}

// onCompletion lets f modify each later completion.
func (s *spy) onCompletion(f func(*transport.Completion)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tamper = f
}

// forget discards the recorded calls.
func (s *spy) forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.calls)
}

// buffers returns the buffers of the recorded calls of m.
func (s *spy) buffers(m method) []mem.Memory {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.calls[m])
}

// callsOn returns the number of recorded calls of m whose buffer overlaps buffer.
func (s *spy) callsOn(m method, buffer mem.Memory) (n int) {
	for _, b := range s.buffers(m) {
		if mem.Overlap(b, buffer) {
			n++
		}
	}
	return n
}

// call records a call and returns the error that it should fail with.
func (s *spy) call(m method, buffer mem.Memory) error {
	s.mu.Lock()
	s.calls[m] = append(s.calls[m], buffer)
	hook := s.hooks[m]
	s.mu.Unlock()

	if hook == nil {
		return nil
	}
	return hook(buffer)
}

func (s *spy) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	if err := s.call(open, mem.Memory{}); err != nil {
		return nil, err
	}
	tr, err := s.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return &spyTransport{Transport: tr, spy: s}, nil
}

type spyTransport struct {
	transport.Transport
	spy   *spy
	inUse atomic.Bool
}

// acquire marks the start of a call that only the owner of the transport may make.
func (t *spyTransport) acquire(m method) (release func()) {
	if t.inUse.Swap(true) {
		t.spy.t.Errorf("%s was called while another goroutine was using the transport", m)
	}
	return func() { t.inUse.Store(false) }
}

func (t *spyTransport) Caps() transport.Caps {
	caps := t.Transport.Caps()
	caps.PinsMemory = t.spy.pins
	if t.spy.maxMessage > 0 {
		caps.MaxMessage = t.spy.maxMessage
	}
	return caps
}

func (t *spyTransport) RoundTrip(int) time.Duration { return cmp.Or(t.spy.roundTrip, time.Microsecond) }
func (t *spyTransport) LinkRate() float64           { return t.spy.gbitPerS }

func (t *spyTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := t.Transport.Listen(ctx)
	return spyListener{l, t}, err
}

func (t *spyTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	return t.wrapConn(t.Transport.Dial(ctx, addr, peer))
}

func (t *spyTransport) wrapConn(conn transport.Conn, err error) (transport.Conn, error) {
	if err != nil {
		return nil, err
	}
	if err := t.spy.call(connect, mem.Memory{}); err != nil {
		return nil, err
	}

	if c, ok := conn.(extension.LaneConn); ok {
		return spyLaneConn{spyConn{conn, t}, c}, nil
	}
	return spyConn{conn, t}, nil
}

func (t *spyTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if err := t.spy.call(register, m); err != nil {
		return nil, err
	}
	inner, err := t.Transport.Register(m)
	if err != nil {
		return nil, err
	}

	t.spy.openRegions.Add(1)
	region := &spyRegion{inner, t}
	if t.spy.pins || t.spy.noRebind {
		return region, nil
	}
	return rebindableRegion{region}, nil
}

func (t *spyTransport) Poll(done []transport.Completion) (int, error) {
	defer t.acquire(poll)()
	if err := t.spy.call(poll, mem.Memory{}); err != nil {
		return 0, err
	}
	n, err := t.Transport.Poll(done)
	t.spy.outstanding.Add(-int64(n))

	t.spy.mu.Lock()
	defer t.spy.mu.Unlock()
	if t.spy.tamper != nil {
		for i := range n {
			t.spy.tamper(&done[i])
		}
	}
	return n, err
}

func (t *spyTransport) Wait(ctx context.Context) error {
	defer t.acquire(wait)()
	t.spy.waiting.Add(1)
	defer t.spy.waiting.Add(-1)

	if err := t.spy.call(wait, mem.Memory{}); err != nil {
		return err
	}
	return t.Transport.Wait(ctx)
}

type spyListener struct {
	transport.Listener
	tr *spyTransport
}

func (l spyListener) Accept(ctx context.Context) (transport.Conn, error) {
	return l.tr.wrapConn(l.Listener.Accept(ctx))
}

type spyConn struct {
	transport.Conn
	tr *spyTransport
}

func (c spyConn) PostSend(r transport.Request) error { return c.post(postSend, c.Conn.PostSend, r) }
func (c spyConn) PostRecv(r transport.Request) error { return c.post(postRecv, c.Conn.PostRecv, r) }

func (c spyConn) post(m method, post func(transport.Request) error, r transport.Request) error {
	defer c.tr.acquire(m)()
	var buffer mem.Memory
	if region, ok := r.Region.(interface{ unwrap() transport.MemoryRegion }); ok {
		r.Region = region.unwrap()
		buffer = r.Region.Memory().Slice(r.Off, r.Len)
	}

	if err := c.tr.spy.call(m, buffer); err != nil {
		return err
	}
	if err := post(r); err != nil {
		return err
	}
	c.tr.spy.outstanding.Add(1)
	return nil
}

type spyLaneConn struct {
	spyConn
	inner extension.LaneConn
}

func (c spyLaneConn) Lane() extension.MessageLane {
	l := c.inner.Lane()
	if l == nil {
		return nil
	}
	return spyLane{l, c.tr}
}

type spyLane struct {
	extension.MessageLane
	tr *spyTransport
}

func (l spyLane) TrySend(header *[extension.LaneHeaderSize]byte, payload []byte, seq uint32) bool {
	defer l.tr.acquire(trySend)()
	ok := l.MessageLane.TrySend(header, payload, seq)
	if ok {
		_ = l.tr.spy.call(trySend, mem.Bytes(payload)) // too late to fail
	}
	return ok
}

func (l spyLane) Next(polls, expected int, seq uint32) (*[extension.LaneHeaderSize]byte, []byte) {
	defer l.tr.acquire(tryRecv)()
	return l.MessageLane.Next(polls, expected, seq)
}

func (l spyLane) Take() {
	defer l.tr.acquire(tryRecv)()
	l.MessageLane.Take()
	_ = l.tr.spy.call(tryRecv, mem.Memory{}) // too late to fail
}

func (l spyLane) SendBody(b []byte, polls int, seq uint32) bool {
	defer l.tr.acquire(trySend)()
	return l.MessageLane.SendBody(b, polls, seq)
}

func (l spyLane) RecvBody(b []byte, polls int, seq uint32) bool {
	defer l.tr.acquire(tryRecv)()
	return l.MessageLane.RecvBody(b, polls, seq)
}

type spyRegion struct {
	transport.MemoryRegion
	tr *spyTransport
}

func (r *spyRegion) unwrap() transport.MemoryRegion { return r.MemoryRegion }

func (r *spyRegion) Close() error {
	injected := r.tr.spy.call(closeRegion, r.Memory())
	if err := r.MemoryRegion.Close(); err != nil {
		return err
	}
	r.tr.spy.openRegions.Add(-1)
	return injected
}

type rebindableRegion struct{ *spyRegion }

func (r rebindableRegion) Rebind(m mem.Memory) {
	r.MemoryRegion.(interface{ Rebind(mem.Memory) }).Rebind(m)
}
