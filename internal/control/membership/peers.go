package membership

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// A PeerState is what a member knows about another. It combines the leases and announcements in the store with
// the evidence of the detector.
type PeerState int

// The states of a peer. Gone and Silent occur only while the peer or this member has no access to the store.
const (
	Alive     PeerState = iota // nothing suggests otherwise; includes a process that a debugger holds
	Suspect                    // it has no lease, and the coordinator has not given it up
	Shrinking                  // it is waiting in Shrink
	Closing                    // it is delivering what it has sent, and will then leave
	Left                       // it has announced its departure
	Gone                       // it has left or failed, and there is no telling which
	Silent                     // it has not answered pings for the peer timeout
	Failed                     // the store that it ran has ended, and it has not left
)

// A Finding is a state that the store does not show: Gone, Silent or Failed.
type Finding struct {
	Rank  int
	State PeerState
}

// Peer returns the state of rank.
func (s *State) Peer(rank int) PeerState {
	for _, f := range s.Findings {
		if f.Rank == rank {
			return f.State
		}
	}

	state := Alive
	if slices.Contains(s.Suspects, rank) {
		state = Suspect
	}
	for _, d := range s.Departures { // which may list a rank in two stages
		switch {
		case d.Rank != rank:
		case d.Final():
			return Left
		case d.Closing:
			state = Closing
		default:
			state = Shrinking
		}
	}
	return state
}

// Storeless reports whether the store is lost or unreachable, as opposed to failing a request that is being retried.
func (s *State) Storeless() bool {
	return s.Lost != nil || errors.Is(s.StoreErr, rendezvous.ErrUnreachable)
}

// peerView is what a node knows about its current generation apart from the public keys.
type peerView struct {
	storeHost *Member // nil unless another process of the generation has started the embedded store
	signals   []Signal
	relayed   *Relayed
	left      []Departure // the departures that Resolve has read before the coordinator's summary listed them

	disconnected bool // see Generation.Disconnect
	interrupted  bool // the connection to the embedded store had broken at the latest check
	storeless    bool // pings have taken the place of leases at some time
	cursor       int  // the last rank that Check has picked for AnyRank
}

func newPeerView(r *Record, self int) peerView {
	v := peerView{cursor: self} // so that the ranks do not all start with the same peer
	if host := r.StoreHost(); host >= 0 && !r.Members[self].HostsStore {
		v.storeHost = &r.Members[host]
	}
	return v
}

// findings returns the value for s.Findings. The caller holds n.mu.
func (n *Node) findings(s *State) []Finding {
	if s.StoreErr == nil && len(s.Suspects) == 0 {
		return nil
	}

	var findings []Finding
	for rank := range n.m.current.Members {
		if state := n.assess(s, rank); state != Alive && s.Peer(rank) != Left {
			findings = append(findings, Finding{Rank: rank, State: state})
		}
	}
	return findings
}

// assess returns what the evidence says about rank. The caller holds n.mu.
func (n *Node) assess(s *State, rank int) PeerState {
	m := &n.m.current.Members[rank]
	e := n.family.detector.about(m)
	storeEnded := errors.Is(s.StoreErr, rendezvous.ErrLost) || errors.Is(s.StoreErr, rendezvous.ErrUnreachable)

	switch {
	case s.StoreErr == nil && !slices.Contains(s.Suspects, rank): // it has a lease
		return Alive
	case storeEnded && n.runsStore(m):
		// Other ranks cannot announce a departure once the store has ended. The rank that served the store could
		// have announced its own before, and findings skips it if it has.
		return Failed
	case slices.Contains(e.ended, n.m.current.ID):
		return Gone
	case s.StoreErr == nil: // the store works, so the coordinator decides whether it has failed
		return Alive
	case e.result == refused:
		return Gone
	case e.silence >= n.ttl:
		return Silent
	}
	return Alive
}

