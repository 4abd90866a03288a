package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// linkTestJob distinguishes the job ID of a link test from those of the collectives and the messages.
const linkTestJob = 0x6c696e6b // "link"

// locate tests the links of a generation that follows a link failure; see [membership.Generation.Locate].
//
// It tests the transport that the group would fall back to last, because a rank that works with that one
// need not be evicted. It uses a second instance, so that the unfinished connections end with the test.
func (cs *Connections) locate(ctx context.Context) error {
	name := cs.lastResort()
	o, err := cs.openInstance(ctx, name, cs.identity.Job^linkTestJob)
	if err != nil {
		return fmt.Errorf("open a transport to test the links: %w", err)
	}

	test := cs.startLinkTest(ctx, o, name)
	err = cs.Generation.Locate(ctx, test.await)
	closeErr := test.close()
	if errors.Is(err, membership.ErrUnreachable) && test.firstErr != nil {
		return fmt.Errorf("%w: rank %d: %s", err, cs.Health.LaunchRank(cs.rank()), test.firstErr.Error())
	}
	return errors.Join(err, closeErr)
}

// lastResort returns the name of the last transport that connects all members.
func (cs *Connections) lastResort() string {
	links := cs.links
	for links.messages != links.memory { // a transport that also provides the shared memory cannot be replaced
		fallback, err := links.without(cs.members, exclusion{transport: links.messages})
		if err != nil {
			break
		}
		links = fallback
	}
	return links.messages
}

// A linkTest exchanges one message with each of some peers. Unlike a probe, it does not wait for one
// connection before it uses another, and it replaces a connection that fails.
//
// Goroutines dial and accept, and pass the connections to await, which owns the transport.
type linkTest struct {
	openTransport
	conns *Connections
	name  string

	ctx       context.Context // ends the goroutines
	stop      context.CancelFunc
	tasks     sync.WaitGroup
	pending   []int                  // the peers that have not passed
	succeeded map[transport.Peer]int // number of requests, by connection; -1 after a failure
	regions   []transport.MemoryRegion

	mu       sync.Mutex
	arrived  []transport.Conn // not posted to yet
	firstErr error            // of any link
}

func (cs *Connections) startLinkTest(ctx context.Context, o openTransport, name string) *linkTest {
	t := &linkTest{
		openTransport: o,
		conns:         cs,
		name:          name,
		pending:       cs.Generation.PeersToTest(),
		succeeded:     map[transport.Peer]int{},
	}
	t.ctx, t.stop = context.WithCancel(ctx)

	t.tasks.Go(t.accept)
	for _, peer := range t.pending {
		if peer > cs.rank() { // the direction in which a group dials, which matters to a firewall
			t.tasks.Go(func() { t.dial(transport.Peer{Rank: peer}, false) })
		}
	}
	return t
}

// dial connects to peer. It keeps trying, so that a short outage costs no rank. A peer accepts each index
// only once, so every attempt takes the next. It pauses before each attempt that follows a failure,
// including the first if afterFailure is set.
func (t *linkTest) dial(peer transport.Peer, afterFailure bool) {
	to := &t.conns.members[peer.Rank]
	for ; ; peer.Index++ {
		if afterFailure && !sleep.For(t.ctx, membership.CappedTimeout(t.conns.cfg.PeerTimeout)/20) {
			return // the test has ended
		}

		conn, err := t.tr.Dial(t.ctx, to.endpoint(t.name).Addr, peer)
		if err == nil {
			t.add(conn)
			return
		}
		t.noteError(fmt.Errorf("connect to %v: %w", t.conns.Health.Describe(peer.Rank), err))
		afterFailure = true
	}
}

func (t *linkTest) accept() {
	for {
		conn, err := t.listener.Accept(t.ctx)
		if err != nil {
			return // the links that are still missing count as broken
		}
		t.add(conn)
	}
}

func (t *linkTest) add(conn transport.Conn) {
	t.mu.Lock()
	t.arrived = append(t.arrived, conn)
	t.mu.Unlock()
	t.tr.Wake()
}

func (t *linkTest) noteError(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.firstErr == nil {
		t.firstErr = err
	}
}

// await is a [membership.LinkTest].
func (t *linkTest) await(ctx context.Context) (pending []int, err error) {
	completions := make([]transport.Completion, 16)
	for len(t.pending) > 0 && ctx.Err() == nil {
		if err := t.postArrived(); err != nil {
			return nil, err
		}

		n, err := t.tr.Poll(completions)
		if err != nil {
			return nil, err
		}
		for i := range n {
			t.complete(completions[i].Peer, completions[i].Err)
		}
		if n == 0 {
			_ = t.tr.Wait(ctx) // fails only when ctx is done
		}
	}
	return t.pending, nil
}

// postArrived starts the exchange on the new connections.
func (t *linkTest) postArrived() error {
	t.mu.Lock()
	arrived := t.arrived
	t.arrived = nil
	t.mu.Unlock()

	for _, conn := range arrived {
		region, err := t.tr.Register(mem.Bytes(make([]byte, 2*probeSize)))
		if err != nil {
			return err
		}
		t.regions = append(t.regions, region)

		recvErr := conn.PostRecv(transport.Request{Region: region, Off: probeSize, Len: probeSize})
		sendErr := conn.PostSend(transport.Request{Region: region, Len: probeSize})
		if err := errors.Join(recvErr, sendErr); err != nil {
			t.complete(conn.Peer(), err)
		}
	}
	return nil
}

// complete records the outcome of a request on the connection to peer.
func (t *linkTest) complete(peer transport.Peer, err error) {
	const failed = -1
	switch {
	case t.succeeded[peer] == failed: // the other request on the connection has reported it
	case err != nil:
		t.succeeded[peer] = failed
		t.noteError(err)
		if peer.Rank > t.conns.rank() {
			t.tasks.Go(func() { t.dial(transport.Peer{Rank: peer.Rank, Index: peer.Index + 1}, true) })
		}
	default:
		t.succeeded[peer]++
		if t.succeeded[peer] == 2 { // the send and the receive
			t.pending = slices.DeleteFunc(t.pending, func(rank int) bool { return rank == peer.Rank })
		}
	}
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
