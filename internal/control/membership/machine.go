package membership

import (
	"errors"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/rendezvous"
)

var (
	// ErrEvicted indicates that the lineage has continued without this member.
	ErrEvicted = errors.New("evicted from the group")
	// ErrAborted indicates that the generation was aborted or replaced before an all-gather completed.
	ErrAborted = errors.New("generation aborted")
	// ErrSkipped indicates that the other members completed a round of Agree while this one was voting.
	ErrSkipped = errors.New("the other ranks completed Agree while this rank was in Shrink or Grow")
)

// A machine is one participant's side of the protocol. Its driver feeds it views, a lease and timer
// states, and executes the transactions that step returns. Views may be arbitrarily stale, and
// transactions may be lost, delayed or repeated.
type machine struct {
	self Member

	public view // of publicPrefix
	own    view // of this participant's presence key
	all    view // of the whole lineage; maintained only while coordinating

	lease rendezvous.LeaseID // 0 while there is none

	current  Record // the latest generation that advance returned
	request  presence
	agreed   int    // completed rounds of Agree
	failure  *Abort // to publish for current
	tookOver bool   // the current vote has displaced a coordinator
	leaving  *Departure
	left     bool
}

// timers holds the time-dependent inputs of a step. They affect only progress.
type timers struct {
	deferClaim   bool // give lower ranks the chance to become the coordinator
	deferSummary bool // batch departures
	patient      bool // a missing lease may be due to an outage that this participant shared
}

func newMachine(self Member) machine {
	return machine{self: self, request: presence{version: 1, self: self}}
}

func (m *machine) rank() int { return m.public.record.value.Rank(m.self.ID) }

// upToDate reports whether m.current is the latest known generation.
func (m *machine) upToDate() bool { return m.public.record.value.ID == m.current.ID }

func (m *machine) evicted() bool { return !m.upToDate() && m.current.ID != 0 && m.rank() < 0 }

// finished reports whether the participant has left, withdrawn its join request or been evicted.
func (m *machine) finished() bool { return m.left || m.evicted() || m.leaving != nil && m.rank() < 0 }

func (m *machine) coordinating() bool { return m.public.coordinator.value == m.self.ID }

// step returns the next transaction, or nil if there is none until an input changes.
func (m *machine) step(t timers) *txn {
	v := &m.public
	switch {
	case !v.loaded || !m.own.loaded || m.finished():
		return nil
	case m.failure != nil && m.upToDate() && !v.abort.exists():
		return v.publish(abortKey, 0, m.failure)
	case m.leaving != nil:
		departure := encode(&Departure{Rank: m.rank(), Collectives: m.leaving.Collectives})
		tx := write(rendezvous.Put(leftPrefix+m.self.ID, departure, 0))
		if m.self.HostsStore {
			tx.ops = append(tx.ops, rendezvous.Put(hostLeftKey, departure, 0))
		}
		return tx.when(recordKey, v.record.revision)
	case m.lease == 0:
		return nil
	}
	if own := m.own.present[m.self.ID]; own == nil || own.value.version != m.request.version {
		key, revision := presencePrefix+m.self.ID, int64(0)
		if own != nil {
			revision = own.revision
		}
		return write(rendezvous.Put(key, encode(&m.request), m.lease)).when(key, revision)
	}
	if m.coordinating() {
		return m.coordinate(t)
	}
	if m.shouldClaim(t) {
		return write(rendezvous.Put(coordinatorKey, []byte(m.self.ID), m.lease)).when(coordinatorKey, v.coordinator.revision)
	}
	return nil
}

// shouldClaim reports whether the coordinator's role is vacant, or held by a participant that the
// members must not depend on.
func (m *machine) shouldClaim(t timers) bool {
	if !m.public.coordinator.exists() {
		return !t.deferClaim
	}
	holder := m.public.record.value.Rank(m.public.coordinator.value)
	if holder < 0 {
		return m.rank() >= 0
	}
	return m.upToDate() && !m.tookOver && slices.Contains(m.request.vote.Exclude, holder)
}

// applied records that the store has acknowledged t.
func (m *machine) applied(t *txn) {
	m.left = m.left || strings.HasPrefix(t.key(), leftPrefix)
	m.tookOver = m.tookOver || t.key() == coordinatorKey // once per vote, or mutually excluding ranks would livelock
}

// setLease moves the participant's presence to a new lease.
func (m *machine) setLease(id rendezvous.LeaseID) {
	m.lease = id
	m.request.version++
}

// vote requests a successor of the current generation. A nil vote withdraws the request.
func (m *machine) vote(v *Vote) {
	m.request.version++
	m.request.voted, m.request.vote, m.tookOver = v != nil, Vote{}, false
	if v != nil {
		m.request.vote = *v
	}
}

// advance moves to a newer generation that includes this member, if there is one.
func (m *machine) advance() (bool, error) {
	switch {
	case m.evicted():
		return false, ErrEvicted
	case m.upToDate() || m.rank() < 0:
		return false, nil
	}
	m.current, m.agreed, m.failure = m.public.record.value, 0, nil
	// The stored request refers to another generation and is void, so it need not be rewritten yet.
	m.request = presence{version: m.request.version, record: m.current.ID}
	return true, nil
}

// gather contributes value to the next all-gather.
func (m *machine) gather(value string) {
	m.request.version++
	m.request.gatherRound++
	m.request.value = value
}

// gatherResult returns the values by rank, or nil if the all-gather is pending. It succeeds on all
// members that remain in the lineage, or on none.
func (m *machine) gatherResult() ([]string, error) {
	switch g := &m.public.gathered.value; {
	case m.upToDate() && g.round == m.request.gatherRound && len(g.values) == len(m.current.Members):
		return g.values, nil
	case !m.upToDate() || m.public.abort.exists():
		return nil, ErrAborted
	}
	return nil, nil
}

// agree contributes flags to the next round of Agree, unless an interrupted call has done so.
func (m *machine) agree(flags uint64) {
	if m.request.agreeRound == m.agreed {
		m.request.version++
		m.request.agreeRound, m.request.flags = m.agreed+1, flags
	}
}

func (m *machine) agreeResult() (flags uint64, done bool, err error) {
	switch a := &m.public.agreement.value; {
	case m.evicted() || slices.Contains(a.failed, m.rank()):
		return 0, false, ErrEvicted
	case m.upToDate() && a.round < m.request.agreeRound:
		return 0, false, nil
	case !m.upToDate() || a.round > m.request.agreeRound || slices.Contains(a.skipped, m.rank()):
		return 0, false, ErrSkipped
	default:
		m.agreed = a.round
		return a.flags, true, nil
	}
}
