package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// ErrStoreLost indicates that the membership cannot change because the store is gone.
var ErrStoreLost = errors.New("membership changes need the rendezvous store; to survive the loss of any rank, " +
	"run a standalone store (ringo store, RINGO_STORE=ringo://HOST:PORT) or etcd (RINGO_STORE=etcd://HOST:PORT)")

var errLeft = errors.New("this rank has left the group")

// Config configures a [Node].
type Config struct {
	// Store is owned by the caller. If it is nil, the node opens the store that StoreLaunch specifies.
	Store rendezvous.Store
	// StoreLaunch has the rank of this process among the users of the store, which other groups may share.
	StoreLaunch launcher.Launch
	// Launch supplies the job ID, the rank and the world size, which includes the spares.
	Launch launcher.Launch
	// Auto applies if Launch.Rank is launcher.AutoRank.
	Auto AutoConfig
	// Name identifies the lineage within the job.
	Name string
	// Spares is the number of launch ranks, counted from the last, that have no slot of their own.
	Spares int
	Terms
	// PeerTimeout is the TTL of the lease, from which all other intervals derive.
	PeerTimeout time.Duration
	// OpenBeacon, if not nil, opens the beacon of the node and its children. It may return nil.
	OpenBeacon func(ctx context.Context, store *rdzv.Handle, handle Handler) Beacon
	Log        *slog.Logger
	// Observer may be nil.
	Observer Observer
}

// A Node takes part in one lineage by connecting the state machine to a session and the clock. At most
// one call of Change, Next, AllGather or Agree may be in progress; all other methods are safe for
// concurrent use.
//
// One goroutine per node, run, executes the machine's transactions. The session and the callers change the
// machine under the session's lock, and then wake that goroutine and all calls of wait.
type Node struct {
	*session
	family    *family
	lineage   lineage
	ancestors []lineage // of the groups that this one derives from

	// These fields repeat those of family.
	ttl   time.Duration
	lease *lease

	wake      chan struct{} // an input of the machine has changed
	stopped   chan struct{} // closed when run has removed the node's keys, or has lost the store
	departing atomic.Bool   // set by the first call of Leave
	departed  chan struct{} // closed when that call returns

	// Only the calls that may not be concurrent use these fields.
	latest      *Generation // the result of the last Next
	latestSince time.Time   // when Next returned it
	inUse       *Generation // the last one that has connected

	// session.mu guards the fields below, except m.self and m.founder. They are constant, apart from the one change
	// that adoptRank makes while no other goroutine reads the launch rank.
	m            machine
	peers        peerView       // of m.current
	history      func() History // of m.current, or nil; see Generation.ReportHistory
	restartGuard *restartGuard  // nil unless Join has returned this node to a worker
	changed      chan struct{}  // closed and replaced whenever the result of a wait may have changed
	failure      error          // permanent, and only of this node
	refusal      error          // why Next is not going to return a first generation
	gone         bool           // Leave has returned
	followsAll   bool           // the session keeps m.all up to date
	displaced    bool           // another node of this process may request its slot
	successors   []*Member      // see nextSuccessor
	successorsOf uint64         // the ID of their record
}

// Open starts a node that asks to join the lineage. Call [Node.Next] to wait for the first generation. Such a
// node can only take part in starting a run. To enter a group that is already running, use [Join].
func Open(ctx context.Context, c Config) (*Node, error) { return thisProcess.open(ctx, &c) }

