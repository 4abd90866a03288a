package membership

// A store that restarts without its state no longer knows that a job is running. The members cannot continue their
// lineage in it, because it has lost their votes and agreements. But they must keep new workers from starting the job
// a second time. Each member therefore shows itself in the new store:
//
//	0.0 s  The store restarts. A and B keep working without it.
//	0.1 s  The worker C asks to join. It starts no run until the store is one start delay old; see earliestStart.
//	0.3 s  A finds the new store. It writes its last record and its presence, and claims the coordinator's role.
//	0.4 s  B finds that record, and adds its presence.
//
// To C, this is a running group that does not call Grow. A and B never vote or coordinate in the new store, but they do
// announce their departures. The usual rules thus decide whether C later gets ErrFinished or starts the job again.
//
// If A and B reach the store too late, they find the record of C. They then count as evicted, as after a partition.

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A restartableStore is a client of a store whose server may be replaced with an empty one.
type restartableStore interface {
	// EmptySince returns when the server started without any state. It returns the zero time if the server has
	// restored a state.
	EmptySince() time.Time
	// DialSuccessor returns a client of another server at the same address. It waits until there is one.
	DialSuccessor(ctx context.Context) (rdzv.Store, error)
}

// earliestStart returns when a run of workers may start in v, or the zero time if it need not wait. A store that has
// started empty may have replaced another, and the members of a running job need time to show themselves.
func (f *family) earliestStart(v *view) time.Time {
	store, ok := f.session.store.Store.(restartableStore)
	if !ok || v.record.exists() || store.EmptySince().IsZero() {
		return time.Time{}
	}
	return store.EmptySince().Add(f.auto.StartDelay)
}

// A restartGuard shows a member that has lost its store in each store that takes the place of that one.
type restartGuard struct {
	n       *Node
	lost    restartableStore
	ctx     context.Context // canceled when the member leaves
	cancel  context.CancelFunc
	stopped chan struct{}
}

// errNotNeeded ends a restartGuard.
var errNotNeeded = errors.New("the member has no running group to show")

// startRestartGuard starts the restartGuard of a worker that has joined.
func (n *Node) startRestartGuard() {
	store, ok := n.store.Store.(restartableStore)
	if !ok || !n.m.self.isWorker() {
		return
	}

	g := &restartGuard{n: n, lost: store, stopped: make(chan struct{})}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	n.update(func() { n.restartGuard = g })
	n.tasks.start(g.run)
}

// stop makes g announce the member's departure, and waits for that until ctx is done. g may be nil.
func (g *restartGuard) stop(ctx context.Context) {
	if g != nil {
		g.cancel()
		g.n.sys.wait(ctx, g.stopped, time.Time{})
	}
}

func (g *restartGuard) run() {
	defer close(g.stopped)
	n := g.n
	n.sys.wait(g.ctx, n.ctx.Done(), time.Time{})

	n.mu.Lock()
	isLost := errors.Is(n.err, rendezvous.ErrLost)
	n.mu.Unlock()

	for isLost && g.ctx.Err() == nil {
		store, err := g.lost.DialSuccessor(g.ctx)
		if err == nil {
			err = g.attend(&session{store: &rdzv.Handle{Store: store}})
			_ = store.Close() // the lease ends in any case
		}
		if errors.Is(err, errNotNeeded) {
			return
		}
		sleep(g.ctx, n.sys, n.longestRetryDelay())
	}
}

// attend shows the member in s until it leaves, its group fails, its lease ends or a call fails. s has only a store.
func (g *restartGuard) attend(s *session) error {
	n := g.n
	lease, err := s.store.Grant(g.ctx, n.ttl)
	if err != nil {
		return err
	}
	defer g.withdraw(s, lease.ID)

	if err := g.enter(s, lease.ID); err != nil {
		return err
	}
	n.family.log.Info("the rendezvous store has restarted without its state; new workers wait until this group has ended")

	for g.ctx.Err() == nil {
		if err := g.claim(s, lease.ID); err != nil {
			return err
		}
		n.sys.wait(g.ctx, lease.Expired, n.sys.now().Add(CappedTimeout(n.ttl)/4))

		select {
		case <-lease.Expired:
			return rendezvous.ErrLeaseExpired
		default:
		}

		// A group that fails without its store cannot recover. Its process may call Join before it closes the group, and
		// must not wait for itself. The record remains, so other workers still wait while this member answers them.
		n.mu.Lock()
		hasFailed := n.failed()
		n.mu.Unlock()
		if hasFailed {
			return errNotNeeded
		}
	}
	return nil
}

