package membership

import (
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// At the end of a job, all n ranks leave at about the same time. If all remaining ranks claimed the
// coordinator's role whenever its holder left, or if each departure were published to all of them separately,
// that would take O(n²) messages. The claims are therefore staggered by rank, and departures are published in
// batches.
const (
	claimDelayPerRank   = 5 * time.Millisecond
	minSummaryDelay     = 10 * time.Millisecond
	summaryDelayPerRank = time.Millisecond
)

// A driver is the state of the goroutine that each node runs. It asks the machine for its next transaction,
// sends that to the store, and sleeps until an input changes or a deadline passes.
type driver struct {
	*Node
	reviewer  reviewer
	claimAt   time.Time // when to claim the coordinator's role; zero unless it is vacant
	summaryAt time.Time // the earliest time to publish further departures
	claimed   bool      // has tried to claim the role at some time

	poll        *hangUpPoll // of the coordinator, or nil; see pollCoordinator
	polledClaim int64       // the revision of the coordinator's key that poll refers to
}

// run drives the machine until the node has left or was evicted, and then removes its keys.
func (n *Node) run() {
	d := driver{Node: n, reviewer: n.newReviewer()}
	err := d.drive()

	// If the store is lost or closed, do not fail the node here. The session reports that error itself, once it
	// has delivered the store's final updates.
	if n.ctx.Err() == nil && !errors.Is(err, rendezvous.ErrLost) && !errors.Is(err, rendezvous.ErrClosed) {
		n.update(func() { n.setFailure(err) })
		d.removeKeys()
	}

	n.update(func() {
		n.followsAll = false
		n.m.all = view{}
		n.updateFollowing()
		close(n.stopped)
	})
}

func (d *driver) drive() error {
	for d.ctx.Err() == nil {
		d.mu.Lock()
		alarm := alarm{now: d.sys.now()}
		done := d.m.finished() || d.failure != nil
		stale := d.m.storedIsStale
		var tx *txn
		if !done {
			tx = d.step(&alarm)
		}
		d.mu.Unlock()

		var err error
		again := false
		switch {
		case done:
			return nil
		case stale:
			again, err = true, d.readPresence()
		case tx != nil:
			again, err = d.submit(tx)
		}
		if err != nil {
			return err
		}

		// Whether or not tx succeeded, a watch will report a change of the keys it depended on.
		if !again {
			d.sys.wait(d.ctx, d.wake, alarm.next)
		}
	}
	return nil
}

// step returns the machine's next transaction, if any. The caller holds d.mu.
func (d *driver) step(alarm *alarm) *txn {
	if d.m.lease != d.lease.id {
		d.m.setLease(d.lease.id)
	}
	d.updateRole(alarm.now)
	d.lease.noteOutage(alarm.now)

	d.reviewer.alarm = alarm
	return d.m.step(timers{
		now:          alarm.now,
		deferClaim:   !alarm.passed(d.claimAt),
		deferSummary: !alarm.passed(d.summaryAt),
		patient:      !alarm.passed(d.lease.patientUntil),
		storeMayEnd:  storeMayEnd(d.store.Store, &d.m.all.record.value),
		holderHungUp: d.pollCoordinator(alarm),
		reviewer:     &d.reviewer,
	})
}

// storeMayEnd reports whether the member that started the embedded store has been evicted, and no member of r has
// taken its place. The store then runs in a process that may exit at any moment.
func storeMayEnd(store rendezvous.Store, r *Record) bool {
	movable, ok := store.(movableStore)
	if !r.StoreEnding || !ok {
		return r.StoreEnding
	}

	hasTakenOver := func(m Member) bool { return movable.MovedTo(m.LaunchRank) }
	return !slices.ContainsFunc(r.Members, hasTakenOver)
}

// updateRole starts to watch all keys of the lineage when this node becomes the coordinator or expects to,
// and stops when it loses that role. While there is no coordinator, it schedules a claim. The caller holds d.mu.
func (d *driver) updateRole(now time.Time) {
	if follows := d.m.coordinating() || d.m.founding(); follows != d.followsAll {
		d.followsAll = follows
		d.m.all = view{}
		d.reviewer = d.newReviewer()
		d.summaryAt = now.Add(d.summaryDelay())
		d.updateFollowing()
		if d.session.all != nil {
			d.applyAll(d.session.all.snapshot(d.lineage))
		}
	}

	switch {
	case d.m.public.coordinator.exists():
		d.claimAt = time.Time{}
	case d.claimAt.IsZero():
		// Lower ranks go first. A participant without a rank (-1) claims at once.
		delay := time.Duration(d.m.rank()) * claimDelayPerRank
		d.claimAt = now.Add(min(delay, d.ttl/20))
	}
}

// summaryDelay returns the time for which departures are batched. The caller holds d.mu.
func (d *driver) summaryDelay() time.Duration {
	return minSummaryDelay + time.Duration(len(d.m.current.Members))*summaryDelayPerRank
}

// readPresence brings machine.stored up to date.
func (d *driver) readPresence() error {
	// Clear the flag before the read. If the key changes during the read, the flag is set again, and the read is
	// repeated.
	d.mu.Lock()
	d.m.storedIsStale = false
	d.mu.Unlock()

	kv, err := d.get(d.ctx, d.lineage, d.m.presenceKey())
	if err != nil {
		return err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if err := load(&d.m.stored, kv); err != nil {
		d.m.stored.value = presence{} // another program has overwritten it, and step restores it
	}
	return nil
}

// submit executes a transaction of the machine. again reports that the machine may have another one even
// if no input changes.
func (d *driver) submit(tx *txn) (again bool, err error) {
	// Each further attempt derives the transaction anew. The first one may evict a member whose key is missing,
	// but the same error of the store may have kept that member from writing its key.
	attempts := 0
	err = d.retry(d.ctx, func(func()) (err error) {
		attempts++
		if attempts > 1 {
			d.mu.Lock()
			tx = d.step(&alarm{now: d.sys.now()})
			d.mu.Unlock()
		}
		if tx != nil {
			again, err = d.attempt(tx)
		}
		return err
	})
	if errors.Is(err, rendezvous.ErrLeaseExpired) {
		return false, nil // keepLease replaces it
	}
	return again || attempts > 1, err
}

// attempt sends tx to the store once, and passes the answer to the machine.
func (d *driver) attempt(tx *txn) (again bool, err error) {
	if tx.key() == abortKey {
		// A host that can send but not receive sees all its peers fall silent, and would write an abort that
		// accuses a healthy one. Reading first prevents that, because such a host never gets the answer.
		kv, err := d.store.Get(d.ctx, d.lineage.key(abortKey))
		if err != nil || kv.Revision != absent { // another abort was first
			return false, err
		}
	}

	// A founder's claim is part of its join request.
	d.claimed = d.claimed || tx.key() == coordinatorKey || d.m.founder
	ok, err := d.send(d.ctx, d.lineage, tx)
	if err != nil {
		return false, err
	}

	// Take the lock without update, which would wake the driver. The driver would then repeat tx, because the
	// views do not show its effect yet.
	d.mu.Lock()
	defer d.mu.Unlock()
	d.accepted = true
	d.m.submitted(tx, ok)
	if ok && tx.key() == summaryKey {
		d.summaryAt = d.sys.now().Add(d.summaryDelay())
	}
	return d.m.storedIsStale || d.m.finished(), nil
}

// removeKeys deletes this node's presence and, if it is the coordinator, its claim. They would not expire by
// themselves, because the other nodes of the process may keep the shared lease alive. It ignores errors,
// which mean that the store or the session is gone.
func (d *driver) removeKeys() {
	d.mu.Lock()
	departed := d.m.left // which has deleted the presence key
	d.mu.Unlock()
	if !departed {
		if _, err := d.execute(d.ctx, d.lineage, write(rendezvous.Delete(d.m.presenceKey()))); err != nil {
			return
		}
	}
	if !d.claimed {
		return
	}

	// Read the key from the store, because the view may not show this node's claim yet. A claim that is still in
	// transit cannot succeed later, because it is conditional on the presence key, which is now deleted. A
	// founder's claim is the exception. But it can succeed only in a subgroup that will never form, since it lacks this member.
	kv, err := d.get(d.ctx, d.lineage, coordinatorKey)
	if err == nil && string(kv.Value) == d.m.self.ID {
		_, _ = d.execute(d.ctx, d.lineage, write(rendezvous.Delete(coordinatorKey)).when(coordinatorKey, kv.Revision))
	}
}
