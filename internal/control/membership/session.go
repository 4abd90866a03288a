package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A session is the connection to one store, which all nodes of a process share. The number of its watches and
// leases does not grow with the number of nodes. If this process serves an embedded store, it keeps doing so
// until its last node closes.
//
// These tasks run until the session closes or loses the store:
//
//	follow(publicKeys)  store -> the public view of every node
//	follow(allKeys)     store -> the complete view of every coordinator, while there is one
//	keepLease           store -> the lease; one for each peer timeout in use (lease.go)
//	checkLiveness       notices outages of this process, and exits of its local peers (lease.go)
type session struct {
	process *process
	sys     system
	key     sessionKey
	log     *slog.Logger
	refs    int // guarded by process.mu

	opening chan struct{} // a lock that guards store and owned until they are set
	store   *rdzv.Handle
	owned   bool // the session opened the store, and closes it

	ctx   context.Context // canceled when the session closes or loses the store
	stop  context.CancelFunc
	tasks taskGroup

	// mu guards the fields below and the state of all nodes. It is never held during a call of the store.
	mu            sync.Mutex
	nodes         []*Node // that have not left
	leases        []*lease
	public, all   mirror
	stopFollowing func() // ends the watch of all keys; nil unless a node is coordinating
	err           error  // the permanent failure of the store
	hadGroup      bool   // the application has received a generation
	accepted      bool   // the store has executed a transaction
	retrying      int    // the number of calls that have failed and are being repeated
	retryErr      error  // the latest failure of those; nil if there are none

	silenceExpectedUntil time.Time // see Node.expectsSilentMember
}

func newSession(p *process, key sessionKey, log *slog.Logger) *session {
	s := &session{
		process: p,
		sys:     p.sys,
		key:     key,
		log:     log,
		opening: make(chan struct{}, 1),
		tasks:   taskGroup{sys: p.sys},
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s
}

// open sets s.store and starts following it, unless an earlier call has done so.
func (s *session) open(ctx context.Context, c *Config) error {
	if err := s.lockOpening(ctx); err != nil {
		return err
	}
	defer func() { <-s.opening }()
	if s.store != nil {
		return nil
	}

	switch store := c.Store.(type) {
	case nil:
		opened, err := rdzv.Open(ctx, c.StoreLaunch, c.Log)
		if err != nil {
			return err
		}
		s.store = opened
		s.owned = true
	case *rdzv.Handle:
		s.store = store
	default:
		s.store = &rdzv.Handle{Store: store}
	}

	if store, ok := s.store.Store.(movableStore); ok {
		store.Volunteer(s.needsStore)
	}

	// Only this task reports the loss of the store. Its watch first delivers the final updates, which may hold a
	// departure or an abort.
	s.tasks.start(func() {
		err := s.follow(s.ctx, publicKeys, s.applyPublic)
		s.fail(err)
	})
	return nil
}

// lockOpening acquires s.opening. It fails only if ctx is done while another call is still opening the store.
func (s *session) lockOpening(ctx context.Context) error {
	select {
	case s.opening <- struct{}{}:
		return nil
	default: // the select below would choose at random if ctx is already done
	}

	select {
	case s.opening <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w (another call of Join is still connecting): %w", rendezvous.ErrUnreachable, ctxerr.Of(ctx))
	}
}

// A movableStore is a client of a store that, if it is embedded, moves to another process when its own closes.
type movableStore interface {
	// Volunteer offers this process as the next server of the store, whenever willing returns true.
	Volunteer(willing func() bool)
	// Moved reports whether the store has left the address at which new clients look for it.
	Moved() bool
	// MovedTo reports whether the given launch rank has taken over the store, and has not shut it down.
	MovedTo(rank int) bool
}

// needsStore reports whether this process is willing to take over an embedded store. It is if it is a member
// of a group, or is cleaning up after its last one. A process that only waits in Join is not, so the store
// ends with the last group.
func (s *session) needsStore() bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	isMember := func(n *Node) bool { return n.m.joined() && !n.m.evicted() && (s.hadGroup || !n.m.aborted()) }
	endsRun := s.hadGroup && len(s.nodes) == 0 // see Node.depart
	return s.ctx.Err() == nil && (endsRun || slices.ContainsFunc(s.nodes, isMember))
}

// storeMoved reports whether opening the store again would lead to another one.
func (s *session) storeMoved() bool {
	store, ok := s.store.Store.(movableStore)
	return ok && s.owned && store.Moved()
}

// close ends the tasks, and with them the leases. It closes the store if the session owns it.
func (s *session) close(ctx context.Context) error {
	s.stop()
	s.tasks.wait()
	if s.owned {
		return s.store.CloseContext(ctx)
	}
	return nil
}