// enter writes the member's presence, and its record unless the store has one.
func (g *restartGuard) enter(s *session, lease rendezvous.LeaseID) error {
	n := g.n
	n.mu.Lock()
	own := n.m.public.record.value
	n.mu.Unlock()
	if own.Rank(n.m.self.ID) < 0 {
		return errNotNeeded
	}

	for {
		stored, err := g.readRecord(g.ctx, s)
		if err != nil {
			return err
		}

		tx := write().when(recordKey, stored.revision)
		isShared := func(m Member) bool { return own.Rank(m.ID) >= 0 }
		switch record := &stored.value; {
		case !stored.exists():
			stored.value = own
			tx.ops = append(tx.ops, rendezvous.Put(recordKey, encode(&own), 0))
		case record.Rank(n.m.self.ID) >= 0:
		case slices.ContainsFunc(record.Members, isShared):
			// The store was lost during a change of the membership, and a peer has written the other generation.
			return errNotNeeded
		default:
			g.evict(record)
			return errNotNeeded
		}

		// The presence is bound to the lease, so a delayed copy of tx has no effect after withdraw.
		tx.ops = append(tx.ops, rendezvous.Put(n.m.presenceKey(), encode(&presence{record: stored.value.ID}), lease))
		if ok, err := s.send(g.ctx, n.lineage, tx); ok || err != nil {
			return err
		}
	}
}

func (g *restartGuard) readRecord(ctx context.Context, s *session) (record entry[Record], err error) {
	kv, err := s.store.Get(ctx, g.n.lineage.key(recordKey))
	if err == nil {
		err = load(&record, kv)
	}
	return record, err
}

// evict ends the member's groups, because other has taken the place of their record.
func (g *restartGuard) evict(other *Record) {
	n := g.n
	n.family.log.Warn("another run of this job has started in the restarted rendezvous store; this run ends")
	n.update(func() {
		kv := rendezvous.KeyValue{Key: recordKey, Value: encode(other), Revision: n.m.public.record.revision + 1}
		n.applyPublic(rendezvous.Update{Put: []rendezvous.KeyValue{kv}})
	})
}

// claim takes the coordinator's role unless a member has it. That is how waiting workers see that a group is running.
func (g *restartGuard) claim(s *session, lease rendezvous.LeaseID) error {
	n := g.n
	holder, err := s.store.Get(g.ctx, n.lineage.key(coordinatorKey))
	if err != nil {
		return err
	}

	n.mu.Lock()
	isHeld := n.m.public.hasMember(string(holder.Value))
	n.mu.Unlock()
	if isHeld {
		return nil
	}

	put := rendezvous.Put(coordinatorKey, []byte(n.m.self.ID), lease)
	_, err = s.send(g.ctx, n.lineage, write(put).when(coordinatorKey, holder.Revision))
	return err
}

// withdraw ends the lease. If the member is leaving, withdraw announces that first. It ignores errors, after which the
// member counts as crashed.
func (g *restartGuard) withdraw(s *session, lease rendezvous.LeaseID) {
	n := g.n
	ctx, cancel := n.sys.withTimeout(context.Background(), diagnosisTimeout)
	defer cancel()

	n.mu.Lock()
	leaving := n.m.leaving
	n.mu.Unlock()
	if leaving != nil {
		record, err := g.readRecord(ctx, s)
		if rank := record.value.Rank(n.m.self.ID); err == nil && rank >= 0 {
			departure := encode(&Departure{Rank: rank, Orderly: leaving.Orderly})
			_, _ = s.send(ctx, n.lineage, write(rendezvous.Put(leftPrefix+n.m.self.ID, departure, 0)).when(recordKey, record.revision))
		}
	}
	_ = s.store.Revoke(ctx, lease)
}