func (p *process) open(ctx context.Context, c *Config) (*Node, error) {
	s, err := p.acquire(ctx, c)
	if err != nil {
		return nil, err
	}

	if c.Launch.Rank == launcher.AutoRank && s.store.Embedded {
		_ = p.release(ctx, s) // the error below is more informative
		return nil, fmt.Errorf("a rank serves the store, but %w", launcher.ErrNeedsSharedStore)
	}

	self := p.sys.newMember()
	self.Slot = c.Launch.Rank
	self.LaunchRank = c.Launch.Rank
	self.WorldSize = c.Launch.WorldSize - c.Spares
	self.Standby = c.Spares > 0
	self.HostsStore = s.store.IsServer
	if self.isWorker() {
		self.Origin = originOf(self.Process, c)
	}

	f := newFamily(ctx, s, c, self)

	s.mu.Lock()
	f.lease = s.leaseFor(c.PeerTimeout)
	l := rootLineage(c.Name, 0)
	var displaced *Node
	if !self.isWorker() || c.Auto.PerProcess {
		l, displaced = s.freeLineage(c.Name, self.Slot)
	}
	n := s.addNode(f, l, newMachine(f.self, c.Terms))
	s.mu.Unlock()

	if displaced != nil {
		displaced.Leave(0) // it holds the slot that n is about to request
	}
	s.tasks.start(n.run)
	return n, nil
}

// Child starts a node with the same member ID in a new lineage. name must be unique and contain no slash.
func (n *Node) Child(name string, rank, size int) *Node {
	self := n.m.self
	self.Slot = rank
	self.WorldSize = size
	self.Standby = false

	n.process.retain(n.session) // released by the child's Close
	n.mu.Lock()
	child := n.addNode(n.family, n.lineage.child(name), newMachine(self, Terms{}))
	child.ancestors = append(slices.Clip(n.ancestors), n.lineage)
	child.m.founder = rank == 0
	child.m.ban(n.m.banned)
	n.mu.Unlock()

	n.tasks.start(child.run)
	return child
}

// addNode returns a node that receives the session's updates. The caller holds s.mu, and must start run.
func (s *session) addNode(f *family, l lineage, m machine) *Node {
	f.open.Add(1)
	n := &Node{
		session:  s,
		family:   f,
		lineage:  l,
		ttl:      f.ttl,
		lease:    f.lease,
		wake:     make(chan struct{}, 1),
		stopped:  make(chan struct{}),
		departed: make(chan struct{}),
		m:        m,
		changed:  make(chan struct{}),
	}
	s.nodes = append(s.nodes, n)
	if s.public != nil {
		n.applyPublic(s.public.snapshot(l))
	}
	return n
}

// update runs f under the lock and wakes the driver and all waiters.
func (n *Node) update(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	n.wakeAll()
}

// wakeAll wakes the driver and all waiters. The caller holds n.mu.
func (n *Node) wakeAll() {
	close(n.changed)
	n.changed = make(chan struct{})
	notify(n.wake)
}

// applyPublic advances the public view. The caller holds n.mu.
func (n *Node) applyPublic(u rendezvous.Update) {
	previous := n.m.public.record.value.ID
	hadLostPeer := n.m.public.hasLostPeer()
	n.setFailure(n.m.public.apply(u))
	n.receiveStored(u)
	n.noteHangUp()
	n.wakeAll()

	if n.m.public.notices[Recovery].Revision != absent {
		n.voteInRecoveringParents()
	}

	if n.lineage.isChild() && !hadLostPeer && n.m.public.hasLostPeer() {
		// If the peer has died, its lease will expire within the peer timeout.
		n.session.silenceExpectedUntil = n.sys.now().Add(n.ttl)
	}
	if n.m.public.record.value.ID == previous {
		return
	}

	if !n.lineage.isChild() {
		// The world has a new generation, which consists of members that have just answered.
		n.session.silenceExpectedUntil = time.Time{}
		n.family.hungUp = ""
	}
	if record := n.m.public.record.value; n.followsAll && len(record.Members) > 0 {
		n.tasks.start(func() { n.sweepChildren(n.ctx, &record) })
	}
	if !n.m.joined() {
		// The new record may have evicted this node right after its admission, and deleted its join request; see
		// deleteJoinRequests. Read the key again, so that the request is restored in that case.
		n.m.storedIsStale = n.m.storedIsStale || (n.m.stored.exists() && !n.m.inRecord())
		return
	}
	n.banEvicted()
}

