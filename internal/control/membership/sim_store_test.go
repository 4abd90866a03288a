package membership

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A simStore models a store that keeps its state across restarts. As the contract of rendezvous.Store
// allows, its clients repeat transactions, sometimes much later, and merge or restart watches.
type simStore struct {
	*simulation
	keys     map[string]rendezvous.KeyValue
	revision int64
	leases   []*simLease // by ID-1
	watches  []*simWatch

	down  bool // does not answer, and does not count the time
	full  bool // rejects new data
	flaky bool // fails some calls of every kind
	lost  bool // has ended with its rank

	emptySince time.Duration // when it has replaced another store; 0 for the first
	grantDelay time.Duration
	successor  *simProcess // serves an embedded store in place of launch rank 0
}

type simLease struct {
	holder  *simClient
	expired chan struct{}
	silent  time.Duration // since the last renewal
	dropped bool          // the holder no longer renews it
	ended   bool
}

type simWatch struct {
	client  *simClient
	prefix  string
	dirty   map[string]bool
	changed chan struct{}
	moved   bool // the store has moved, so the watch resumes with a snapshot
}

var errFull = errors.New("database space exceeded")

// leaseTick is the resolution of leases.
const leaseTick = simTimeout / 4

// expireLeases runs once per leaseTick.
func (s *simStore) expireLeases() {
	for i, l := range s.leases {
		if l.ended {
			continue
		}

		c := l.holder
		if !c.process.paused && c.disconnectedFor() >= simTimeout {
			l.drop()
		}
		l.silent += leaseTick
		if s.down || (c.Connected() && !c.process.paused && !l.dropped) {
			l.silent = 0
		}
		if l.silent >= simTimeout {
			s.revoke(rendezvous.LeaseID(i + 1))
		}
	}
	s.after(leaseTick, s.expireLeases)
}

func (l *simLease) drop() {
	if !l.dropped {
		l.dropped = true
		close(l.expired)
		l.holder.process.poke()
	}
}

func (s *simStore) revoke(id rendezvous.LeaseID) {
	l := s.leases[id-1]
	if l.ended {
		return
	}
	l.ended = true
	l.drop()

	s.revision++
	s.remove(func(kv rendezvous.KeyValue) bool { return kv.Lease == id })
}

// revokeAll ends the leases of a process, as a launcher does that has seen it exit.
func (s *simStore) revokeAll(c *simClient) {
	for i, l := range s.leases {
		if l.holder == c {
			s.revoke(rendezvous.LeaseID(i + 1))
		}
	}
}

func (s *simStore) remove(match func(rendezvous.KeyValue) bool) {
	for key, kv := range s.keys {
		if match(kv) {
			delete(s.keys, key)
			s.touch(key)
		}
	}
}

func (s *simStore) touch(key string) {
	for _, w := range s.watches {
		if strings.HasPrefix(key, w.prefix) {
			w.dirty[key] = true
			notify(w.changed)
			w.client.process.poke()
		}
	}
}

// handOver moves an embedded store to a volunteer, if there is one.
func (s *simStore) handOver() {
	volunteers := slices.DeleteFunc(s.live(), func(p *simProcess) bool { return p.client.willing == nil || !p.client.willing() })
	if len(volunteers) > 0 {
		s.successor = volunteers[s.rand.IntN(len(volunteers))]
		s.logf("the store moves to %v", s.successor)
		for _, w := range s.watches {
			w.moved = true
		}
		s.wakeWatches()
	}
}

// isFindable reports whether a new process would find the store.
func (s *simStore) isFindable() bool { return !s.lost && s.successor == nil }

// shutDown ends an embedded store.
func (s *simStore) shutDown() {
	s.lost = true
	s.wakeWatches()
}

// restartEmpty replaces the store with one that has no state.
func (s *simulation) restartEmpty() {
	s.store.shutDown()
	for _, l := range s.store.leases {
		l.drop()
	}
	s.store = &simStore{simulation: s, keys: map[string]rendezvous.KeyValue{}, emptySince: s.elapsed}
	s.after(leaseTick, s.store.expireLeases)
}

// wakeWatches makes every watch deliver an update, even if no key has changed.
func (s *simStore) wakeWatches() {
	for _, w := range s.watches {
		notify(w.changed)
		w.client.process.poke()
	}
}