// runsStore reports whether m is another process that runs the embedded store. The caller holds n.mu.
func (n *Node) runsStore(m *Member) bool {
	if store, ok := n.store.Store.(movableStore); ok && store.Moved() {
		return m.ID != n.m.self.ID && store.MovedTo(m.LaunchRank)
	}
	return m == n.peers.storeHost
}

// unreachable returns an error if the store has not answered for the peer timeout, or the process that ran it
// has exited. The caller holds n.mu.
func (n *Node) unreachable() error {
	hostHasExited := n.peers.interrupted && !n.m.public.hostLeft.exists() &&
		n.family.detector.about(n.peers.storeHost).result == refused
	if n.lease.unreachable == nil && hostHasExited {
		return rendezvous.ErrUnreachable
	}
	return n.lease.unreachable
}

// AnyRank stands for all ranks in a call of Check. Each such call checks only the next few of them.
const AnyRank = -1

// ranksPerTurn limits the load of AnyRank in a large group.
const ranksPerTurn = 4

// Check pings the ranks that the caller is waiting for, if their leases do not show that they are alive. That
// is the case for a suspect, and for all ranks while the store is unavailable. Check does not block, and the
// result shows in a later State. Call it at intervals while the wait lasts.
func (g *Generation) Check(awaited ...int) {
	n := g.node
	n.checkStore()

	s := g.State()
	if s.Replaced || (s.StoreErr == nil && len(s.Suspects) == 0) {
		return
	}

	n.mu.Lock()
	becameStoreless := s.StoreErr != nil && !n.peers.storeless
	n.peers.storeless = n.peers.storeless || becameStoreless
	for _, rank := range g.withUnanswered(awaited) {
		switch state := s.Peer(rank); {
		case !g.has(rank) || rank == g.Self || state == Left:
		case s.StoreErr != nil:
			n.check(&g.Members[rank], minPingPause)
		case state == Suspect:
			// A suspect that closes the group cannot announce that in the store. Its process may go on answering the
			// coordinator, so ask it directly whether it is still in this generation.
			n.check(&g.Members[rank], CappedTimeout(n.ttl)/4)
		}
	}
	n.mu.Unlock()

	if becameStoreless {
		level := slog.LevelWarn
		if n.store.Embedded {
			// The groups that contain the serving rank report the end of an embedded store as an error.
			level = slog.LevelInfo
		}
		n.family.log.Log(context.Background(), level, "the store is unavailable; pinging peers to detect failures",
			"rank", n.m.self.LaunchRank, "cause", s.StoreErr)
	}
}

// withUnanswered returns awaited together with the next few ranks for AnyRank, and all ranks whose latest
// ping has gone unanswered. The caller holds the node's lock.
func (g *Generation) withUnanswered(awaited []int) []int {
	n := g.node
	ranks := slices.Clone(awaited)
	if slices.Contains(awaited, AnyRank) {
		for range ranksPerTurn {
			n.peers.cursor = (n.peers.cursor + 1) % len(g.Members)
			ranks = append(ranks, n.peers.cursor)
		}
	}
	for rank := range g.Members {
		if n.family.detector.about(&g.Members[rank]).result == silent {
			ranks = append(ranks, rank)
		}
	}
	return ranks
}

// minPingPause keeps a caller that reacts to each result from pinging without a break.
const minPingPause = 10 * time.Millisecond

// check pings m, unless the previous ping has ended less than pause ago. The caller holds n.mu.
//
// Each ping costs both ends a handshake, so frequent pings could make an overloaded peer fall silent. If m
// has been slow to answer, the pause therefore grows to 20 round trips, up to a quarter of the peer timeout.
// For the same reason, a slow ping is not abandoned for another.
func (n *Node) check(m *Member, pause time.Duration) {
	d := &n.family.detector
	e := d.about(m)
	if e.result == answered {
		roundTrip := e.resultAt.Sub(e.pingedAt)
		pause = min(max(pause, 20*roundTrip), n.ttl/4)
	}
	if !n.family.reaches(m) || n.sys.now().Sub(e.resultAt) < pause {
		return
	}

	patience := n.ttl - e.silence
	if e.result == notPinged {
		// Give the first ping the shortest limit. The coordinator in this process shares it, and may be waiting for
		// its result.
		patience = 0
	}
	d.check(m, patience)
}

