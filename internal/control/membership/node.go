package membership

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// ErrStoreLost indicates that the membership cannot change because the store is gone.
var ErrStoreLost = errors.New("membership changes need the rendezvous store; to survive the loss of any rank, " +
	"run a standalone store (ringo store, RINGO_STORE=ringo://HOST:PORT) or etcd (RINGO_STORE=etcd://HOST:PORT)")

var errLeft = errors.New("this rank has left the group")

// Config configures a [Node].
type Config struct {
	// Store is owned by the caller. If it is nil, the node opens the store that Launch specifies.
	Store rendezvous.Store
	// Launch also supplies the rank and the world size.
	Launch rendezvous.Launch
	// Name identifies the lineage within the job.
	Name string
	// PeerTimeout is the TTL of the lease, from which all other intervals derive.
	PeerTimeout time.Duration
	Log         *slog.Logger
}

// A Node takes part in one lineage by connecting the state machine to the store and the clock. At most
// one call of Next, AllGather or Agree may be in progress; all other methods are safe for concurrent
// use.
//
// These goroutines run until the node stops, which it does when it leaves, is evicted or loses the store:
//
//	watch          store -> the machine's views; one per view
//	keepLease      store -> the machine's lease
//	drive          the machine's transactions -> store
//	checkLiveness  notices outages of this process, and exits of its local peers
//
// Goroutines and callers change the machine with update, which wakes drive and all calls of wait.
type Node struct {
	*session
	prefix      string // of the lineage's keys
	childPrefix string // of the lineages of all subgroups that descend from the same Join
	ttl         time.Duration
	log         *slog.Logger

	ctx   context.Context // canceled when the node stops
	stop  context.CancelFunc
	tasks sync.WaitGroup
	wake  chan struct{} // an input of the machine has changed
	leave sync.Once

	// mu guards the fields below, except m.self, which is constant. It is never held during a call of
	// the store.
	mu           sync.Mutex
	m            machine
	changed      chan struct{} // closed and replaced whenever the result of a wait may have changed
	err          error         // the permanent failure of the store
	unreachable  error         // set while the store grants no lease
	lastAlive    time.Time     // when this process was last seen running and connected
	patientUntil time.Time     // the end of timers.patient
}

// Open starts a node that asks to join the lineage. Call [Node.Next] to wait for admission.
func Open(ctx context.Context, c Config) (*Node, error) {
	s, err := acquire(ctx, &c)
	if err != nil {
		return nil, err
	}

	host, _ := os.Hostname()
	self := Member{
		ID:           rand.Text()[:16],
		Slot:         c.Launch.Rank,
		WorldSize:    c.Launch.WorldSize,
		LaunchRank:   c.Launch.Rank,
		Host:         cmp.Or(host, "unknown host"),
		PID:          os.Getpid(),
		PIDNamespace: hostinfo.PIDNamespace(),
		HostsStore:   s.store.IsServer,
	}
	n := newNode(s, c.PeerTimeout, c.Log, self)

	displaced := s.addRoot(n, c.Name)
	if displaced != nil {
		// It holds the slot that n is about to request.
		displaced.Leave(0)
	}
	n.start()
	return n, nil
}

// Child starts a node with the same member ID in a new lineage. name must be unique and contain no slash.
func (n *Node) Child(name string, rank, size int) *Node {
	self := n.m.self
	self.Slot = rank
	self.WorldSize = size

	n.retain() // released by the child's Close
	child := newNode(n.session, n.ttl, n.log, self)
	child.prefix = n.childPrefix + name + "/"
	child.childPrefix = n.childPrefix
	child.start()
	return child
}

func newNode(s *session, ttl time.Duration, log *slog.Logger, self Member) *Node {
	n := &Node{
		session:   s,
		ttl:       ttl,
		log:       log,
		m:         newMachine(self),
		wake:      make(chan struct{}, 1),
		changed:   make(chan struct{}),
		lastAlive: time.Now(),
	}
	n.ctx, n.stop = context.WithCancel(context.Background())
	return n
}

