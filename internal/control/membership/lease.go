package membership

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// A lease ties the keys of a session's nodes to the life of the process. The session's lock guards it.
type lease struct {
	ttl time.Duration // constant

	id           rendezvous.LeaseID // 0 while there is none
	unreachable  error              // set while the store grants no lease
	lastAlive    time.Time          // when this process was last seen running and connected
	patientUntil time.Time          // until then, missing leases of peers prove nothing; see reviewer
}

// leaseFor returns the lease with the given TTL, which lasts as long as the session. The caller holds s.mu.
func (s *session) leaseFor(ttl time.Duration) *lease {
	if i := slices.IndexFunc(s.leases, func(l *lease) bool { return l.ttl == ttl }); i >= 0 {
		return s.leases[i]
	}

	l := &lease{ttl: ttl, lastAlive: s.sys.now()}
	s.leases = append(s.leases, l)
	s.tasks.start(func() { s.keepLease(l) })
	s.tasks.start(func() { s.checkLiveness(l) })
	return l
}

// keepLease holds a lease until the session stops, replacing it whenever it expires.
func (s *session) keepLease(l *lease) {
	expired := false // an earlier lease has expired
	for {
		granted, err := s.grant(l, expired)
		if err != nil {
			return // the session has stopped, or is about to
		}
		s.updateAll(func() {
			l.id = granted.ID
			l.unreachable = nil
			if expired {
				// The peers may have lost their leases for the same reason.
				l.patientUntil = s.sys.now().Add(l.ttl)
			}
		})
		if expired {
			s.log.Warn("this process has a new lease in the rendezvous store after its previous one expired")
		}

		s.sys.wait(s.ctx, granted.Expired, time.Time{})
		if s.ctx.Err() != nil {
			s.revoke(granted.ID, l.ttl)
			return
		}
		expired = true
		s.updateAll(func() { l.id = 0 })
	}
}

// grant obtains a lease, and keeps trying until the session stops. expired reports that the previous lease
// has expired. In that case, grant sets l.unreachable if the store does not respond in time.
func (s *session) grant(l *lease, expired bool) (granted rendezvous.Lease, err error) {
	request := func(ctx context.Context) error {
		return s.retry(ctx, func(func()) (err error) {
			granted, err = s.store.Grant(ctx, l.ttl)
			return err
		})
	}

	if expired {
		// Normally the lease has expired because the store was silent for the TTL, so a short further wait is
		// enough. But if the client is still connected, the server has ended the lease, and the store has not been
		// silent yet. An embedded store then gets the full TTL, because declaring it unreachable also fails the
		// rank that serves it.
		patience := leaseGrace(l.ttl)
		if s.store.Embedded && s.store.Connected() {
			patience = l.ttl
		}

		ctx, cancel := s.sys.withRunTimeout(s.ctx, patience)
		defer cancel()
		err := request(ctx)
		timedOut := err != nil && ctx.Err() != nil && s.ctx.Err() == nil
		if !timedOut {
			return granted, err
		}

		s.updateAll(func() { l.unreachable = fmt.Errorf("%w for %v", rendezvous.ErrUnreachable, l.ttl) })
		if !s.store.Embedded {
			// The end of an embedded store needs no warning, because the calls that it affects return an error.
			s.log.Warn("this process has lost its lease in the rendezvous store; its groups continue, but cannot recover "+
				"from a failure, and the job may be started again elsewhere", "unreachable for", l.ttl)
		}
	}

	err = request(s.ctx)
	return granted, err
}

// revoke ends a lease, and waits for at most diagnosisTimeout. If the store is unreachable, it keeps trying
// in the background, because the client would otherwise renew the lease after reconnecting.
func (s *session) revoke(id rendezvous.LeaseID, ttl time.Duration) {
	ctx, cancel := s.sys.withTimeout(context.Background(), 2*ttl)
	s.sys.start(func() {
		defer cancel()
		_ = s.retry(ctx, func(func()) error { return s.store.Revoke(ctx, id) }) // on failure, the lease has expired
	})
	sleep(ctx, s.sys, diagnosisTimeout) // or until Revoke has returned
}

// noteOutage checks whether this process has been suspended or disconnected for more than half the TTL. The
// leases of its peers may then have expired for the same reason, so it gives them one TTL from now to get new
// ones; see "patient" in the comment on reviewer.
func (l *lease) noteOutage(now time.Time) {
	if now.Sub(l.lastAlive) > l.ttl/2 {
		l.patientUntil = now.Add(l.ttl)
	}
}

