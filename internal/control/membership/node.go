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

	mu           sync.Mutex
	m            machine
	changed      chan struct{} // closed and replaced whenever the result of a wait may have changed
	err          error         // the permanent failure of the store
	unreachable  error         // set while the store grants no lease
	lastAlive    time.Time     // when this process was last seen running and connected
	patientUntil time.Time
}

// Open starts a node that asks to join the lineage. Call [Node.Next] to wait for admission.
func Open(ctx context.Context, c Config) (*Node, error) {
	s, err := acquire(ctx, &c)
	if err != nil {
		return nil, err
	}
	host, _ := os.Hostname()
	n := newNode(s, c.PeerTimeout, c.Log, Member{
		ID: rand.Text()[:16], Slot: c.Launch.Rank, WorldSize: c.Launch.WorldSize, LaunchRank: c.Launch.Rank,
		Host: cmp.Or(host, "unknown host"), PID: os.Getpid(), PIDNamespace: hostinfo.PIDNamespace(), HostsStore: s.store.IsServer,
	})
	if displaced := s.addRoot(n, c.Name); displaced != nil {
		displaced.Leave(0)
	}
	n.start()
	return n, nil
}

// Child starts a node with the same member ID in a new lineage. name must be unique and contain no slash.
func (n *Node) Child(name string, rank, size int) *Node {
	self := n.m.self
	self.Slot, self.WorldSize = rank, size
	n.retain()
	child := newNode(n.session, n.ttl, n.log, self)
	child.prefix, child.childPrefix = n.childPrefix+name+"/", n.childPrefix
	child.start()
	return child
}

func newNode(s *session, ttl time.Duration, log *slog.Logger, self Member) *Node {
	n := &Node{
		session: s, ttl: ttl, log: log, m: newMachine(self),
		wake: make(chan struct{}, 1), changed: make(chan struct{}), lastAlive: time.Now(),
	}
	n.ctx, n.stop = context.WithCancel(context.Background())
	return n
}

