package rdzv

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/runclock"
)

const (
	// maxLeases limits the number of leases in a table.
	maxLeases = 1 << 16
	// minTTL is the shortest lease. It bounds the frequency of timers and renewals.
	minTTL = 10 * time.Millisecond
	// periodsPerTTL is the number of timer periods after which an unrenewed lease is overdue.
	periodsPerTTL = 3
)

func checkTTL(ttl time.Duration) error {
	if ttl <= 0 {
		return fmt.Errorf("rendezvous: lease TTL is %v, want a positive duration", ttl)
	}
	return nil
}

// newLeaseID returns a random ID other than 0.
func newLeaseID() LeaseID {
	return LeaseID(1 + rand.Int64N(math.MaxInt64))
}

// holder is the client that renews a lease: a session, a MemoryClient or an absentHolder. The table calls
// its methods with the lock held, so they must not block or call the table.
type holder interface {
	// overdue reports whether a lease that was not renewed for its TTL should end.
	overdue(ttl time.Duration) bool
	leaseEnded(LeaseID)
}

// lease is the table's side of a lease; keepAlive is that of a TCP client. The table's lock guards
// it. Its state is the number of timer periods that have elapsed since the last renewal:
//
//	grant --> 0 --period--> 1 --period--> 2 or more --period, and holder.overdue--> ended
//
//	any --> 0       a renewal (session.renew, MemoryClient.syncLease), or a debugger holds the client
//	any --> ended   Revoke, the client's Close, the exit of its process, or table.close
//
// The TTL is divided into periods so that the server does not blame a client for its own delays. If the timer
// of a period fires late, this process was suspended or waiting for a CPU, and renewals may be waiting
// unread. That period is then not counted.
type lease struct {
	namespace string
	ttl       time.Duration
	keys      map[string]bool // deleted when the lease is revoked
	holder    holder
	timer     *time.Timer // calls table.onTimer
	due       time.Time   // when the current period should end
	elapsed   int         // periods since the last renewal
}

func (l *lease) period() time.Duration { return l.ttl / periodsPerTTL }

// startPeriod restarts the timer, with the given number of periods behind it.
func (l *lease) startPeriod(elapsed int) {
	l.elapsed = elapsed
	l.due = time.Now().Add(l.period())
	l.timer.Reset(l.period())
}

// grant creates a lease unless it exists, as it does if the request is a retry.
func (t *table) grant(namespace string, id LeaseID, ttl time.Duration, h holder) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch {
	case isDone(t.closed):
		return errShutdown
	case t.leases[id] != nil:
		return nil
	case len(t.leases) >= maxLeases:
		return fmt.Errorf("%w: all %d leases are in use", ErrTooLarge, maxLeases)
	case t.journal.failure() != nil:
		return t.journal.failure()
	}

	l := t.addLease(namespace, id, ttl, h)
	t.journal.record(leaseRecordName(id), l.record())
	return nil
}

// addLease creates a lease and starts its timer. The caller holds mu.
func (t *table) addLease(namespace string, id LeaseID, ttl time.Duration, h holder) *lease {
	l := &lease{
		namespace: namespace,
		ttl:       max(ttl, minTTL),
		keys:      make(map[string]bool),
		holder:    h,
	}
	l.timer = time.AfterFunc(l.ttl, func() { t.onTimer(namespace, id) })
	l.startPeriod(0) // replaces the timer's initial duration
	t.leases[id] = l
	return l
}

// findLease returns a live lease, or nil. The caller holds mu.
func (t *table) findLease(namespace string, id LeaseID) *lease {
	if l := t.leases[id]; l != nil && l.namespace == namespace {
		return l
	}
	return nil
}

// withLease calls do with the table locked if the lease exists, and reports whether it does.
func (t *table) withLease(namespace string, id LeaseID, do func(LeaseID, *lease)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	l := t.findLease(namespace, id)
	if l == nil {
		return false
	}
	do(id, l)
	return true
}

// eachLease calls do for every lease, with the table locked.
func (t *table) eachLease(do func(LeaseID, *lease)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, l := range t.leases {
		do(id, l)
	}
}

// onTimer handles a lease's timer. In a busy process, timers overtake the goroutines that read renewals,
// so it lets those run first.
func (t *table) onTimer(namespace string, id LeaseID) {
	fired := time.Now()
	runclock.Yield()
	t.withLease(namespace, id, func(id LeaseID, l *lease) { t.endPeriod(id, l, fired) })
}

// endPeriod counts the period whose timer fired at the given time. The caller holds mu.
func (t *table) endPeriod(id LeaseID, l *lease, fired time.Time) {
	delay := fired.Sub(l.due)
	if delay < 0 {
		return // a renewal restarted the timer in the meantime
	}
	if tolerance := l.period()/4 + minTTL; delay > tolerance {
		l.startPeriod(l.elapsed) // a late period does not count
		return
	}

	// The lease of a client that a debugger holds starts again. Checking for that in every period, and not only
	// in the last, leaves the client most of the TTL to renew after it resumes.
	if sess, ok := l.holder.(*session); ok && sess.client.held() {
		l.startPeriod(0)
		return
	}

	elapsed := l.elapsed + 1
	if elapsed >= periodsPerTTL && l.holder.overdue(l.ttl) {
		t.revoke(id, l)
		return
	}
	l.startPeriod(elapsed)
}

// revoke ends a lease and deletes its keys atomically. The caller holds mu.
func (t *table) revoke(id LeaseID, l *lease) {
	l.timer.Stop()
	t.advance()
	for key := range l.keys {
		t.remove(key, false)
	}
	delete(t.leases, id)
	t.journal.record(leaseRecordName(id), nil)
	l.holder.leaseEnded(id)
}
