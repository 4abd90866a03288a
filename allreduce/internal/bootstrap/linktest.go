package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// A linkTest finds out whether packets of full size pass between this rank and some peers, in both directions and
// on each of their networks.
//
// The lower rank of a pair dials, as it does for a group's connections, because a firewall may allow only one
// direction. It opens one connection per network and sends a message, which the higher rank sends back. Only
// the lower rank thus learns the outcome. The higher rank does not know how many connections to expect, and
// answers until the test is closed.
//
// Unlike a probe (see probe.go), the test uses each connection as soon as it is open, and replaces a connection
// that fails. Separate goroutines dial and accept. They pass the connections to the goroutine that runs serve,
// which alone sends, receives and polls.
type linkTest struct {
	openTransport
	conns *Connections
	name  string

	size       int // of the messages that this rank sends first, in bytes
	roundTrips int // that each path must complete

	ctx   context.Context // ends the goroutines
	stop  context.CancelFunc
	tasks sync.WaitGroup
	done  chan struct{} // closed when all paths have passed, or fatal is set

	// These belong to serve.
	exchanges map[transport.Peer]*exchange
	regions   []transport.MemoryRegion

	mu        sync.Mutex
	paths     map[int][]*testedPath // by peer and network
	remaining int                   // paths that have not passed
	dials     map[int]int           // attempts so far, by peer
	arrived   []*exchange           // not started yet
	firstErr  error                 // of any path
	fatal     error                 // of the transport as a whole
}

// A testedPath leads to one peer over one network.
type testedPath struct {
	peer, network int

	// These are guarded by linkTest.mu, and describe the connection that has come furthest.
	connected  bool
	roundTrips int
}

// An exchange is the state of one connection, which alternates between one send and one receive.
type exchange struct {
	conn       transport.Conn
	path       *testedPath // nil if the peer has dialed
	region     transport.MemoryRegion
	sending    bool
	roundTrips int
}

const (
	// maxPacket is the size of the largest IP packet, whatever the MTU.
	maxPacket = 64 << 10
	// packetsPerMessage ensures that a message fills a packet, even if TLS or the kernel sends its start
	// separately. The length follows the MTU, because a large message of fixed size would make a slow link fail
	// the test.
	packetsPerMessage = 2

	// TCP fills at most half of the peer's receive window with one packet, and that window starts at about 64
	// KiB. Packets above maxInitialPacket may therefore need a larger window, which Linux opens only if much
	// data arrives at once. With the largest MTU, one message of 8 packets is enough for that, whereas a dozen
	// messages of 2 packets often are not. The further round trips then have packets of full size.
	maxInitialPacket    = 16 << 10
	packetsToGrowWindow = 8
	windowRoundTrips    = 3
)

func (cs *Connections) startLinkTest(ctx context.Context, o openTransport, name string) *linkTest {
	t := &linkTest{
		openTransport: o,
		conns:         cs,
		name:          name,
		done:          make(chan struct{}),
		exchanges:     map[transport.Peer]*exchange{},
		paths:         map[int][]*testedPath{},
		dials:         map[int]int{},
	}
	t.ctx, t.stop = context.WithCancel(ctx)
	t.sizeMessages()
	if multisocket, ok := o.tr.(extension.Multisocket); ok { // or it could divide a message into short pieces
		multisocket.SetSockets(1)
	}

	for _, peer := range cs.Generation.PeersToTest() {
		if peer < cs.rank() {
			continue
		}
		for network := range networksOf(o.tr, t.addr(peer)) {
			t.paths[peer] = append(t.paths[peer], &testedPath{peer: peer, network: network})
			t.remaining++
		}
	}
	if t.remaining == 0 {
		close(t.done)
	}

	t.tasks.Go(t.serve)
	t.tasks.Go(t.accept)
	for _, paths := range t.paths {
		for _, path := range paths {
			t.tasks.Go(func() { t.dial(path) })
		}
	}
	return t
}