// fail records the permanent failure of the store, unless the session is closing.
func (s *session) fail(err error) {
	if err == nil || s.ctx.Err() != nil {
		return
	}

	// Warn only for a standalone store or etcd. An in-process store ends when the program closes it, and an
	// embedded store ends with its rank.
	if errors.Is(err, rendezvous.ErrLost) && !s.store.Embedded && !s.store.InProcess() {
		s.log.Warn("the rendezvous store is gone; the groups continue, but cannot recover from a failure", "cause", err)
	}

	s.process.retire(s)
	s.updateAll(func() {
		if s.err == nil {
			s.err = err
		}
	})
	s.stop()
}

// updateAll runs f under the lock and wakes all nodes.
func (s *session) updateAll(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
	for _, n := range s.nodes {
		n.wakeAll()
	}
}

// The pauses between two attempts of a call that the store has rejected.
const (
	minRetryDelay = 20 * time.Millisecond
	maxRetryDelay = 500 * time.Millisecond
)

// retry repeats call until it succeeds, ctx is done or the error is permanent. The store's client handles
// lost connections by itself, so the errors that are retried here are rejections, such as an exhausted quota.
// Those may last until an operator has acted.
//
// Some calls, such as a watch, do not return when they succeed. Such a call reports its success by calling
// recovered.
func (s *session) retry(ctx context.Context, call func(recovered func()) error) error {
	failing := false
	recovered := func() {
		if failing {
			failing = false
			succeeded := ctx.Err() == nil
			s.endRetry(succeeded)
		}
	}
	defer recovered()

	for delay := minRetryDelay; ; delay = min(2*delay, s.longestRetryDelay()) {
		err := call(recovered)
		if err == nil || ctx.Err() != nil {
			return err
		}
		if temporary := s.handleError(err); !temporary {
			return err
		}

		first := !failing
		s.noteRetry(err, first)
		failing = true
		sleep(ctx, s.sys, delay)
	}
}

// longestRetryDelay returns the limit for the pauses in retry. The coordinator gives up on a new member after half the
// peer timeout, so with a short timeout, a few long pauses would get a healthy process evicted.
func (s *session) longestRetryDelay() time.Duration {
	const attemptsPerTimeout = 20

	s.mu.Lock()
	defer s.mu.Unlock()
	limit := maxRetryDelay
	for _, n := range s.nodes {
		limit = min(limit, n.ttl/attemptsPerTimeout)
	}
	return max(limit, minRetryDelay)
}

// handleError reports whether a call that has failed with err should be repeated. It fails the session if
// the store denies access and has never granted it.
func (s *session) handleError(err error) (temporary bool) {
	if errors.Is(err, rendezvous.ErrDenied) {
		s.mu.Lock()
		accepted := s.accepted
		s.mu.Unlock()

		if !accepted { // the credentials are wrong, as opposed to being renewed
			s.fail(err)
		}
		return accepted
	}

	permanent := []error{rendezvous.ErrLost, rendezvous.ErrClosed, rendezvous.ErrLeaseExpired, errInvalidTxn}
	return !slices.ContainsFunc(permanent, func(target error) bool { return errors.Is(err, target) })
}

// noteRetry records the failure of a call. first is set if the call had not failed before.
func (s *session) noteRetry(err error, first bool) {
	var warn bool
	s.updateAll(func() {
		warn = s.retrying == 0
		s.retryErr = err
		if first {
			s.retrying++
		}
		for _, l := range s.leases { // the peers may be unable to get a lease
			l.patientUntil = s.sys.now().Add(l.ttl)
		}
	})
	if warn {
		s.log.Warn("the rendezvous store has failed a request; retrying, and membership changes wait meanwhile", "cause", err)
	}
}

// endRetry records that a call is no longer being repeated.
func (s *session) endRetry(succeeded bool) {
	var last bool
	s.updateAll(func() {
		s.retrying--
		last = s.retrying == 0
		if last {
			s.retryErr = nil
		}
	})
	if last && succeeded {
		s.log.Info("the rendezvous store accepts requests again")
	}
}

// hasStopped reports whether the client of the store has stopped for good. The session learns of that only after
// the last updates, which may hold a departure or an abort.
func (s *session) hasStopped() bool {
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := s.store.Get(canceled, allKeys)
	return errors.Is(err, rendezvous.ErrLost)
}

// get reads a key of l.
func (s *session) get(ctx context.Context, l lineage, key string) (kv rendezvous.KeyValue, err error) {
	err = s.retry(ctx, func(func()) (err error) {
		kv, err = s.store.Get(ctx, l.key(key))
		return err
	})
	return kv, err
}

// errInvalidTxn marks a transaction that no store accepts.
var errInvalidTxn = errors.New("membership: invalid transaction")

// send runs tx in l, and reports whether its conditions held.
func (s *session) send(ctx context.Context, l lineage, tx *txn) (bool, error) {
	tx = l.inStore(tx)
	if err := rendezvous.CheckTxn(tx.conds, tx.ops); err != nil {
		return false, fmt.Errorf("%w: %w", errInvalidTxn, err)
	}
	return s.store.Txn(ctx, tx.conds, tx.ops...)
}

