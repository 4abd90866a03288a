package allreducetest

import (
	"errors"
	"io"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/observe"
)

// A member is a process's part in one group. It receives the calls on that group.
type member struct {
	process  *process
	identity observe.Group

	// Guarded by cluster.mu.
	group       io.Closer    // nil once it is closed
	failure     func() error // see testhook.Rank; nil once the group is closed
	collectives int64        // number called
	unwaited    bool         // the latest collective was started, and nothing has been waited for since
	leftOpen    bool         // the process returned without closing the group
	abortErr    error
}

// Opened implements [testhook.Rank]. It precedes the events of the group.
func (p *process) Opened(identity observe.Group, group io.Closer, failure func() error) testhook.Group {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()

	m := &member{process: p, identity: identity, failure: failure, group: group}
	p.members = append(p.members, m)
	return m
}

// memberOf returns p's part in the group with the given ID, or nil. The caller holds cluster.mu.
func (p *process) memberOf(id string) *member {
	for _, m := range slices.Backward(p.members) {
		if m.identity.ID == id {
			return m
		}
	}
	return nil
}

// Calling implements [testhook.Group].
func (m *member) Calling(isP2P bool) error {
	c := m.process.cluster
	c.mu.Lock()
	defer c.mu.Unlock()

	if err := m.process.injectFaults(); err != nil {
		return err
	}
	if !isP2P {
		m.collectives++
		m.unwaited = false // collectives complete in order, so this one covers the earlier ones
	}
	return nil
}

// Queued implements [testhook.Group].
func (m *member) Queued() {
	c := m.process.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	m.unwaited = true
}

// Waiting implements [testhook.Group].
func (m *member) Waiting() {
	c := m.process.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	m.unwaited = false
}

// Agreed implements [testhook.Group]. Agree has no events, but is progress.
func (m *member) Agreed() {
	c := m.process.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events++
}

// release drops the references to a closed group. The caller holds cluster.mu.
func (m *member) release() {
	m.group = nil
	m.failure = nil
}

// abandonedCollective reports whether m started a collective and returned without waiting for it. That is not
// counted as a mistake if m closed the group itself, or if the group failed. A failure because a rank closed
// the group is no excuse, however, since the abandoned collective itself causes such a failure when the ranks
// return. The caller holds cluster.mu.
func (m *member) abandonedCollective() bool {
	return m.unwaited && m.leftOpen && (m.abortErr == nil || isDeparture(m.abortErr))
}

// isDeparture reports whether err means that a rank closed a group that was still in use.
func isDeparture(err error) bool {
	return errors.Is(err, allreduce.ErrPeerLeft) || errors.Is(err, allreduce.ErrClosed)
}