// isChild reports whether n was created by Child rather than Open.
func (n *Node) isChild() bool { return strings.HasPrefix(n.prefix, n.childPrefix) }

func (n *Node) start() {
	n.tasks.Go(func() { // unlike the spawned tasks, it reports the loss of the store
		err := n.watch(n.ctx, &n.m.public, publicPrefix)
		n.storeFailed(err)
	})
	n.spawn(func() error { return n.watch(n.ctx, &n.m.own, presencePrefix+n.m.self.ID) })
	n.spawn(n.keepLease)
	n.spawn(n.drive)
	n.spawn(n.checkLiveness)
}

// spawn runs a task whose failure stops the node. The loss of the store is left to the watch of the
// public keys, which first delivers the final updates.
func (n *Node) spawn(task func() error) {
	n.tasks.Go(func() {
		if err := task(); !errors.Is(err, rendezvous.ErrLost) {
			n.storeFailed(err)
		}
	})
}

// storeFailed stops the node with the result of a task, unless that is nil or the node has stopped.
func (n *Node) storeFailed(err error) {
	if err == nil || n.ctx.Err() != nil {
		return
	}

	if errors.Is(err, rendezvous.ErrLost) {
		n.retire()
	}
	n.update(func() {
		if n.err == nil {
			n.err = err
		}
	})
	n.stop()
}