// banEvicted passes the evictions in the latest record on to the groups that derive from this one.
// The caller holds n.mu.
func (n *Node) banEvicted() {
	evicted := n.m.public.record.value.Evicted
	leftByChoice := n.m.request.closing || n.m.leaving != nil
	if n.m.evicted() && !leftByChoice {
		// Record.Evicted covers only the latest change, and this node may have been evicted by an earlier one.
		evicted = append(slices.Clip(evicted), n.m.self.ID)
	}
	if len(evicted) == 0 {
		return
	}

	for _, other := range n.nodes {
		if other.family == n.family && slices.Contains(other.ancestors, n.lineage) {
			other.m.ban(evicted)
			other.wakeAll()
		}
	}
}

// applyAll advances the coordinator's view. The caller holds n.mu.
func (n *Node) applyAll(u rendezvous.Update) {
	if n.followsAll {
		n.setFailure(n.m.all.apply(u))
		notify(n.wake)
	}
}

// setFailure ends this node with err, unless err is nil or the node has already failed. The caller holds
// n.mu.
func (n *Node) setFailure(err error) {
	if err != nil && n.failure == nil {
		n.failure = err
		n.wakeAll()
	}
}

// wait calls done under the lock until it returns true or an error, or the store is lost.
func (n *Node) wait(ctx context.Context, done func() (bool, error)) error {
	for {
		n.mu.Lock()
		ok, err := done()
		if !ok && err == nil {
			err = n.lost()
		}
		changed := n.changed // read under the same lock, so that no update is missed
		n.mu.Unlock()

		if ok || err != nil {
			return err
		}
		if ctx.Err() != nil {
			return ctxerr.Of(ctx)
		}
		n.sys.wait(ctx, changed, time.Time{})
	}
}

// lost returns the error that ends all waits for the store, or nil. An embedded store counts as lost
// after the peer timeout, like the rank that runs it. The caller holds n.mu.
func (n *Node) lost() error {
	isMember := n.m.joined() || n.lineage.isChild() // a subgroup forms from members of its parent
	switch {
	case n.failure != nil:
		return n.failure
	case n.err != nil && n.store.Embedded:
		return fmt.Errorf("%w: %w", n.err, ErrStoreLost)
	case n.err != nil:
		return &storeLostError{n.err}
	case n.unreachable() != nil && n.store.Embedded && isMember:
		return fmt.Errorf("%w: %w", n.unreachable(), ErrStoreLost)
	case n.gone:
		return errLeft
	}
	return nil
}

// A storeLostError matches ErrStoreLost, but omits its text. That text advises a standalone store or etcd,
// which this job already uses.
type storeLostError struct{ cause error }

func (e *storeLostError) Error() string   { return e.cause.Error() }
func (e *storeLostError) Unwrap() []error { return []error{e.cause, ErrStoreLost} }

// storeErr returns why the store cannot detect failures at the moment, or nil. The caller holds n.mu.
func (n *Node) storeErr() error { return cmp.Or(n.failure, n.err, n.unreachable(), n.retryErr) }

// failed reports whether the node has been evicted or its generation aborted. The caller holds n.mu.
func (n *Node) failed() bool { return n.m.evicted() || (n.m.joined() && n.knowsOfAbort()) }

// knowsOfAbort reports whether the generation has been aborted. A node that no longer hears from the store
// learns that only from a peer. The caller holds n.mu.
func (n *Node) knowsOfAbort() bool { return n.m.aborted() || n.peers.relayed != nil }

// Leave announces that this member departs after the given number of collectives. If the store does not
// respond within the peer timeout and is not busy, the announcement continues in the background for as long as the process
// has other nodes, and the others may see a failure instead. Only the first call has an effect, and the later
// ones wait for it.
func (n *Node) Leave(collectives uint64) { n.LeaveContext(context.Background(), collectives) }