// sizeMessages selects as little data as suffices for packets of full size, so that a slow link passes in time.
func (t *linkTest) sizeMessages() {
	t.size = probeSize
	t.roundTrips = 1

	multi, ok := t.tr.(extension.Multinetwork)
	if !ok || t.name != tcp.Name {
		return
	}
	packet := min(multi.MTU(), maxPacket)
	t.size = max(probeSize, packetsPerMessage*packet)
	if packet > maxInitialPacket {
		t.size = packetsToGrowWindow * packet
		t.roundTrips = windowRoundTrips
	}
}

// bufferSize returns the room that the messages of e need. A peer that has dialed may have a larger MTU.
func (t *linkTest) bufferSize(e *exchange) int {
	if e.path == nil && t.name == tcp.Name {
		return packetsToGrowWindow * maxPacket
	}
	return t.size
}

func (t *linkTest) addr(peer int) string { return t.conns.members[peer].endpoint(t.name).Addr }

// pause waits before the next attempt after a failure. It returns false if the test has ended.
func (t *linkTest) pause() bool {
	return sleep.For(t.ctx, membership.CappedTimeout(t.conns.cfg.PeerTimeout)/20)
}

// dial connects path. It keeps trying, so that a short outage costs no rank.
func (t *linkTest) dial(path *testedPath) {
	otherNetworks := membership.AllNetworks &^ (1 << path.network)
	for {
		peer := transport.Peer{Rank: path.peer, Index: t.nextIndex(path.peer)}
		conn, err := dialAvoiding(t.ctx, t.tr, t.addr(path.peer), peer, otherNetworks)
		if err == nil {
			t.add(&exchange{conn: conn, path: path})
			return
		}

		t.noteError(fmt.Errorf("connect to %v: %w", t.conns.Health.Describe(path.peer), err))
		if !t.pause() {
			return
		}
	}
}

// nextIndex returns a new Peer.Index, because a peer accepts each only once.
func (t *linkTest) nextIndex(peer int) int {
	t.mu.Lock()
	defer t.mu.Unlock()

	index := t.dials[peer]
	t.dials[peer]++
	return index
}

// accept admits connections until the test ends. It retries after an error, because a problem such as a lack of
// file descriptors may be temporary. It also records the error, to explain the result if this rank's links end
// up counting as broken.
func (t *linkTest) accept() {
	for {
		conn, err := t.listener.Accept(t.ctx)
		if err == nil {
			t.add(&exchange{conn: conn})
			continue
		}
		if t.ctx.Err() != nil {
			return
		}

		t.noteError(err)
		if !t.pause() {
			return
		}
	}
}

// add passes a new connection to serve.
func (t *linkTest) add(e *exchange) {
	t.mu.Lock()
	t.arrived = append(t.arrived, e)
	if e.path != nil {
		e.path.connected = true
	}
	t.mu.Unlock()
	t.tr.Wake()
}

func (t *linkTest) noteError(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.firstErr = cmp.Or(t.firstErr, err)
}