// execute is like send, but repeats tx after a temporary error.
func (s *session) execute(ctx context.Context, l lineage, tx *txn) (ok bool, err error) {
	err = s.retry(ctx, func(func()) (err error) {
		ok, err = s.send(ctx, l, tx)
		return err
	})
	return ok, err
}

// list reads the lineages whose names start with prefix. It reads the public keys, which include the records,
// before the private ones. The private keys are then at least as new as the record, so if a later transaction
// finds the record unchanged, they belonged to its generation.
func (s *session) list(ctx context.Context, prefix string) (mirror, error) {
	public, _, err := s.store.List(ctx, publicKeys+prefix)
	if err != nil {
		return nil, err
	}
	private, _, err := s.store.List(ctx, privateKeys+prefix)
	return newMirror(append(public, private...)), err
}

// read returns the current state of l.
func (s *session) read(ctx context.Context, l lineage) (*view, error) {
	keys, err := s.list(ctx, string(l)+"/")
	if err != nil {
		return nil, err
	}
	return keys.view(l)
}

// follow passes the updates of the keys with the given prefix to apply, under the lock, until ctx is done
// or the store is gone.
func (s *session) follow(ctx context.Context, prefix string, apply func(rendezvous.Update)) error {
	return s.retry(ctx, func(recovered func()) error {
		for u, err := range s.store.Watch(ctx, prefix) {
			if err != nil {
				return err
			}
			recovered()

			// updateFollowing cancels a watch and clears its mirror under the lock. Checking ctx under the
			// same lock keeps a late update out of it.
			s.mu.Lock()
			if ctx.Err() == nil {
				apply(u)
			}
			s.mu.Unlock()
		}
		return nil
	})
}

func (s *session) applyPublic(u rendezvous.Update) {
	s.distribute(&s.public, u, (*Node).applyPublic)
}

func (s *session) applyAll(u rendezvous.Update) {
	s.distribute(&s.all, u, (*Node).applyAll)
}

// distribute advances keys by u, and passes to each node the part that concerns its lineage.
func (s *session) distribute(keys *mirror, u rendezvous.Update, apply func(*Node, rendezvous.Update)) {
	if u.Snapshot {
		*keys = newMirror(u.Put)
		for _, n := range s.nodes {
			apply(n, keys.snapshot(n.lineage))
		}
		return
	}

	changes := keys.apply(u)
	for _, n := range s.nodes {
		if change, ok := changes[n.lineage]; ok {
			apply(n, change)
		}
	}
}

// updateFollowing watches all keys while some node is coordinating. The caller holds s.mu.
func (s *session) updateFollowing() {
	needed := slices.ContainsFunc(s.nodes, func(n *Node) bool { return n.followsAll })
	following := s.stopFollowing != nil
	switch {
	case needed && !following:
		ctx, cancel := context.WithCancel(s.ctx)
		s.stopFollowing = cancel
		s.tasks.start(func() { _ = s.follow(ctx, allKeys, s.applyAll) }) // the other watch reports errors
	case following && !needed:
		s.stopFollowing()
		s.stopFollowing = nil
		s.all = nil
	}
}

// remove stops passing updates to n.
func (s *session) remove(n *Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nodes = slices.DeleteFunc(s.nodes, func(other *Node) bool { return other == n })
	s.updateFollowing()
}

// freeLineage returns the lineage for a new node that asks for slot in a group with the given name. A process
// may join several groups with the same name, which get the indexes 0, 1 and so on. The result is the first
// of these in which no healthy node of this process holds slot.
//
// If a failed node holds slot there, freeLineage marks that node as displaced and returns it, and the caller
// must make it leave. The caller holds s.mu.
func (s *session) freeLineage(name string, slot int) (l lineage, displaced *Node) {
	for index := 0; ; index++ {
		l = rootLineage(name, index)
		i := slices.IndexFunc(s.nodes, func(n *Node) bool {
			return n.lineage == l && n.m.self.Slot == slot && !n.displaced
		})
		if i < 0 {
			return l, nil
		}
		if holder := s.nodes[i]; holder.failed() {
			holder.displaced = true
			return l, holder
		}
	}
}

// A taskGroup is like a sync.WaitGroup, but starts and awaits its tasks through a system, so that the
// simulation can schedule them.
type taskGroup struct {
	sys system

	mu      sync.Mutex
	running int
	idle    chan struct{} // closed when running drops to 0
}

func (g *taskGroup) start(task func()) {
	g.mu.Lock()
	if g.running == 0 {
		g.idle = make(chan struct{})
	}
	g.running++
	g.mu.Unlock()

	g.sys.start(func() {
		task()

		g.mu.Lock()
		defer g.mu.Unlock()
		g.running--
		if g.running == 0 {
			close(g.idle)
		}
	})
}

// wait returns when no task is running.
func (g *taskGroup) wait() {
	g.mu.Lock()
	idle := g.idle
	g.mu.Unlock()

	if idle != nil {
		g.sys.wait(context.Background(), idle, time.Time{})
	}
}
