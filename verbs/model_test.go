//go:build linux && cgo

package verbs

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// A Model is a driver that runs the credit protocol on modeled NICs, in the virtual time of a synctest bubble.
//
// Each rank has one NIC, whose rate its RDMA writes share. The WRs of a QP leave in order, arrive one delay later,
// and complete after another delay. CPUs, registration and the handshake take no time.
type Model struct {
	rate    float64 // in bytes per second
	delay   time.Duration
	control *inproc.Network

	mu        sync.Mutex // guards the fields below, and all transports and QPs
	busyUntil map[int]time.Time
	memory    []mem.Memory // by key
	unpaired  map[modelConnID]*[2]modelQP
}

type modelConnID struct {
	job                     uint64
	dialer, acceptor, index int
}

// NewModel returns a network with the given rate in bytes per second and the given one-way delay.
func NewModel(rate float64, delay time.Duration) *Model {
	return &Model{
		rate:      rate,
		delay:     delay,
		control:   inproc.NewNetwork(inproc.Config{Latency: 1}), // with a latency, Wait does not spin
		busyUntil: map[int]time.Time{},
		unpaired:  map[modelConnID]*[2]modelQP{},
	}
}

func (m *Model) Name() string { return Name }

func (m *Model) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	control, err := m.control.Open(ctx, id)
	id.PeerTimeout = 0 // disables the watchdog
	return &modelTransport{Transport: control, m: m, t: &verbsTransport{id: id, control: control, maxMessage: maxMessageLimit}}, err
}

// A modelTransport waits and connects through the embedded control transport.
type modelTransport struct {
	transport.Transport
	m   *Model
	t   *verbsTransport
	qps []*modelQP
}

func (mt *modelTransport) Caps() transport.Caps        { return mt.t.Caps() }
func (mt *modelTransport) RoundTrip(int) time.Duration { return 2 * mt.m.delay }
func (mt *modelTransport) LinkRate() float64           { return mt.m.rate * 8 / 1e9 }

type modelRegion struct{ *region }

func (modelRegion) Close() error { return nil }

func (mt *modelTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	mt.m.mu.Lock()
	defer mt.m.mu.Unlock()

	key := uint32(len(mt.m.memory))
	mt.m.memory = append(mt.m.memory, m)
	return modelRegion{&region{t: mt.t, m: m, mrs: []*ibv.MR{{LKey: key, RKey: key}}}}, nil
}

type modelListener struct {
	transport.Listener
	mt *modelTransport
}

func (mt *modelTransport) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := mt.Transport.Listen(ctx)
	return modelListener{l, mt}, err
}

func (l modelListener) Accept(ctx context.Context) (transport.Conn, error) {
	control, err := l.Listener.Accept(ctx)
	if err != nil {
		return nil, err
	}
	id, peer := l.mt.t.id, control.Peer()
	return l.mt.connect(control, modelConnID{id.Job, peer.Rank, id.Rank, peer.Index}, 1)
}

func (mt *modelTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	control, err := mt.Transport.Dial(ctx, addr, peer)
	if err != nil {
		return nil, err
	}
	return mt.connect(control, modelConnID{mt.t.id.Job, mt.t.id.Rank, peer.Rank, peer.Index}, 0)
}

// connect returns one end of link, as the handshake would leave it.
func (mt *modelTransport) connect(control transport.Conn, id modelConnID, end int) (transport.Conn, error) {
	block, err := mem.Alloc(numRecvBuffers * messageSize)
	if err != nil {
		return nil, err
	}

	m := mt.m
	m.mu.Lock()
	defer m.mu.Unlock()

	pair := m.unpaired[id]
	delete(m.unpaired, id)
	if pair == nil {
		pair = &[2]modelQP{{m: m}, {m: m}}
		m.unpaired[id] = pair
	}

	qp := &pair[end]
	qp.remote = &pair[1-end]
	qp.c = &conn{
		t:            mt.t,
		peer:         control.Peer(),
		control:      control,
		errQueueFull: transport.ErrQueueFull,
		rail:         &rail{},
		queues:       qp,
		recvBufs:     recvBuffers{block: block, mr: &ibv.MR{}},
		established:  true,
	}
	mt.qps = append(mt.qps, qp)
	return modelConn{qp}, qp.c.recvBufs.post(qp.c, 0, numRecvBuffers)
}

func (mt *modelTransport) Poll(done []transport.Completion) (int, error) {
	mt.m.mu.Lock()
	defer mt.m.mu.Unlock()

	for _, qp := range mt.qps {
		for len(qp.events) > 0 && !qp.events[0].at.After(time.Now()) && qp.c.err == nil {
			event := qp.events[0]
			qp.events = qp.events[1:]
			event.happen()
		}
	}
	n := mt.t.done.Take(done)
	if mt.t.done.Ready() {
		mt.Wake()
	}
	return n, nil
}