// checkStore pings the member that runs the embedded store if the connection to the store is broken. A refusal at
// the store's address does not prove that the member has exited, because it may come from a proxy.
func (n *Node) checkStore() {
	interrupted := n.store.Embedded && !n.store.Connected() && !n.hasStopped()

	n.mu.Lock()
	defer n.mu.Unlock()
	n.peers.interrupted = interrupted && n.peers.storeHost != nil
	if n.peers.interrupted && !n.m.public.hostLeft.exists() {
		n.check(n.peers.storeHost, minPingPause)
	}
}

// storeCheckInterval is the interval at which a wait for the store calls checkStore.
const storeCheckInterval = 10 * time.Millisecond

// pollStore calls done whenever the state changes, until it returns true or ctx is done. Meanwhile it keeps
// checking whether the rank that serves an embedded store has exited. A wait for such a store then ends at
// once, instead of after the peer timeout.
func (n *Node) pollStore(ctx context.Context, done func() bool) {
	for ctx.Err() == nil {
		n.mu.Lock()
		changed := n.changed
		n.mu.Unlock()
		if done() {
			return
		}

		var next time.Time
		if n.store.Embedded {
			n.checkStore()
			next = n.sys.now().Add(storeCheckInterval)
		}
		n.sys.wait(ctx, changed, next)
	}
}

// AwaitStore returns the state once done holds for it, the store is unavailable or ctx is done.
func (g *Generation) AwaitStore(ctx context.Context, done func(*State) bool) State {
	g.node.pollStore(ctx, func() bool {
		s := g.State()
		return s.StoreErr != nil || done(&s)
	})
	return g.State()
}

// Resolve is for a caller whose connection to rank has ended, and who needs to know whether rank has left or
// failed. It returns a state that shows whether rank has left, unless the store is unavailable or ctx is done
// first. A single read of the store is enough, because a member writes its departure before it closes any
// connection.
func (g *Generation) Resolve(ctx context.Context, rank int) State {
	n := g.node
	asking := taskGroup{sys: n.sys}
	defer asking.wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	asking.start(func() {
		kv, err := n.get(ctx, n.lineage, leftPrefix+g.Members[rank].ID)
		if err != nil {
			return // the state shows it, after the store's last updates
		}
		defer cancel()

		var departure Departure
		if kv.Revision == absent || decode(kv.Value, &departure) != nil {
			return
		}
		n.update(func() {
			if n.m.current.ID == g.ID && !slices.Contains(n.peers.left, departure) {
				n.peers.left = append(n.peers.left, departure)
			}
		})
	})
	n.pollStore(ctx, func() bool {
		s := g.State()
		return s.Storeless() || s.Peer(rank) == Left || s.Peer(rank) == Gone
	})
	return g.State()
}

// Disconnect records that this member has closed its connections in g. Its answers to pings then tell the
// other members.
func (g *Generation) Disconnect() {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.m.current.ID == g.ID {
		n.peers.disconnected = true
	}
}

// IsHeld reports whether a debugger on this host holds rank.
func (g *Generation) IsHeld(rank int) bool { return g.node.family.detector.isHeld(&g.Members[rank]) }

// WithLimit is like context.WithTimeoutCause, but does not count the time in which this process is suspended, or
// a debugger holds a local member of any related group.
func (g *Generation) WithLimit(ctx context.Context, d time.Duration, cause error) (context.Context, context.CancelFunc) {
	return g.node.sys.withLimit(ctx, d, cause, g.node.family.anyHeld)
}
