package membership

import (
	"context"
	"errors"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
)

// When a process exits on an ordinary host, that host refuses the next ping. The address of a container, however,
// disappears together with its process, so the ping is as silent as during an outage. The difference is that the kernel
// has closed the connections of the process first. A member has therefore vanished if all of these hold:
//
//   - It has not reacted to an abort. Only then does the reviewer call checkVanished.
//   - It has hung up: a connection of its process has ended without the notice that a live process gives. An outage
//     ends no connection in that way.
//   - Its address does not even answer a connection request. If a proxy or a firewall has ended the connection instead,
//     the kernel of the member still answers, however busy the process is.

// vanishTime returns how long the address of a member that has hung up must be silent. By default, that is the time for
// four connection requests.
func vanishTime(peerTimeout time.Duration) time.Duration { return CappedTimeout(peerTimeout) / 5 }

// checkVanished sets s.vanished in the background if m has vanished. It repeats the check at intervals. The caller holds
// the session's lock.
func (r *reviewer) checkVanished(m *Member, s *suspicion) {
	f := r.family
	if s.checking || !r.alarm.passed(s.checkedAt.Add(vanishTime(r.timeout)/2)) {
		return
	}

	d := &f.detector
	l := r.lineage
	s.checking = true
	d.tasks.start(func() {
		// The second look at the store finds a member that has reconnected meanwhile.
		vanished := f.hasHungUp(d.ctx, l, m) && f.isUnreachable(d.ctx, m) && f.hasHungUp(d.ctx, l, m)

		d.mu.Lock()
		defer d.mu.Unlock()
		s.checking = false
		s.checkedAt = d.sys.now()
		s.vanished = vanished
		d.changed()
	})
}

// A hangUpWitness is a store that knows how the connections of its clients have ended.
type hangUpWitness interface {
	HasHungUp(ctx context.Context, lease int64) (bool, error)
}

// hasHungUp reports whether m, a member of l, has hung up. The built-in store knows that of every member. With another
// store, the evidence is a data connection, so it exists only for the member whose exit has aborted a group.
func (f *family) hasHungUp(ctx context.Context, l lineage, m *Member) bool {
	s := f.session
	witness, ok := s.store.Store.(hangUpWitness)
	if !ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		return f.hungUp == m.ID
	}

	// After an error, the next check asks again.
	ctx, cancel := s.sys.withTimeout(ctx, f.ttl)
	defer cancel()
	presence, err := s.store.Get(ctx, l.key(presencePrefix+m.ID))
	if err != nil || presence.Lease == 0 {
		return false
	}
	hungUp, err := witness.HasHungUp(ctx, presence.Lease)
	return err == nil && hungUp
}

// isUnreachable reports whether no address of m answers within vanishTime.
func (f *family) isUnreachable(ctx context.Context, m *Member) bool {
	limited, cancel := f.session.sys.withRunTimeout(ctx, vanishTime(f.ttl))
	defer cancel()

	_, err := f.call(limited, m, request{kind: pingRequest})
	return errors.Is(err, extension.ErrUnreachable) && ctx.Err() == nil
}

// noteHangUp remembers the member whose data connection has ended, if that has aborted the generation of n. The program
// may close a subgroup with such an abort, and then recover the parent. The caller holds n.mu.
func (n *Node) noteHangUp() {
	abort := &n.m.public.abort
	record := &n.m.public.record.value
	if abort.exists() && abort.value.Kind == HungUp && record.has(abort.value.Rank) {
		n.family.hungUp = record.Members[abort.value.Rank].ID
	}
}
