package membership

import (
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// Unless they are staggered, the departures at the end of a job cause O(n²) messages.
const (
	claimDelayPerRank   = 5 * time.Millisecond
	minSummaryDelay     = 10 * time.Millisecond
	summaryDelayPerRank = time.Millisecond
)

// A driver is the state of a node's task, which executes the transactions of the machine.
type driver struct {
	*Node
	reviewer  reviewer
	claimAt   time.Time // when to claim the coordinator's role; zero unless it is vacant
	summaryAt time.Time // the earliest time to publish further departures
	claimed   bool      // has tried to claim the role at some time
}

// run drives the machine until the node has left or was evicted, and then removes its keys.
func (n *Node) run() {
	d := driver{Node: n, reviewer: reviewer{timeout: n.ttl, family: n.family}}
	err := d.drive()

	// The session reports the loss of the store, once it has delivered the final updates.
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
		reviewer:     &d.reviewer,
	})
}

// updateRole follows the whole lineage while this node is the coordinator, and schedules a claim while
// nobody is. The caller holds d.mu.
func (d *driver) updateRole(now time.Time) {
	if coordinating := d.m.coordinating(); coordinating != d.followsAll {
		d.followsAll = coordinating
		d.m.all = view{}
		d.reviewer = reviewer{timeout: d.ttl, family: d.family}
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
	// The key may change during the call, which must then be repeated.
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
	// A verdict on other members may not hold after an error, which may have kept them from writing too. So
	// each further attempt derives the transaction anew.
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
		// A host that can send but not receive would accuse its healthy peers. A read stops it here.
		kv, err := d.store.Get(d.ctx, d.lineage.key(abortKey))
		if err != nil || kv.Revision != absent { // another abort was first
			return false, err
		}
	}

	d.claimed = d.claimed || tx.key() == coordinatorKey
	ok, err := d.send(d.ctx, d.lineage, tx)
	if err != nil {
		return false, err
	}

	// Waking the driver would make it repeat tx, because the views do not show its effect yet.
	d.mu.Lock()
	defer d.mu.Unlock()
	d.accepted = true
	d.m.submitted(tx, ok)
	if ok && tx.key() == summaryKey {
		d.summaryAt = d.sys.now().Add(d.summaryDelay())
	}
	return d.m.storedIsStale || d.m.finished(), nil
}

// removeKeys deletes the keys that are bound to the lease, which other nodes may keep alive. After an
// error, the store or the session is gone.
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

	// The view may not show a claim yet. Without the presence key, no further one can succeed.
	kv, err := d.get(d.ctx, d.lineage, coordinatorKey)
	if err == nil && string(kv.Value) == d.m.self.ID {
		_, _ = d.execute(d.ctx, d.lineage, write(rendezvous.Delete(coordinatorKey)).when(coordinatorKey, kv.Revision))
	}
}