// LeaveContext is like Leave, but also stops waiting for the store when ctx is done.
func (n *Node) LeaveContext(ctx context.Context, collectives uint64) {
	if first := !n.departing.Swap(true); !first {
		n.sys.wait(ctx, n.departed, time.Time{})
		return
	}

	defer close(n.departed)
	n.depart(ctx, collectives)
}

// Unfinished returns a context with which LeaveContext does not finish the run. It is for a program that has work
// left. The processes that wait to join may then start another run, instead of getting [ErrFinished].
func Unfinished(ctx context.Context) context.Context {
	return context.WithValue(ctx, unfinishedKey{}, true)
}

type unfinishedKey struct{}

func (n *Node) depart(ctx context.Context, collectives uint64) {
	timeout := n.ttl
	paused := n.waitsForLiveProcess()
	var cleansUpLater bool
	var guard *restartGuard
	n.update(func() {
		guard = n.restartGuard
		cleansUpLater = n.hasOpenRoot()
		orderly := n.m.isWorking() && !n.lineage.isChild() && ctx.Value(unfinishedKey{}) == nil
		n.m.leaving = &Departure{Collectives: collectives, Orderly: orderly}
		if n.knowsOfAbort() || !n.m.inRecord() {
			// The departure normally keeps the peers from aborting operations that this member has completed. There
			// are no such operations in this case, so it is not worth a long wait.
			timeout = min(timeout, diagnosisTimeout)
			paused = n.family.anyHeld
		}
	})
	ctx, cancel := n.sys.withLimit(ctx, timeout, context.DeadlineExceeded, paused)
	defer cancel()

	guard.stop(ctx)

	// A store that is known to be unreachable ends the wait at once.
	err := n.awaitStop(ctx, cleansUpLater)
	n.update(func() {
		n.gone = true // ends all waits, even if the announcement failed
		n.displaced = true
	})
	if err == nil && !cleansUpLater {
		n.remove(n)
		n.cleanUp(ctx)
		return
	}

	n.tasks.start(func() {
		n.sys.wait(n.ctx, n.stopped, time.Time{})
		n.remove(n)
		if err == nil {
			n.cleanUp(n.ctx)
		}
	})
}

// hasOpenRoot reports whether n is a subgroup whose world this process has not begun to leave. Such a node cleans up in the
// background, which saves Close several round trips to the store. If the process ends first, the last member to
// leave the world removes the keys. The caller holds n.mu.
func (n *Node) hasOpenRoot() bool {
	isOpenRoot := func(other *Node) bool {
		return other.family == n.family && !other.lineage.isChild() && other.m.leaving == nil && !other.m.finished()
	}
	return n.lineage.isChild() && slices.ContainsFunc(n.nodes, isOpenRoot)
}

// cleanUp deletes the keys of the run if this member is the last to leave. The node must have been removed. Its views
// then no longer change, and can be read without the lock.
func (n *Node) cleanUp(ctx context.Context) {
	if !n.m.joined() || !n.mayBeLast(ctx) {
		return
	}
	record := &n.m.public.record.value
	var alive []Member
	if n.doubtsMissing() {
		alive = record.Members
	}
	n.sweep(ctx, string(n.lineage)+"/", &Record{Members: alive, Evicted: n.m.banned})
	n.sweepChildren(ctx, &Record{Members: alive, Evicted: record.Evicted})
}

// waitsForLiveProcess returns the function that pauses the time limit of a departure. If the rank that serves the store
// is busy, leaving without the announcement would make it take this member for crashed when it continues.
func (n *Node) waitsForLiveProcess() func() bool {
	warn := sync.OnceFunc(func() {
		n.family.log.Warn("Close is waiting for the process that serves the store, which is alive but busy", "rank", n.m.self.LaunchRank)
	})
	return func() bool {
		if n.store.Busy() {
			warn()
			return true
		}
		return n.family.anyHeld()
	}
}

