package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// The control channel carries pings, signals and aborts from one member to another. It works without the
// store, without the data connections, and whatever the receiving program is doing. Each call is one request
// and its response. Within a process, that is a function call. Otherwise the request goes to the receiver's
// beacon. Handling a request never blocks: it only changes the State of the receiver, whose own goroutines
// then act on it.

// A Beacon is the socket of the control channel. Its methods are safe for concurrent use.
type Beacon interface {
	// Addr returns the value for Member.Beacon.
	Addr() string
	// Reaches reports whether Call can use the address of m, which is not empty.
	Reaches(m *Member) bool
	// Call sends request to m, and returns the response of m's Handler. If m's host says that m no longer
	// listens, the error wraps transport.ErrPeerClosed and does not wrap extension.ErrUnreachable. If the
	// stand-in of m answers, the error wraps extension.ErrBusy.
	Call(ctx context.Context, m *Member, request []byte) ([]byte, error)
	Close() error
}

// A Handler answers a request on the control channel. It does not block, and is safe for concurrent use.
type Handler func(request []byte) (response []byte)

// A Signal tells a member that Rank is waiting for it to open or to close their connection for messages.
type Signal struct {
	Rank    int
	Closing bool // Rank waits for the connection to be closed; otherwise, for it to be opened
}

// A Relayed is a failure that a member has learned from another.
type Relayed struct {
	Abort
	Recorded bool // the abort is also in the store
}

// The kinds of requests.
const (
	pingRequest = iota
	signalRequest
	abortRequest
)

// maxPingedRecords keeps a request within the size that a beacon carries.
const maxPingedRecords = 4096

type request struct {
	kind    int
	to      string   // a member ID
	records []uint64 // the IDs of the generations that it concerns; exactly one unless it is a ping
	signal  Signal
	abort   Relayed
}

func (r *request) code(c *codec) {
	c.int(&r.kind, &r.signal.Rank)
	c.string(&r.to)
	c.uints(&r.records)
	c.bool(&r.signal.Closing, &r.abort.Recorded)
	r.abort.code(c)
}

type response struct {
	present bool     // the process has the member
	ended   []uint64 // those of the request's records that the member is not connected to
}

func (r *response) code(c *codec) {
	c.bool(&r.present)
	c.uints(&r.ended)
}

// handle is the Handler of f. It answers a request for any other member ID with "not present", even if that
// member is in this process, because its job may have other credentials.
func (f *family) handle(encoded []byte) []byte {
	var r request
	if err := decode(encoded, &r); err != nil {
		return nil // which the sender reports as malformed
	}
	if r.to != f.self.ID {
		return encode(&response{})
	}

	f.session.mu.Lock()
	defer f.session.mu.Unlock()
	result := response{present: true}
	for _, record := range r.records {
		if n := f.connectedTo(record); n != nil {
			n.receive(&r)
		} else {
			result.ended = append(result.ended, record)
		}
	}
	return encode(&result)
}

// receive adds r, which concerns the current generation, to its state. The caller holds n.mu.
func (n *Node) receive(r *request) {
	record := &n.m.current
	isRankOrNone := func(rank int) bool { return rank == -1 || record.has(rank) }

	switch r.kind {
	case signalRequest:
		if record.has(r.signal.Rank) && !slices.Contains(n.peers.signals, r.signal) {
			n.peers.signals = append(n.peers.signals, r.signal)
			n.wakeAll()
		}
	case abortRequest:
		if n.peers.relayed == nil && isRankOrNone(r.abort.Rank) && isRankOrNone(r.abort.Reporter) {
			n.peers.relayed = &r.abort
			n.wakeAll()
		}
	}
}

// receiveStored receives the signals in u; see Generation.Signal. The caller holds n.mu.
func (n *Node) receiveStored(u rendezvous.Update) {
	for _, kv := range u.Put {
		var r request
		if !strings.HasPrefix(kv.Key, signalPrefix) || decode(kv.Value, &r) != nil {
			continue
		}
		if r.to == n.m.self.ID && slices.Contains(r.records, n.m.current.ID) {
			n.receive(&r)
		}
	}
}

// Relay passes a failure to rank over the control channel. It returns nil once rank has received it; see
// State.Relayed.
func (g *Generation) Relay(ctx context.Context, rank int, failure Relayed) error {
	_, err := g.node.family.call(ctx, &g.Members[rank], request{kind: abortRequest, records: []uint64{g.ID}, abort: failure})
	return err
}

// Ping returns nil if the process of rank answers. It is for diagnosis, and adds no evidence.
func (g *Generation) Ping(ctx context.Context, rank int) error {
	_, err := g.node.family.call(ctx, &g.Members[rank], request{kind: pingRequest})
	return err
}

// Signal adds a Signal from this member to State.Signals of rank. Its error wraps transport.ErrPeerClosed if
// rank has disconnected from g. Otherwise it fails only if ctx is done, or there will never be a way to reach
// rank.
//
// A lost signal would make a correct program hang. If the control channel cannot deliver a signal, Signal
// therefore writes it to the store, where rank reads it.
func (g *Generation) Signal(ctx context.Context, rank int, closing bool) error {
	n := g.node
	to := &g.Members[rank]
	r := request{kind: signalRequest, to: to.ID, records: []uint64{g.ID}, signal: Signal{Rank: g.Self, Closing: closing}}
	key := fmt.Sprintf("%s%d.%d.%t", signalPrefix, rank, g.Self, closing)

	for patience := pingTimeout(n.ttl); ctx.Err() == nil; patience = n.ttl {
		attempt, cancel := n.sys.withRunTimeout(ctx, patience)
		ended, err := n.family.call(attempt, to, r)
		cancel()
		switch {
		case len(ended) > 0:
			return transport.ErrPeerClosed
		case err == nil:
			return nil
		case classifyPing(err) == refused && !closing && !n.m.self.canObserve(to):
			// The remote host refuses the control channel, so it would refuse the requested data connection too. The
			// other cases go on to the store: an existing connection may still work behind a new firewall rule, and a
			// connection within this host needs no network.
			return err
		case errors.Is(err, errNoChannel) && g.State().Lost != nil:
			return fmt.Errorf("signal rank %d: %w, and the store is gone; add TCP to Config.Drivers", to.LaunchRank, err)
		}

		attempt, cancel = n.sys.withTimeout(ctx, patience)
		_, err = g.execute(attempt, write(rendezvous.Put(key, encode(&r), 0)))
		cancel()
		if err == nil && !slices.Contains(g.State().Suspects, rank) {
			return nil
		}
		sleep(ctx, n.sys, pingTimeout(n.ttl))
	}
	return ctxerr.Of(ctx)
}

// errNoChannel is the error of a call to a member that the control channel does not reach.
var errNoChannel = errors.New("no control channel to this rank")
