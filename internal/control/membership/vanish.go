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
//   - The group is aborted, or its next generation is connecting. Only then does the reviewer call checkVanished.
//   - It has hung up; see hangup.go.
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

// isUnreachable reports whether no address of m answers within vanishTime.
func (f *family) isUnreachable(ctx context.Context, m *Member) bool {
	limited, cancel := f.session.sys.withRunTimeout(ctx, vanishTime(f.ttl))
	defer cancel()

	_, err := f.call(limited, m, request{kind: pingRequest})
	return errors.Is(err, extension.ErrUnreachable) && ctx.Err() == nil
}