// update runs f under the lock and wakes the driver and all waiters.
func (n *Node) update(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()

	close(n.changed)
	n.changed = make(chan struct{})
	select {
	case n.wake <- struct{}{}:
	default: // a wakeup is already pending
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
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// lost returns the error that ends all waits for the store, or nil. An embedded store counts as lost
// after the peer timeout, like the rank that runs it. The caller holds n.mu.
func (n *Node) lost() error {
	switch {
	case n.err != nil:
		return fmt.Errorf("%w: %w", n.err, ErrStoreLost)
	case n.unreachable != nil && n.store.Embedded && n.m.joined():
		return fmt.Errorf("%w: %w", n.unreachable, ErrStoreLost)
	case n.m.left:
		return errLeft
	}
	return nil
}

// failed reports whether the node has been evicted or its generation aborted.
func (n *Node) failed() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.m.evicted() || (n.m.joined() && n.m.aborted())
}

// watch keeps v up to date until ctx is done.
func (n *Node) watch(ctx context.Context, v *view, prefix string) error {
	for u, err := range n.store.Watch(ctx, n.prefix+prefix) {
		n.update(func() {
			// drive cancels the watch of m.all and clears that view under the lock. Checking ctx under
			// the same lock keeps a late update out of it.
			if err == nil && ctx.Err() == nil {
				err = v.apply(n.prefix, u)
			}
		})
		if err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

// keepLease holds a lease until the node stops, replacing it whenever it expires.
func (n *Node) keepLease() error {
	expired := false // an earlier lease has expired
	for {
		lease, err := n.grant(expired)
		if err != nil {
			return err
		}
		n.update(func() {
			n.m.setLease(lease.ID)
			n.unreachable = nil
			if expired {
				// The peers may have lost their leases for the same reason.
				n.patientUntil = time.Now().Add(n.ttl)
			}
		})

		select {
		case <-lease.Expired:
			expired = true
			n.update(func() { n.m.setLease(0) })
		case <-n.ctx.Done():
			n.revoke(lease.ID)
			return nil
		}
	}
}

// revoke ends a lease. During an outage it continues in the background, because the client would
// otherwise renew the lease after reconnecting.
func (n *Node) revoke(id rendezvous.LeaseID) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*n.ttl)
	go func() {
		defer cancel()
		_ = n.store.Revoke(ctx, id) // on failure, the lease has expired
	}()

	select {
	case <-ctx.Done(): // Revoke has returned or timed out
	case <-time.After(diagnosisTimeout):
	}
}

// grant obtains a lease. After an expiry, a slow response means that the store is unreachable, rather
// than that this process was suspended.
func (n *Node) grant(expired bool) (rendezvous.Lease, error) {
	if !expired {
		return n.store.Grant(n.ctx, n.ttl)
	}

	ctx, cancel := context.WithTimeout(n.ctx, n.ttl/10)
	defer cancel()
	lease, err := n.store.Grant(ctx, n.ttl)
	timedOut := err != nil && ctx.Err() != nil
	if !timedOut {
		return lease, err
	}

	n.update(func() { n.unreachable = fmt.Errorf("%w for %v", rendezvous.ErrUnreachable, n.ttl) })
	return n.store.Grant(n.ctx, n.ttl)
}

// Unless they are staggered, the departures at the end of a job cause O(n²) messages.
const (
	claimDelayPerRank   = 5 * time.Millisecond
	minSummaryDelay     = 10 * time.Millisecond
	summaryDelayPerRank = time.Millisecond
)

// role is the state that drive keeps about the coordinator's role.
type role struct {
	stopWatching func()    // ends the watch of the whole lineage; nil unless coordinating
	claimAt      time.Time // when to claim the role; zero unless it is vacant
	summaryAt    time.Time // the earliest time to publish further departures
}

// drive executes the machine's transactions.
func (n *Node) drive() error {
	var r role
	for {
		n.mu.Lock()
		now := time.Now()
		summaryDelay := minSummaryDelay + time.Duration(len(n.m.current.Members))*summaryDelayPerRank
		n.updateRole(&r, now, summaryDelay)
		n.noteOutage(now)
		tx := n.m.step(timers{
			deferClaim:   now.Before(r.claimAt),
			deferSummary: now.Before(r.summaryAt),
			patient:      now.Before(n.patientUntil),
		})
		evicted := n.m.evicted()
		timer := earliest(now, r.claimAt, r.summaryAt, n.patientUntil)
		n.mu.Unlock()

		if evicted {
			n.stop() // release the lease
		}
		if tx != nil {
			if err := n.submit(tx); err != nil {
				return err
			}
			if tx.key() == summaryKey {
				r.summaryAt = time.Now().Add(summaryDelay)
			}
		}

		// Whether or not tx succeeded, a watch will report a change of the keys it depended on.
		select {
		case <-n.wake:
		case <-timer:
		case <-n.ctx.Done():
			return nil
		}
	}
}

// updateRole watches the whole lineage while this node is the coordinator, and schedules a claim while
// nobody is. The caller holds n.mu.
func (n *Node) updateRole(r *role, now time.Time, summaryDelay time.Duration) {
	watching := r.stopWatching != nil
	switch {
	case n.m.coordinating() && !watching:
		r.stopWatching = n.watchAll()
		r.summaryAt = now.Add(summaryDelay)
	case !n.m.coordinating() && watching:
		r.stopWatching()
		r.stopWatching = nil
		n.m.all = view{}
	}

	switch {
	case n.m.public.coordinator.exists():
		r.claimAt = time.Time{}
	case r.claimAt.IsZero():
		// Lower ranks go first. A participant without a rank (-1) claims at once.
		delay := time.Duration(n.m.rank()) * claimDelayPerRank
		r.claimAt = now.Add(min(delay, n.ttl/20))
	}
}

// watchAll keeps the view of the whole lineage up to date until stop is called.
func (n *Node) watchAll() (stop func()) {
	ctx, cancel := context.WithCancel(n.ctx)
	n.spawn(func() error { return n.watch(ctx, &n.m.all, "") })
	return cancel
}

// earliest returns a channel that fires at the first of times that is after now, or nil.
func earliest(now time.Time, times ...time.Time) <-chan time.Time {
	var first time.Time
	for _, t := range times {
		if t.After(now) && (first.IsZero() || t.Before(first)) {
			first = t
		}
	}
	if first.IsZero() {
		return nil
	}
	return time.After(first.Sub(now))
}

// submit executes a transaction of the state machine and reports its success to it.
func (n *Node) submit(tx *txn) error {
	if tx.key() == abortKey {
		// A host that can send but not receive would accuse its healthy peers. A read stops it here.
		kv, err := n.store.Get(n.ctx, n.prefix+abortKey)
		if err != nil {
			return err
		}
		if kv.Revision != absent {
			return nil // another abort was first
		}
	}

	ok, err := n.execute(n.ctx, n.prefix, tx)
	if ok {
		n.applied(tx)
	}
	if errors.Is(err, rendezvous.ErrLeaseExpired) {
		return nil // keepLease replaces it
	}
	return err
}

// applied handles the store's acknowledgment of tx.
func (n *Node) applied(tx *txn) {
	// update would wake drive, which would repeat tx because the views do not show its effect yet.
	n.mu.Lock()
	n.m.applied(tx)
	left := n.m.left
	n.mu.Unlock()

	if left {
		n.update(func() {}) // wakes Leave
	}
	if tx.key() == recordKey {
		n.tasks.Go(func() { n.sweepChildren(n.ctx) })
	}
}

// execute runs tx in the lineage with the given prefix, and reports whether its conditions held.
func (n *Node) execute(ctx context.Context, prefix string, tx *txn) (bool, error) {
	var absolute txn
	for _, c := range tx.conds {
		absolute.when(prefix+c.Key, c.Revision)
	}
	for _, op := range tx.ops {
		op.Key = prefix + op.Key
		absolute.ops = append(absolute.ops, op)
	}
	return n.store.Txn(ctx, absolute.conds, absolute.ops...)
}

// noteOutage gives the peers a full timeout to register again if this process was suspended or
// disconnected for so long that their leases may have expired for the same reason. The caller holds n.mu.
func (n *Node) noteOutage(now time.Time) {
	if now.Sub(n.lastAlive) > n.ttl/2 {
		n.patientUntil = now.Add(n.ttl)
	}
}

// checkLiveness notices outages and revokes the leases of members whose processes have exited on this host.
// Each member checks its local successors up to the first live one.
func (n *Node) checkLiveness() error {
	ticker := time.NewTicker(n.livenessInterval(n.m.self.WorldSize))
	defer ticker.Stop()

	var recordID uint64 // of the record that successors comes from
	var successors []*Member
	for {
		select {
		case <-ticker.C:
		case <-n.ctx.Done():
			return nil
		}

		connected := n.store.Connected()
		n.mu.Lock()
		n.noteOutage(time.Now()) // first, because it measures the time since lastAlive
		if connected {
			n.lastAlive = time.Now()
		}
		// A coordinator outside the record checks as well: the members may belong to a crashed run,
		// whose leases delay the next one.
		record := &n.m.public.record.value
		if record.ID != recordID && (n.m.inRecord() || n.m.coordinating()) {
			recordID = record.ID
			successors = localSuccessors(record, &n.m.self)
			ticker.Reset(n.livenessInterval(len(successors)))
		}
		n.mu.Unlock()

		for len(successors) > 0 && hostinfo.Exited(successors[0].PID) {
			if err := n.revokeLeaseOf(successors[0]); err != nil {
				return err
			}
			successors = successors[1:]
		}
	}
}

// revokeLeaseOf ends the lease of another member, if it still has one.
func (n *Node) revokeLeaseOf(m *Member) error {
	kv, err := n.store.Get(n.ctx, n.prefix+presencePrefix+m.ID)
	if err != nil || kv.Lease == 0 {
		return err
	}
	return n.store.Revoke(n.ctx, kv.Lease)
}

// livenessInterval grows with the number of processes that may share this host, to limit its wakeups.
func (n *Node) livenessInterval(processes int) time.Duration {
	interval := max(250*time.Millisecond, time.Duration(processes)*10*time.Millisecond)
	interval = min(interval, n.ttl/4) // noteOutage takes a gap of half the TTL for an outage
	return max(interval, time.Millisecond)
}

// localSuccessors returns the members after self, cyclically, whose processes self can observe.
func localSuccessors(r *Record, self *Member) []*Member {
	var local []*Member
	first := r.Rank(self.ID) + 1 // 0 if self is not a member
	for i := range r.Members {
		m := &r.Members[(first+i)%len(r.Members)]
		sameNamespace := m.PIDNamespace != "" && m.PIDNamespace == self.PIDNamespace && m.Host == self.Host
		if sameNamespace && m.PID != self.PID {
			local = append(local, m)
		}
	}
	return local
}

// Leave announces that this member departs after the given number of collectives, and stops the node.
// If the store does not respond within the peer timeout, the others see a failure instead. Only the
// first call has an effect.
func (n *Node) Leave(collectives uint64) { n.LeaveContext(context.Background(), collectives) }

// LeaveContext is like Leave, but also stops waiting for the store when ctx is done.
func (n *Node) LeaveContext(ctx context.Context, collectives uint64) {
	n.leave.Do(func() { n.depart(ctx, collectives) })
}

func (n *Node) depart(ctx context.Context, collectives uint64) {
	timeout := n.ttl
	n.update(func() {
		n.m.leaving = &Departure{Collectives: collectives}
		if n.m.aborted() { // there are no operations left to protect
			timeout = min(timeout, diagnosisTimeout)
		}
	})
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// Stopping revokes the lease. Unless the departure is stored by then, the others see a failure. A
	// store that is known to be unreachable ends the wait at once.
	err := n.wait(ctx, func() (bool, error) { return n.m.finished(), n.unreachable })
	n.stop()
	n.tasks.Wait()
	n.update(func() { n.m.left = true }) // ends all waits, even if the announcement failed
	n.removeRoot(n)

	// The last member deletes the lineage. The node's goroutines have ended, so the views are constant.
	if err == nil && n.m.joined() && n.mayBeLast(ctx) {
		n.sweep(ctx, n.prefix, func(string) string { return n.prefix })
		n.sweepChildren(ctx)
	}
}

// Close leaves if necessary and releases the store. An embedded store ends with its process's last node.
func (n *Node) Close() error {
	n.Leave(0)
	return n.release()
}

// mayBeLast samples the other members, so that few of them have to list all keys when they leave. The
// node must have stopped.
func (n *Node) mayBeLast(ctx context.Context) bool {
	members := n.m.public.record.value.Members
	rank := n.m.rank()
	for distance := len(members) / 2; distance > 0; distance /= 2 {
		other := &members[(rank+distance)%len(members)]
		kv, err := n.store.Get(ctx, n.prefix+presencePrefix+other.ID)
		if err != nil || kv.Revision != absent {
			return false
		}
	}
	return true
}

// sweepChildren deletes the subgroups whose last member crashed. Only a root node does so.
func (n *Node) sweepChildren(ctx context.Context) {
	if n.isChild() {
		return
	}
	// A child's keys start with childPrefix + name + "/".
	n.sweep(ctx, n.childPrefix, func(key string) string {
		slash := strings.IndexByte(key[len(n.childPrefix):], '/')
		return key[:len(n.childPrefix)+slash+1]
	})
}

// sweep deletes the abandoned lineages under prefix. lineageOf returns the prefix of a key's lineage.
// sweep ignores errors, since leftovers are harmless.
func (n *Node) sweep(ctx context.Context, prefix string, lineageOf func(key string) string) {
	kvs, _, _ := n.store.List(ctx, prefix)
	byLineage := map[string][]rendezvous.KeyValue{}
	for _, kv := range kvs {
		lineage := lineageOf(kv.Key)
		byLineage[lineage] = append(byLineage[lineage], kv)
	}

	for lineage, kvs := range byLineage {
		var v view
		if err := v.apply(lineage, rendezvous.Update{Put: kvs}); err != nil {
			continue
		}
		if tx := v.cleanUp(); tx != nil {
			_, _ = n.execute(ctx, lineage, tx)
		}
	}
}