func (n *Node) start() {
	n.tasks.Go(func() { n.storeFailed(n.watch(n.ctx, &n.m.public, publicPrefix)) })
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

func (n *Node) storeFailed(err error) {
	if err == nil || n.ctx.Err() != nil {
		return
	}
	if errors.Is(err, rendezvous.ErrLost) {
		n.retire()
	}
	n.update(func() { n.err = cmp.Or(n.err, err) })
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
	default:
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
		changed := n.changed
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
// after the peer timeout, like the rank that runs it.
func (n *Node) lost() error {
	switch {
	case n.err != nil:
		return fmt.Errorf("%w: %w", n.err, ErrStoreLost)
	case n.unreachable != nil && n.store.Embedded && n.m.current.ID != 0:
		return fmt.Errorf("%w: %w", n.unreachable, ErrStoreLost)
	case n.m.left:
		return errLeft
	}
	return nil
}

func (n *Node) failed() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.m.evicted() || n.m.current.ID != 0 && (n.m.public.abort.exists() || n.m.failure != nil)
}

// watch keeps v up to date until ctx is done.
func (n *Node) watch(ctx context.Context, v *view, prefix string) error {
	for u, err := range n.store.Watch(ctx, n.prefix+prefix) {
		n.update(func() {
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
	for expired := false; ; expired = true {
		lease, err := n.grant(expired)
		if err != nil {
			return err
		}
		n.update(func() {
			n.m.setLease(lease.ID)
			if n.unreachable = nil; expired {
				n.patientUntil = time.Now().Add(n.ttl)
			}
		})
		select {
		case <-lease.Expired:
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
	case <-ctx.Done():
	case <-time.After(diagnosisTimeout):
	}
}

// grant obtains a lease. After an expiry, a slow response means that the store is unreachable, rather
// than that this process was suspended.
func (n *Node) grant(expired bool) (rendezvous.Lease, error) {
	if expired {
		ctx, cancel := context.WithTimeout(n.ctx, n.ttl/10)
		defer cancel()
		if lease, err := n.store.Grant(ctx, n.ttl); err == nil || ctx.Err() == nil {
			return lease, err
		}
		n.update(func() { n.unreachable = fmt.Errorf("%w for %v", rendezvous.ErrUnreachable, n.ttl) })
	}
	return n.store.Grant(n.ctx, n.ttl)
}

// Unless they are staggered, the departures at the end of a job cause O(n²) messages.
const (
	claimDelayPerRank   = 5 * time.Millisecond
	summaryDelayPerRank = time.Millisecond
)

// drive executes the machine's transactions.
func (n *Node) drive() error {
	var stopWatching func() // the whole lineage
	var claimAt, summaryAt time.Time
	for {
		n.mu.Lock()
		m, now := &n.m, time.Now()
		summaryDelay := time.Duration(10+len(m.current.Members)) * summaryDelayPerRank
		if m.coordinating() && stopWatching == nil {
			stopWatching, summaryAt = n.watchAll(), now.Add(summaryDelay)
		} else if !m.coordinating() && stopWatching != nil {
			stopWatching()
			stopWatching, m.all = nil, view{}
		}
		if m.public.coordinator.exists() {
			claimAt = time.Time{}
		} else if claimAt.IsZero() {
			claimAt = now.Add(min(time.Duration(m.rank())*claimDelayPerRank, n.ttl/20))
		}
		n.noteOutage(now)
		t := m.step(timers{deferClaim: now.Before(claimAt), deferSummary: now.Before(summaryAt), patient: now.Before(n.patientUntil)})
		evicted, timer := m.evicted(), earliest(now, claimAt, summaryAt, n.patientUntil)
		n.mu.Unlock()
		if evicted {
			n.stop() // release the lease
		}
		if t != nil {
			if err := n.submit(t); err != nil {
				return err
			}
			if t.key() == summaryKey {
				summaryAt = time.Now().Add(summaryDelay)
			}
		}
		// Whether or not t succeeded, a watch will report a change of the keys it depended on.
		select {
		case <-n.wake:
		case <-timer:
		case <-n.ctx.Done():
			return nil
		}
	}
}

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
func (n *Node) submit(t *txn) error {
	if t.key() == abortKey {
		// A host that can send but not receive would accuse its healthy peers. A read stops it here.
		if kv, err := n.store.Get(n.ctx, n.prefix+abortKey); err != nil || kv.Revision != 0 {
			return err
		}
	}
	ok, err := n.execute(n.ctx, n.prefix, t)
	if ok {
		n.mu.Lock()
		n.m.applied(t)
		left := n.m.left
		n.mu.Unlock()
		if left {
			n.update(func() {}) // wakes Leave
		}
		if t.key() == recordKey {
			n.tasks.Go(func() { n.sweepChildren(n.ctx) })
		}
	}
	if errors.Is(err, rendezvous.ErrLeaseExpired) {
		return nil // keepLease replaces it
	}
	return err
}

func (n *Node) execute(ctx context.Context, prefix string, t *txn) (bool, error) {
	var abs txn
	for _, c := range t.conds {
		abs.when(prefix+c.Key, c.Revision)
	}
	for _, o := range t.ops {
		o.Key = prefix + o.Key
		abs.ops = append(abs.ops, o)
	}
	return n.store.Txn(ctx, abs.conds, abs.ops...)
}

// noteOutage gives the peers a full timeout to register again if this process was suspended or
// disconnected for so long that their leases may have expired for the same reason.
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
	var record uint64
	var successors []*Member
	for {
		select {
		case <-ticker.C:
		case <-n.ctx.Done():
			return nil
		}
		connected := n.store.Connected()
		n.mu.Lock()
		if n.noteOutage(time.Now()); connected {
			n.lastAlive = time.Now()
		}
		if r := &n.m.public.record.value; r.ID != record && (n.m.rank() >= 0 || n.m.coordinating()) {
			record, successors = r.ID, localSuccessors(r, &n.m.self)
			ticker.Reset(n.livenessInterval(len(successors)))
		}
		n.mu.Unlock()
		for ; len(successors) > 0 && hostinfo.Exited(successors[0].PID); successors = successors[1:] {
			kv, err := n.store.Get(n.ctx, n.prefix+presencePrefix+successors[0].ID)
			if err == nil && kv.Lease != 0 {
				err = n.store.Revoke(n.ctx, kv.Lease)
			}
			if err != nil {
				return err
			}
		}
	}
}

// livenessInterval grows with the number of processes that may share this host, to limit its wakeups.
func (n *Node) livenessInterval(processes int) time.Duration {
	interval := max(250*time.Millisecond, time.Duration(processes)*10*time.Millisecond)
	return max(min(interval, n.ttl/4), time.Millisecond)
}

// localSuccessors returns the members after self, cyclically, whose processes self can observe.
func localSuccessors(r *Record, self *Member) (local []*Member) {
	first := r.Rank(self.ID) + 1
	for i := range r.Members {
		m := &r.Members[(first+i)%len(r.Members)]
		if m.PIDNamespace != "" && m.PIDNamespace == self.PIDNamespace && m.Host == self.Host && m.PID != self.PID {
			local = append(local, m)
		}
	}
	return local
}

// Leave announces that this member departs after the given number of collectives, and stops the node.
// If the store does not respond within the peer timeout, the others see a failure instead. Only the
// first call has an effect.
func (n *Node) Leave(collectives uint64) {
	n.leave.Do(func() {
		timeout := n.ttl
		n.update(func() {
			n.m.leaving = &Departure{Collectives: collectives}
			if n.m.failure != nil || n.m.public.abort.exists() { // there are no operations left to protect
				timeout = min(timeout, diagnosisTimeout)
			}
		})
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		err := n.wait(ctx, func() (bool, error) { return n.m.finished(), n.unreachable })
		n.stop()
		n.tasks.Wait()
		n.update(func() { n.m.left = true })
		n.removeRoot(n)
		if err == nil && n.m.current.ID != 0 && n.mayBeLast(ctx) {
			n.sweep(ctx, n.prefix, func(string) string { return n.prefix })
			n.sweepChildren(ctx)
		}
	})
}

// Close leaves if necessary and releases the store. An embedded store ends with its process's last node.
func (n *Node) Close() error {
	n.Leave(0)
	return n.release()
}

// mayBeLast samples the other members, so that few of them have to list all keys when they leave.
func (n *Node) mayBeLast(ctx context.Context) bool {
	members, rank := n.m.public.record.value.Members, n.m.rank()
	for d := len(members) / 2; d > 0; d /= 2 {
		kv, err := n.store.Get(ctx, n.prefix+presencePrefix+members[(rank+d)%len(members)].ID)
		if err != nil || kv.Revision != 0 {
			return false
		}
	}
	return true
}

// sweepChildren deletes the subgroups whose last member crashed. Only a root node does so.
func (n *Node) sweepChildren(ctx context.Context) {
	if !strings.HasPrefix(n.prefix, n.childPrefix) {
		n.sweep(ctx, n.childPrefix, func(key string) string {
			return key[:len(n.childPrefix)+strings.IndexByte(key[len(n.childPrefix):], '/')+1]
		})
	}
}

// sweep deletes the abandoned lineages under prefix. It ignores errors, since leftovers are harmless.
func (n *Node) sweep(ctx context.Context, prefix string, lineageOf func(key string) string) {
	kvs, _, _ := n.store.List(ctx, prefix)
	lineages := map[string][]rendezvous.KeyValue{}
	for _, kv := range kvs {
		lineages[lineageOf(kv.Key)] = append(lineages[lineageOf(kv.Key)], kv)
	}
	for prefix, kvs := range lineages {
		var v view
		if v.apply(prefix, rendezvous.Update{Put: kvs}) != nil {
			continue
		}
		if t := v.cleanUp(); t != nil {
			_, _ = n.execute(ctx, prefix, t)
		}
	}
}