func (s *simStore) txn(conds []rendezvous.Cond, ops []rendezvous.Op) (bool, error) {
	for _, op := range ops {
		if op.Kind == rendezvous.OpPut && s.full {
			return false, errFull
		}
		if op.Lease != 0 && s.leases[op.Lease-1].ended {
			return false, rendezvous.ErrLeaseExpired
		}
	}
	for _, c := range conds {
		if s.keys[c.Key].Revision != c.Revision {
			return false, nil
		}
	}

	s.revision++
	for _, op := range ops {
		s.observe(op)
		switch op.Kind {
		case rendezvous.OpPut:
			s.keys[op.Key] = rendezvous.KeyValue{Key: op.Key, Value: op.Value, Revision: s.revision, Lease: op.Lease}
			s.touch(op.Key)
		case rendezvous.OpDelete:
			delete(s.keys, op.Key)
			s.touch(op.Key)
		case rendezvous.OpDeletePrefix:
			s.remove(func(kv rendezvous.KeyValue) bool { return strings.HasPrefix(kv.Key, op.Key) })
		}
	}
	s.countTransaction()
	return true, nil
}

// registers reports whether op creates the key by which others see the lease of a member.
func (s *simStore) registers(op rendezvous.Op) bool {
	_, key, _ := splitKey(op.Key)
	return strings.HasPrefix(key, presencePrefix) && s.keys[op.Key].Revision == absent
}

func (s *simStore) list(prefix string) []rendezvous.KeyValue {
	var kvs []rendezvous.KeyValue
	for key, kv := range s.keys {
		if strings.HasPrefix(key, prefix) {
			kvs = append(kvs, kv)
		}
	}
	slices.SortFunc(kvs, func(a, b rendezvous.KeyValue) int { return strings.Compare(a.Key, b.Key) })
	return kvs
}

// A simClient is the connection of a process to the store. It implements rendezvous.Store.
type simClient struct {
	store   *simStore
	process *simProcess

	cut            bool // cannot reach the store
	disconnectedAt time.Duration
	willing        func() bool
}

func (c *simClient) Volunteer(willing func() bool) { c.willing = willing }
func (c *simClient) Moved() bool                   { return c.store.successor != nil }

// MovedTo returns false for a store that has ended, because a simulated store always ends in good order.
func (c *simClient) MovedTo(rank int) bool {
	return c.Moved() && c.store.successor.rank == rank && !c.store.lost
}

func (c *simClient) EmptySince() time.Time {
	if c.store.emptySince == 0 {
		return time.Time{}
	}
	return c.process.epoch.Add(c.store.emptySince)
}

func (c *simClient) DialSuccessor(ctx context.Context) (rdzv.Store, error) {
	p := c.process
	sleep(ctx, p, p.redialDelay+p.upTo(simStartDelay/2))
	return &simClient{store: p.sim.store, process: p}, ctxerr.Of(ctx)
}

func (c *simClient) Serves() bool {
	if c.Moved() {
		return c.store.successor == c.process
	}
	return c.store.embedded && c.process.rank == 0
}

func (c *simClient) Connected() bool {
	return !c.cut && !c.store.down && !c.store.lost && !c.process.dead && !c.process.host.down
}

// disconnectedFor must be called once per leaseTick.
func (c *simClient) disconnectedFor() time.Duration {
	if c.Connected() {
		c.disconnectedAt = c.store.elapsed
	}
	return c.store.elapsed - c.disconnectedAt
}

// travel waits while a message is on its way to or from the store.
func (c *simClient) travel(ctx context.Context) error {
	p := c.process
	sleep(ctx, p, c.store.latency())
	for ctx.Err() == nil && !c.Connected() && !c.store.lost {
		sleep(ctx, p, simTimeout/8+p.upTo(simTimeout/8))
	}
	return ctxerr.Of(ctx)
}

// randomError returns the error of a call or a watch, which is usually nil.
func (s *simStore) randomError() error {
	switch {
	case !s.flaky || !s.chance(4):
		return nil
	case s.chance(2) && !s.overlapping: // which a process that has just started would take for final
		return rendezvous.ErrDenied
	default:
		return errors.New("internal error")
	}
}

// call runs request at the store.
func (c *simClient) call(ctx context.Context, request func()) error {
	if err := c.travel(ctx); err != nil {
		return err
	}
	if c.store.lost {
		return rendezvous.ErrLost
	}
	if err := c.store.randomError(); err != nil {
		return err
	}
	request()
	return c.travel(ctx)
}