// checkLiveness notices outages, and revokes the leases of peers whose processes have exited on this host.
func (s *session) checkLiveness(l *lease) {
	wasConnected := true
	for {
		sleep(s.ctx, s.sys, s.livenessInterval(l))
		if s.ctx.Err() != nil {
			return
		}

		connected := s.store.Connected()
		s.mu.Lock()
		now := s.sys.now()
		l.noteOutage(now) // first, because it measures the time since lastAlive
		if connected && s.retryErr == nil {
			l.lastAlive = now
		}
		s.mu.Unlock()

		if connected != wasConnected {
			s.logConnection(connected)
			wasConnected = connected
		}
		if connected {
			s.revokeExited(l)
		}
	}
}

// logConnection reports the loss or the return of a shared store.
func (s *session) logConnection(connected bool) {
	switch {
	case s.store.Embedded: // it ends with its rank, which package health reports if it matters
	case connected:
		s.log.Info("the rendezvous store is reachable again")
	default:
		s.log.Warn("the rendezvous store is unreachable; retrying, and membership changes wait meanwhile")
	}
}

// livenessInterval returns the pause between two checks of checkLiveness. It grows with the number of
// processes that may share this host, so that together they do not wake up too often.
func (s *session) livenessInterval(l *lease) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()

	processes := 0
	for _, n := range s.nodes {
		if n.m.public.record.exists() {
			processes = max(processes, len(n.successors))
		} else {
			processes = max(processes, n.m.self.WorldSize)
		}
	}

	interval := max(250*time.Millisecond, time.Duration(processes)*10*time.Millisecond)
	interval = min(interval, l.ttl/4) // noteOutage takes a gap of half the TTL for an outage
	return max(interval, time.Millisecond)
}

// revokeExited revokes the leases of the members on this host whose processes have exited, so that the group
// need not wait for them to expire. Each process checks only the local members that follow it in rank order,
// up to the first live one. If ranks 0 to 3 share a host and ranks 1 and 2 have exited, rank 0 revokes both
// leases and stops at rank 3. Only the nodes that use l take part.
func (s *session) revokeExited(l *lease) {
	s.mu.Lock()
	nodes := slices.Clone(s.nodes)
	s.mu.Unlock()

	livePID := -1 // the groups of a process mostly have the same successor
	for _, n := range nodes {
		if n.lease != l {
			continue
		}
		for m := n.nextSuccessor(nil); m != nil && m.PID != livePID; m = n.nextSuccessor(m) {
			if !s.sys.exited(m.PID) {
				livePID = m.PID
				break
			}
			if err := s.revokeLeaseOf(n.lineage, m, l.ttl/4); err != nil {
				return // the next check tries again
			}
		}
	}
}

// revokeLeaseOf ends the lease of a member of l, if it still has one.
func (s *session) revokeLeaseOf(l lineage, m *Member, timeout time.Duration) error {
	ctx, cancel := s.sys.withTimeout(s.ctx, timeout) // the caller must go on to notice an outage
	defer cancel()

	kv, err := s.store.Get(ctx, l.key(presencePrefix+m.ID))
	if err != nil || kv.Lease == 0 {
		return err
	}
	return s.store.Revoke(ctx, kv.Lease)
}

// nextSuccessor returns the first member in localSuccessors that is not known to have exited, or nil. exited
// is nil, or an earlier result whose process the caller has found to be gone.
func (n *Node) nextSuccessor(exited *Member) *Member {
	n.mu.Lock()
	defer n.mu.Unlock()

	// A coordinator outside the record checks as well: the members may belong to a crashed run, whose
	// leases delay the next one.
	record := &n.m.public.record.value
	if record.ID != n.successorsOf && (n.m.inRecord() || n.m.coordinating()) {
		n.successorsOf = record.ID
		n.successors = localSuccessors(record, &n.m.self)
	}

	if len(n.successors) > 0 && n.successors[0] == exited {
		n.successors = n.successors[1:]
	}
	if len(n.successors) == 0 {
		return nil
	}
	return n.successors[0]
}

// localSuccessors returns the members of r that run in other processes on the host of self, and whose PIDs
// are valid there. They are in rank order, starting after self and wrapping around.
func localSuccessors(r *Record, self *Member) []*Member {
	var local []*Member
	first := r.Rank(self.ID) + 1 // 0 if self is not a member
	for i := range r.Members {
		m := &r.Members[(first+i)%len(r.Members)]
		if self.canObserve(m) {
			local = append(local, m)
		}
	}
	return local
}