func (mt *modelTransport) Close() error {
	mt.m.mu.Lock()
	defer mt.m.mu.Unlock()

	for _, qp := range mt.qps {
		qp.fail(transport.ErrClosed)
	}
	return mt.Transport.Close()
}

// A modelConn passes requests to the real connection.
type modelConn struct{ qp *modelQP }

func (c modelConn) Peer() transport.Peer               { return c.qp.c.peer }
func (c modelConn) PostSend(r transport.Request) error { return c.post(c.qp.c.PostSend, r) }
func (c modelConn) PostRecv(r transport.Request) error { return c.post(c.qp.c.PostRecv, r) }

func (c modelConn) post(post func(transport.Request) error, r transport.Request) error {
	c.qp.m.mu.Lock()
	defer c.qp.m.mu.Unlock()

	if wrapped, ok := r.Region.(modelRegion); ok {
		r.Region = wrapped.region
	}
	return post(r)
}

func (c modelConn) Close() error {
	c.qp.m.mu.Lock()
	defer c.qp.m.mu.Unlock()

	c.qp.fail(transport.ErrClosed)
	return nil
}

// A modelQP implements workQueues. It fails if its send queue overflows or it lacks a receive buffer.
type modelQP struct {
	m      *Model
	c      *conn // nil until this end is connected
	remote *modelQP

	events            []modelEvent // by time
	lastDeparture     time.Time
	posted, completed int      // WRs of the send queue
	receives          []uint64 // IDs of the WRs of the receive queue
}

type modelEvent struct {
	at     time.Time
	happen func()
}

// schedule makes the first Poll from the given time on call happen.
func (qp *modelQP) schedule(at time.Time, happen func()) {
	i := len(qp.events)
	for i > 0 && qp.events[i-1].at.After(at) {
		i--
	}
	qp.events = slices.Insert(qp.events, i, modelEvent{at, happen})

	testenv.AfterFunc(time.Until(at), func() {
		qp.m.mu.Lock()
		defer qp.m.mu.Unlock()
		if qp.c != nil {
			qp.c.t.control.Wake()
		}
	})
}

// transmit returns the arrival time of a new WR that writes n bytes.
func (qp *modelQP) transmit(n int) time.Time {
	m, rank := qp.m, qp.c.t.id.Rank
	wait := max(0, time.Until(qp.lastDeparture))
	if n > 0 {
		wait = max(wait, time.Until(m.busyUntil[rank])) + time.Duration(float64(n)/m.rate*1e9)
		m.busyUntil[rank] = time.Now().Add(wait)
	}
	qp.lastDeparture = time.Now().Add(wait)
	return qp.lastDeparture.Add(m.delay)
}

func (qp *modelQP) PostSend(wrs []ibv.WR) error {
	for i, wr := range wrs {
		qp.posted++
		if qp.posted-qp.completed > maxSendWR {
			qp.fail(errors.New("the send queue is full"))
			return nil
		}
		if !wr.Send {
			qp.write(wr)
			continue
		}

		arrival := qp.transmit(0)
		encoded, posted := qp.c.inlineData[i], qp.posted
		qp.remote.schedule(arrival, func() { qp.remote.receive(encoded) })
		if wr.Signaled {
			qp.schedule(arrival.Add(qp.m.delay), func() {
				qp.completed = posted
				qp.c.handleWC(&ibv.WC{ID: wr.ID})
			})
		}
	}
	return nil
}

// write copies at once, which the peer cannot tell before the notification.
func (qp *modelQP) write(wr ibv.WR) {
	bytes := func(key uint32, address uint64) []byte {
		m := qp.m.memory[key]
		return m.Bytes()[address-uint64(m.Address()):][:wr.Length]
	}
	if qp.remote.c.err == nil {
		copy(bytes(wr.RKey, wr.Remote), bytes(wr.LKey, wr.Local))
	}
	qp.transmit(int(wr.Length))
}

func (qp *modelQP) PostRecv(id uint64, _ uintptr, _ int, _ uint32, n int) error {
	for i := range uint64(n) {
		qp.receives = append(qp.receives, id+i)
	}
	return nil
}

func (qp *modelQP) receive(encoded [messageSize]byte) {
	if len(qp.receives) == 0 {
		qp.fail(errors.New("no receive buffer is posted"))
		return
	}

	id := qp.receives[0]
	qp.receives = qp.receives[1:]
	copy(qp.c.recvBufs.block.Memory().Bytes()[numberOf(id)*messageSize:], encoded[:])
	qp.c.handleWC(&ibv.WC{ID: id, Bytes: messageSize})
}

func (qp *modelQP) fail(err error) {
	if qp.c.err != nil {
		return
	}
	qp.c.recvBufs.mr = nil // libibverbs does not know it
	qp.c.fail("use", err)
	qp.remote.schedule(qp.transmit(0), func() { qp.remote.fail(transport.ErrPeerClosed) })
}