func (c *simClient) Get(ctx context.Context, key string) (kv rendezvous.KeyValue, err error) {
	err = c.call(ctx, func() { kv = c.store.keys[key] })
	return kv, err
}

func (c *simClient) List(ctx context.Context, prefix string) (kvs []rendezvous.KeyValue, revision int64, err error) {
	err = c.call(ctx, func() {
		kvs = c.store.list(prefix)
		revision = c.store.revision
	})
	return kvs, revision, err
}

func (c *simClient) Txn(ctx context.Context, conds []rendezvous.Cond, ops ...rendezvous.Op) (ok bool, err error) {
	s := c.store
	s.check(rendezvous.CheckTxn(conds, ops) == nil, "invalid transaction")
	if s.bug != nil {
		conds = s.bug(conds, ops)
	}

	callErr := c.call(ctx, func() {
		if s.chance(20) { // the response is lost, so the client tries again
			_, _ = s.txn(conds, ops)
		}
		ok, err = s.txn(conds, ops)
		if errors.Is(err, errFull) && s.overlapping && s.registers(ops[0]) {
			c.process.suspect = true // as in Grant
		}
		if s.chance(10) { // the first attempt was delayed instead
			s.after(s.upTo(simTimeout>>s.rand.IntN(10)), func() {
				if s == s.simulation.store {
					_, _ = s.txn(conds, ops)
				}
			})
		}
	})
	if callErr != nil {
		return false, callErr
	}
	return ok, err
}

func (c *simClient) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	return func(yield func(rendezvous.Update, error) bool) {
		s := c.store
		w := &simWatch{client: c, prefix: prefix, dirty: map[string]bool{}, changed: make(chan struct{}, 1)}
		s.watches = append(s.watches, w)
		defer func() { s.watches = slices.DeleteFunc(s.watches, func(other *simWatch) bool { return other == w }) }()

		for snapshot := true; ; snapshot = s.chance(30) {
			final := s.lost
			u := w.collect(snapshot || w.moved)
			w.moved = false
			if err := cmp.Or(c.travel(ctx), s.randomError()); err != nil {
				yield(rendezvous.Update{}, err)
				return
			}
			if !yield(u, nil) {
				return
			}
			if final {
				yield(rendezvous.Update{}, rendezvous.ErrLost)
				return
			}
			c.process.wait(ctx, w.changed, time.Time{})
		}
	}
}

// collect returns the changes since the last call.
func (w *simWatch) collect(snapshot bool) rendezvous.Update {
	defer clear(w.dirty)
	s := w.client.store
	if snapshot {
		return rendezvous.Update{Snapshot: true, Put: s.list(w.prefix)}
	}

	var u rendezvous.Update
	for _, key := range slices.Sorted(maps.Keys(w.dirty)) {
		if kv, exists := s.keys[key]; exists {
			u.Put = append(u.Put, kv)
		} else {
			u.Deleted = append(u.Deleted, key)
		}
	}
	return u
}

func (c *simClient) Grant(ctx context.Context, _ time.Duration) (lease rendezvous.Lease, err error) {
	s := c.store
	if s.grantDelay > 0 {
		sleep(ctx, c.process, s.grantDelay)
	}

	l := &simLease{holder: c, expired: make(chan struct{})}
	callErr := c.call(ctx, func() {
		if s.full {
			c.process.suspect = true // which is as if it were cut off
			err = errFull
			return
		}
		s.leases = append(s.leases, l)
		c.disconnectedAt = s.elapsed
		lease = rendezvous.Lease{ID: rendezvous.LeaseID(len(s.leases)), Expired: l.expired}
	})
	if callErr != nil {
		l.drop()
		return rendezvous.Lease{}, callErr
	}
	return lease, err
}

func (c *simClient) Revoke(ctx context.Context, id rendezvous.LeaseID) error {
	return c.call(ctx, func() { c.store.revoke(id) })
}

func (c *simClient) InProcess() bool { return false }
func (c *simClient) Close() error    { return nil }

// load returns the number of leases that c renews, and of its watches.
func (c *simClient) load() (leases, watches int) {
	for _, l := range c.store.leases {
		if l.holder == c && !l.dropped {
			leases++
		}
	}
	for _, w := range c.store.watches {
		if w.client == c {
			watches++
		}
	}
	return leases, watches
}