// doubtsMissing reports whether members without a lease may only be cut off from the store.
func (n *Node) doubtsMissing() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	hasSuspects := len(n.m.public.summary.value.suspects) > 0
	return !n.m.aborted() && (hasSuspects || n.sys.now().Before(n.lease.patientUntil))
}

// awaitStop waits until run has removed the node's keys or, if departureSuffices, has announced its departure.
func (n *Node) awaitStop(ctx context.Context, departureSuffices bool) error {
	var stopped bool
	var err error
	n.pollStore(ctx, func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		select {
		case <-n.stopped:
			stopped = true
			err = n.err
		default:
			stopped = departureSuffices && n.m.left
			if !stopped {
				err = cmp.Or(n.unreachable(), n.lost())
			}
		}
		return stopped || err != nil
	})

	if stopped {
		return err
	}
	return cmp.Or(err, ctxerr.Of(ctx))
}

// Close is CloseContext with a context that is never done.
func (n *Node) Close() error { return n.CloseContext(context.Background()) }

// CloseContext leaves if necessary and releases the store. The last node of a process hands over an embedded
// store, for which ctx limits the wait.
func (n *Node) CloseContext(ctx context.Context) error {
	n.Leave(0)

	if n.expectsSilentMember() {
		// The handover of an embedded store waits for all holders of leases. Do not let it wait until the lease of
		// the failed rank has expired.
		var cancel context.CancelFunc
		ctx, cancel = n.sys.withTimeout(ctx, diagnosisTimeout)
		defer cancel()
	}

	// Release the store before the control channel. A peer that loses its connection to an embedded store pings
	// this member, and would take a refusal for a crash.
	err := n.process.release(ctx, n.session)
	if last := n.family.open.Add(-1) == 0; last {
		err = errors.Join(err, n.family.close())
	}
	return err
}

// expectsSilentMember reports, for a node that is closing, whether a member that holds a lease may never answer.
//
// It returns true if the node's own group has failed or never formed. It also returns true for one peer timeout
// after a subgroup has lost a peer, unless the world has formed a new generation since then.
//
// For example, rank 2 crashes, and rank 0 gets an error in a subgroup. Rank 0 closes the subgroup and then the
// world. The world has not failed yet, because the lease of rank 2 has not expired, but rank 2 will never answer.
// Other kinds of abort, such as a call of Abort, do not count, because they are no sign that a rank has died.
func (n *Node) expectsSilentMember() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.failed() || !n.m.joined() || n.sys.now().Before(n.session.silenceExpectedUntil)
}

// mayBeLast reports whether this member may be the last one to leave. It checks the keys of a logarithmic
// number of other members, and returns false if one of them is still present. That spares most members the
// listing of all keys when they leave. The node must have been removed.
func (n *Node) mayBeLast(ctx context.Context) bool {
	members := n.m.public.record.value.Members
	rank := n.m.rank()
	for distance := len(members) / 2; distance > 0; distance /= 2 {
		other := &members[(rank+distance)%len(members)]
		if slices.Contains(n.m.banned, other.ID) {
			continue
		}
		kv, err := n.store.Get(ctx, n.lineage.key(presencePrefix+other.ID))
		if err != nil || kv.Revision != absent {
			return false
		}
	}
	return true
}

// sweepChildren deletes the subgroups whose last member has crashed or was evicted. Only a root node does so.
func (n *Node) sweepChildren(ctx context.Context, root *Record) {
	if !n.lineage.isChild() {
		n.sweep(ctx, string(n.lineage)+childSeparator, root)
	}
}

// sweep ends the abandoned lineages whose names start with prefix. It ignores errors, since leftovers
// are harmless.
func (n *Node) sweep(ctx context.Context, prefix string, parent *Record) {
	keys, err := n.list(ctx, prefix)
	if err != nil {
		return
	}

	for _, l := range keys.lineages() {
		v, err := keys.view(l)
		if err != nil {
			continue
		}
		if tx := v.cleanUp(parent); tx != nil {
			_, _ = n.send(ctx, l, tx)
		}
	}
}