// serve drives the transport until the test ends or the transport fails.
func (t *linkTest) serve() {
	completions := make([]transport.Completion, 16)
	var err error
	for err == nil && t.ctx.Err() == nil {
		err = t.poll(completions)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.fatal = err
	if err != nil && t.remaining > 0 {
		close(t.done)
	}
}

// poll starts the new connections and handles some completions, or else waits for either.
func (t *linkTest) poll(completions []transport.Completion) error {
	if err := t.startArrived(); err != nil {
		return err
	}

	n, err := t.tr.Poll(completions)
	if errors.Is(err, transport.ErrPeerLost) { // concerns one link, whose fault the dialing rank reports
		t.noteError(err)
		return nil
	}
	if err != nil {
		return err
	}

	for i := range n {
		t.complete(&completions[i])
	}
	if n == 0 {
		_ = t.tr.Wait(t.ctx) // fails only when the test has ended
	}
	return nil
}

// startArrived posts the first request on each new connection.
func (t *linkTest) startArrived() error {
	t.mu.Lock()
	arrived := t.arrived
	t.arrived = nil
	t.mu.Unlock()

	for _, e := range arrived {
		region, err := t.tr.Register(mem.Bytes(make([]byte, t.bufferSize(e))))
		if err != nil {
			return err
		}
		t.regions = append(t.regions, region)
		e.region = region
		t.exchanges[e.conn.Peer()] = e

		if e.path != nil {
			t.send(e, t.size)
		} else {
			t.receive(e)
		}
	}
	return nil
}

func (t *linkTest) send(e *exchange, size int) {
	e.sending = true
	if err := e.conn.PostSend(transport.Request{Region: e.region, Len: size}); err != nil {
		t.fail(e, err)
	}
}

func (t *linkTest) receive(e *exchange) {
	e.sending = false
	if err := e.conn.PostRecv(transport.Request{Region: e.region, Len: t.bufferSize(e)}); err != nil {
		t.fail(e, err)
	}
}

// complete takes the next step on the connection whose request is done.
func (t *linkTest) complete(done *transport.Completion) {
	e := t.exchanges[done.Peer]
	switch {
	case done.Err != nil:
		t.fail(e, done.Err)
	case e.sending:
		t.receive(e)
	case e.path == nil:
		t.send(e, done.N)
	default:
		t.countRoundTrip(e)
		if e.roundTrips < t.roundTrips {
			t.send(e, t.size)
		}
	}
}

// countRoundTrip records that a message has come back on a connection that this rank has dialed.
func (t *linkTest) countRoundTrip(e *exchange) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e.roundTrips++
	e.path.roundTrips = max(e.path.roundTrips, e.roundTrips)
	if e.roundTrips < t.roundTrips {
		return
	}

	t.remaining--
	if t.remaining == 0 {
		close(t.done)
	}
}

// fail handles an error on the connection of e. If this rank has dialed the connection, it records the error
// and dials again. It ignores errors on accepted connections, because those also fail whenever the peer
// finishes its test.
func (t *linkTest) fail(e *exchange, err error) {
	if e.path == nil {
		return
	}

	t.noteError(err)
	t.tasks.Go(func() {
		if t.pause() {
			t.dial(e.path)
		}
	})
}

// await is a [membership.LinkTest].
func (t *linkTest) await(ctx context.Context) (membership.LinkReport, error) {
	select {
	case <-t.done:
	case <-ctx.Done():
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	var report membership.LinkReport
	for peer, paths := range t.paths {
		for _, path := range paths {
			report.Progress += path.roundTrips
			if path.connected {
				report.Progress++
			}
		}
		if failed := t.failedNetworks(paths); failed != 0 {
			report.Faults = append(report.Faults, membership.LinkFault{Ends: [2]int{t.conns.rank(), peer}, Networks: failed})
		}
	}
	return report, t.fatal
}

// failedNetworks returns membership.LinkFault.Networks for the paths to one peer. The caller must hold t.mu.
func (t *linkTest) failedNetworks(paths []*testedPath) membership.NetworkSet {
	var failed membership.NetworkSet
	for network := range membership.MaxNetworks {
		path := paths[0] // stands in for the networks that the two ranks do not have
		if network < len(paths) {
			path = paths[network]
		}
		if path.roundTrips < t.roundTrips {
			failed |= 1 << network
		}
	}
	return failed
}

// close ends the test and frees the transport.
func (t *linkTest) close() error {
	t.stop()
	t.tasks.Wait()
	t.tr.Close()

	// A region cannot be closed before the completions of its requests have been polled.
	drain(t.tr)
	var err error
	for _, region := range t.regions {
		err = errors.Join(err, region.Close())
	}
	return errors.Join(err, t.openTransport.close())
}

// drain discards the completions of a transport whose connections are closed.
func drain(tr transport.Transport) {
	completions := make([]transport.Completion, 16)
	for {
		if n, err := tr.Poll(completions); n == 0 || err != nil {
			return
		}
	}
}
