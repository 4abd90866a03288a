package rdzv

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

var errMoving = errors.New("the store is moving")

// successor is the JSON message that locates the new server of a store; see handover.go.
type successor struct {
	addressFile
	Error string `json:"error,omitempty"` // why it could not start
}

// An embedding holds the server that a process runs for its client's store, from the start or as a successor.
// It is safe for concurrent use.
type embedding struct {
	launch launcher.Launch
	config ServerConfig

	mu      sync.Mutex
	willing func() bool // see client.Volunteer
	server  *Server     // may be nil; a server that was started for a handover may never get the clients
	closing bool
}

// Volunteer offers this process as the next server of an embedded store. The client calls willing when the
// current server closes.
func (c *client) Volunteer(willing func() bool) {
	e := &c.embedding
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.config.embedded { // a client from Dial lacks the settings, and would not close the server
		e.willing = willing
	}
}

// Moved reports whether the store has left the address at which new clients look for it.
func (c *client) Moved() bool { return c.current.Load().Server != c.server.Server }

// MovedTo reports whether the process with the given launch rank has taken over the store, and has not shut it down.
func (c *client) MovedTo(rank int) bool {
	return c.Moved() && c.current.Load().Name == rankName(rank) && !errors.Is(context.Cause(c.ctx), errShutdown)
}

// Serves implements [Handle.Serves].
func (c *client) Serves() bool {
	e := &c.embedding
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.server != nil && e.server.hello.Server == c.current.Load().Server
}

// answerVacancy declines to serve the store, or else volunteers and waits until cc ends or the state arrives.
func (c *client) answerVacancy(cc *clientConn) {
	for c.embedding.isWilling() {
		r, err := cc.roundTrip(c.ctx, frame{op: opVolunteer})
		if err != nil {
			return
		}
		if askedAgain := r.op == opVacancy; !askedAgain {
			cc.send(frame{op: opAdopted, value: c.embedding.adopt(c.ctx, r, cc)})
			return
		}
	}
	cc.send(frame{op: opAdopted})
}

func (e *embedding) isWilling() bool {
	e.mu.Lock()
	willing := e.willing
	e.mu.Unlock()
	return willing != nil && willing()
}

// adopt starts a server with the state in r, which has arrived on cc, and returns the value of opAdopted.
func (e *embedding) adopt(ctx context.Context, r response, cc *clientConn) []byte {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closing || e.server != nil {
		return nil
	}

	var next successor
	var err error
	next.addressFile, err = e.serve(ctx, r, cc)
	if err != nil {
		next.Error = err.Error()
	}
	answer, _ := json.Marshal(next) // cannot fail: strings and numbers only
	return answer
}

// serve sets e.server and returns its location. The caller holds mu.
func (e *embedding) serve(ctx context.Context, r response, cc *clientConn) (addressFile, error) {
	state, err := decodeState(r)
	if err != nil {
		return addressFile{}, err
	}
	listener, addrs, err := listenOnFreePort(ctx, e.launch, cc.server.Loopback)
	if err != nil {
		return addressFile{}, err
	}

	config := e.config
	config.State = state
	s := ServeListener(listener, config)
	e.server = s
	s.wg.Go(func() {
		sleep.UnlessClosed(s.table.closed, idleTTL) // the address is of no use if the job is ending
		if !s.isClosing() {
			config.Log.Info("this process has taken over the rendezvous store", "store", "tcp://"+addrs[0])
		}
	})
	return addressFile{hello: s.hello, Addrs: withHostOf(addrs, cc.conn.LocalAddr().String())}, nil
}

// withHostOf returns the addresses of a successor, with one more: the host of known, an address that has
// worked before, with the successor's port. A successor may be unable to list its own addresses, as in a
// sandbox without netlink.
func withHostOf(addrs []string, known string) []string {
	host, _, _ := net.SplitHostPort(known)
	_, port, _ := net.SplitHostPort(addrs[0]) // if it is malformed, so is the result, and dialing fails
	if addr := net.JoinHostPort(host, port); !slices.Contains(addrs, addr) {
		return append(addrs, addr)
	}
	return addrs
}

// decodeState decodes the result of table.freeze. The state has no storage, and a new server ID.
func decodeState(r response) (*State, error) {
	const leaseSize = 2 * numberSize
	if len(r.value)%leaseSize != 0 {
		return nil, fmt.Errorf("%w: %d bytes of leases", errFrame, len(r.value))
	}

	s := &State{server: nonce(), revision: r.number, entries: r.entries, leases: make(map[LeaseID]savedLease)}
	for l := range slices.Chunk(r.value, leaseSize) {
		s.leases[LeaseID(readNumber(l))] = savedLease{ttl: time.Duration(readNumber(l[numberSize:]))}
	}
	return s, s.sortAndCheck()
}

// follow handles opMoved on cc. It returns the error with which cc ends.
func (c *client) follow(cc *clientConn, f frame) error {
	var next successor
	if err := json.Unmarshal(f.value, &next); err != nil || next.Server == "" || len(next.Addrs) == 0 {
		return errShutdown
	}

	next.locate(cc.conn)
	next.Addrs = withHostOf(next.Addrs, c.homes[0].addr) // in case the store stays on its host
	c.homes = next.endpoints(c.homes[0].token)
	c.current.Store(&next.hello)
	return fmt.Errorf("%w to %s", errMoving, next.label())
}

// closeWithServer closes c and then the server that this process runs, if any. See [Handle.CloseContext].
func (c *client) closeWithServer(ctx context.Context) error {
	e := &c.embedding
	e.mu.Lock()
	server := e.server
	alreadyClosing := e.closing
	e.closing = true
	e.mu.Unlock()

	if e.config.embedded && c.Connected() {
		c.revokeLeases()
	}
	if server == nil || alreadyClosing {
		return c.Close()
	}

	// Give the handover probeTimeout beyond the end of ctx. Otherwise a caller whose deadline has passed would
	// end the store for all other ranks.
	extended, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(probeTimeout, cancel) })
	defer stop()

	if adopted := server.config.State != nil; adopted {
		c.awaitMove(extended)
	}
	c.Close()
	if c.Serves() {
		if err := server.handOver(extended, ctx); err != nil {
			e.config.Log.Warn("cannot hand over the rendezvous store, so the other ranks cannot change their groups; "+
				"open one more port per host (RINGO_PORTS), or run a standalone store (ringo store)", "cause", err)
		}
	}
	return server.Close()
}

// revokeLeases ends the client's leases with ordinary requests. opClose would end them too, but is not
// repeated if the store moves at that moment. The new server would then inherit the leases, and wait for this
// client to reconnect.
func (c *client) revokeLeases() {
	c.mu.Lock()
	ids := slices.Collect(maps.Keys(c.leases))
	c.mu.Unlock()

	ctx, cancel := runclock.WithTimeout(context.Background(), closeTimeout, nil)
	defer cancel()
	for _, id := range ids {
		_ = c.Revoke(ctx, id) // or it expires
	}
}

// awaitMove waits for the outcome of a handover that may be in progress. It sends a ping, which no server
// answers until the handover is over.
func (c *client) awaitMove(ctx context.Context) {
	c.mu.Lock()
	ttl := c.shortestTTL
	c.mu.Unlock()

	ctx, cancel := runclock.WithTimeout(ctx, ttl, nil)
	defer cancel()
	_, _ = c.call(ctx, "ping", frame{op: opPing}) // Serves tells the outcome
}
