package membership

import (
	"errors"
	"slices"
	"strings"
	"time"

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

// A machine is one participant's side of the protocol. It does no I/O. Its driver gives it views of the
// store, a lease and the state of the timers, and executes the transactions that step returns. Views may be
// arbitrarily stale, and transactions may be lost, delayed or repeated. Every transaction therefore has
// conditions that make the store reject it if it arrives too late. step keeps returning a transaction until
// the machine has seen its effect.
//
//	newMachine
//	    |
//	    v       advance             vote(v)
//	 joining ------------> member ------------> voting
//	    |                  |  |  ^                | |
//	    |                  |  |  +----------------+ |
//	    |                  |  |  advance, vote(nil) |
//	    |                  |  +----------+----------+
//	    |                  |             | a newer record omits this member
//	    | the driver sets leaving        v
//	    +------------------+          evicted
//	    |  (also while voting)
//	    v        the store acknowledges the departure
//	 leaving ------------------------------------------> left
//
// The driver makes all transitions except the eviction, which a coordinator commits. A member takes
// part in all-gathers and in Agree without changing its state, and may announce that it is closing. A
// participant that is not in the record has no departure to announce, and is finished as soon as it is
// leaving.
//
// A participant that is joining, a member or voting may also be the coordinator; see shouldClaim.
type machine struct {
	self  Member
	terms Terms
	// founder is set for the first rank of a subgroup. No other member has a better claim to coordinate its
	// forming, so this one prepares for that role at once. That saves three round trips to the store.
	founder bool

	public view // of publicPrefix
	all    view // of the whole lineage; maintained only while coordinating

	// stored is this participant's presence key. It has no watch: the driver reads it while storedIsStale.
	stored        entry[presence]
	storedIsStale bool

	lease rendezvous.LeaseID // 0 while there is none

	current  Record     // the latest generation that advance returned; zero while joining
	settled  bool       // the application is using current
	banned   []string   // the IDs of members that were evicted from a group that this one derives from
	request  presence   // what this participant's key should hold
	agreed   int        // completed rounds of Agree
	failure  *Abort     // the abort that this member wants to publish for current, or nil
	tookOver bool       // has taken the coordinator's role from another since its last vote or generation
	leaving  *Departure // the departure to publish, or nil; its Rank is not set
	left     bool       // the store has acknowledged the departure
}

// timers holds the time-dependent inputs of a step. They affect which members count as failed, but not
// whether all members agree on the result.
type timers struct {
	now          time.Time
	deferClaim   bool // give lower ranks the chance to become the coordinator
	deferSummary bool // batch departures
	patient      bool // a missing lease may be due to an outage that this participant shared; see reviewer
	storeMayEnd  bool // the embedded store runs in an evicted process, which may exit at any moment
	holderHungUp bool // the coordinator may have exited during a recovery; see hangUpPoll
	reviewer     *reviewer
}

func newMachine(self Member, terms Terms) machine {
	return machine{self: self, terms: terms, request: presence{version: 1, self: self, terms: terms}}
}

// rank returns this participant's rank in the latest known record, which may be newer than m.current,
// or -1.
func (m *machine) rank() int { return m.public.record.value.Rank(m.self.ID) }

// inRecord reports whether the latest known record includes this participant.
func (m *machine) inRecord() bool { return m.rank() >= 0 }

// joined reports whether this participant has entered a generation.
func (m *machine) joined() bool { return m.current.ID != 0 }

// upToDate reports whether m.current is the latest known generation.
func (m *machine) upToDate() bool { return m.public.record.value.ID == m.current.ID }

// evicted reports whether the lineage has continued, or ended, without this former member.
func (m *machine) evicted() bool { return !m.upToDate() && m.joined() && !m.inRecord() }

// isBanned reports whether this member was evicted from a group that this one derives from.
func (m *machine) isBanned() bool { return slices.Contains(m.banned, m.self.ID) }

// aborted reports whether the generation has been aborted, or this member is about to abort it.
func (m *machine) aborted() bool { return m.public.abort.exists() || m.failure != nil }

// finished reports whether the participant has left, withdrawn its join request or been evicted.
func (m *machine) finished() bool {
	withdrawn := m.leaving != nil && !m.inRecord()
	return m.left || m.evicted() || withdrawn
}

// founding reports whether this member expects to form the first generation; see m.founder.
func (m *machine) founding() bool {
	return m.founder && !m.public.record.exists() && !m.joined() && !m.public.coordinator.exists()
}

func (m *machine) coordinating() bool { return m.public.coordinator.value == m.self.ID }

// step returns the next transaction, or nil if there is none until an input changes.
func (m *machine) step(t timers) *txn {
	if !m.public.loaded || m.storedIsStale {
		// The keys have not been read yet, and the rules below would take them for absent.
		return nil
	}
	if m.finished() {
		return nil
	}

	// Publish a failure before the departure, because this member writes nothing after that. The ranks in the
	// failure refer to m.current, so it must not abort a newer generation. Only the first abort is stored, which
	// gives all members the same cause.
	if m.failure != nil && m.upToDate() && !m.public.abort.exists() {
		return m.public.publish(abortKey, absent, m.failure)
	}
	if m.leaving != nil {
		return m.announceDeparture()
	}

	if m.lease == 0 {
		// Wait for a lease. The keys below must be bound to one, so that they disappear if this process fails.
		return nil
	}
	m.acknowledgeAbort()
	if tx := m.storeRequest(); tx != nil {
		// This precedes coordinating, or a coordinator could count itself as missing.
		return tx
	}

	if m.coordinating() {
		return m.coordinate(t)
	}
	if m.shouldClaim(t) {
		// The first condition lets only one of several competing claims succeed. The second rejects a delayed claim
		// of a participant that has left meanwhile. Its lease may live on for the other groups of its process, so
		// that claim would not expire.
		return m.withClaim(write()).when(m.presenceKey(), m.stored.revision)
	}
	return nil
}

// withClaim makes tx claim the coordinator's role, provided that its key is unchanged.
func (m *machine) withClaim(tx *txn) *txn {
	tx.ops = append(tx.ops, rendezvous.Put(coordinatorKey, []byte(m.self.ID), m.lease))
	return tx.when(coordinatorKey, m.public.coordinator.revision)
}

func (m *machine) presenceKey() string { return presencePrefix + m.self.ID }

// acknowledgeAbort notes in this member's request that it has seen the abort. That shows the coordinator that
// the member is alive, so the coordinator need not ping it.
func (m *machine) acknowledgeAbort() {
	aborted := m.joined() && m.upToDate() && m.public.abort.exists()
	if aborted && m.self.Beacon != "" && !m.request.sawAbort {
		m.request.sawAbort = true
		m.request.version++
	}
}

// announceDeparture returns the transaction that tells the others that this member has left. Its keys
// outlive the lease, whose end would otherwise look like a failure.
func (m *machine) announceDeparture() *txn {
	departure := encode(&Departure{
		Rank:        m.rank(),
		Collectives: m.leaving.Collectives,
		Orderly:     m.leaving.Orderly,
	})
	tx := write(rendezvous.Put(leftPrefix+m.self.ID, departure, 0), rendezvous.Delete(m.presenceKey()))
	if m.self.HostsStore {
		// The store may end with this process, before the coordinator has published a summary.
		tx.ops = append(tx.ops, rendezvous.Put(hostLeftKey, departure, 0))
	}

	// The rank is valid only in this record, and the keys must not outlive the generation.
	return tx.when(recordKey, m.public.record.revision)
}

// storeRequest returns the transaction that writes m.request to this participant's key, or nil if the
// key is up to date. It also restores a key that disappeared with an expired lease.
func (m *machine) storeRequest() *txn {
	if m.stored.exists() && m.stored.value.version == m.request.version {
		return nil
	}

	// Without the condition, a delayed copy of this request could overwrite a later one.
	put := rendezvous.Put(m.presenceKey(), encode(&m.request), m.lease)
	tx := write(put).when(m.presenceKey(), m.stored.revision)
	if !m.stored.exists() && m.request.isJoinRequest() {
		// The key is also absent after this participant has joined and left, and its lease may live on. The
		// condition on the record keeps a delayed copy of the join request from being written then.
		tx.when(recordKey, m.public.record.revision)
		if m.founding() {
			return m.withClaim(tx)
		}
	}
	return tx
}

// shouldClaim reports whether this participant should try to become the coordinator. It should if the role is
// vacant. A member also takes the role from a holder that is not a member, or that may have failed.
func (m *machine) shouldClaim(t timers) bool {
	if !m.public.coordinator.exists() {
		return !t.deferClaim
	}

	holder := m.public.record.value.Rank(m.public.coordinator.value)
	if holder < 0 {
		// An outsider can form the first generation, but does nothing for a running group.
		return m.inRecord()
	}

	if !m.upToDate() {
		// The ranks in the vote refer to m.current, and holder to a newer record.
		return false
	}

	if t.holderHungUp && !m.public.isNew(m.rank()) { // a new member would not evict the holder; see reviewer.review
		return true
	}

	// If this member wants the holder evicted, the holder may be frozen or gone. Taking over avoids waiting for
	// its lease to expire. A member does so only once per vote, or two ranks that exclude each other would take
	// the role back and forth forever.
	excluded := slices.Contains(m.request.vote.Exclude, holder) || slices.Contains(m.request.banned, holder)
	return (excluded && !m.tookOver) || m.hasReportedPeer()
}

// hasReportedPeer reports whether this member has aborted the generation because another member has failed.
// The coordinator may have failed at the same time, for example on the same host. The reporter is known to be
// alive, so it takes over the role.
func (m *machine) hasReportedPeer() bool {
	abort := &m.public.abort.value
	isOwnAbort := m.public.abort.exists() && abort.Reporter == m.rank()
	isNew := m.public.isNew(m.rank()) // see reviewer.review
	return isOwnAbort && !isNew && abort.Rank >= 0 && abort.Rank != abort.Reporter && m.self.Beacon != ""
}

// submitted records the store's answer to tx.
func (m *machine) submitted(tx *txn, ok bool) {
	switch {
	case tx.key() == m.presenceKey():
		m.storedIsStale = true // if the condition failed, the key is not what it was taken for
	case ok && strings.HasPrefix(tx.key(), leftPrefix):
		m.left = true
	case ok && tx.key() == coordinatorKey:
		m.tookOver = tx.conds[0].Revision != absent
	}
}

// setLease moves the participant's presence to a new lease.
func (m *machine) setLease(id rendezvous.LeaseID) {
	m.lease = id
	// The key may still exist under the old lease. A new version makes step write it again.
	m.request.version++
}

// setReady tells a running group whether it may admit this participant.
func (m *machine) setReady(ready bool) {
	if m.request.isJoinRequest() && m.request.ready != ready {
		m.request.wasReady = m.request.hasWaited()
		m.request.ready = ready
		m.request.version++
	}
}

// ban requests the eviction of the members with the given IDs, which a parent group has evicted. The request
// applies to the current generation and to all later ones.
func (m *machine) ban(ids []string) {
	for _, id := range ids {
		// A subgroup never grows, so other IDs do not matter once it has formed.
		matters := !m.joined() || m.current.Rank(id) >= 0
		if matters && !slices.Contains(m.banned, id) {
			m.banned = append(m.banned, id)
		}
	}
	m.requestBans()
}

// requestBans brings the request up to date with m.banned.
func (m *machine) requestBans() {
	for _, id := range m.banned {
		rank := m.current.Rank(id)
		if rank >= 0 && !slices.Contains(m.request.banned, rank) {
			m.request.banned = append(m.request.banned, rank)
			m.request.version++
		}
	}
}

// isWorking reports whether the application is using the latest generation, which has not failed.
func (m *machine) isWorking() bool { return m.settled && m.upToDate() && !m.aborted() }

// vote requests a successor of the current generation. A nil vote withdraws the request.
func (m *machine) vote(v *Vote) {
	m.request.version++
	m.request.voted = v != nil
	m.request.vote = Vote{}
	if v != nil {
		m.request.vote = *v
	}
	m.tookOver = false
}

// announceConnectFailure tells the others that this member has given up connecting the current generation.
func (m *machine) announceConnectFailure() {
	m.request.version++
	m.request.connectFailed = true
}

// announceClosing tells the others not to wait for this member, which will request nothing more.
func (m *machine) announceClosing(collectives uint64) {
	m.vote(nil) // also increments the version
	m.request.closing = true
	m.request.collectives = collectives
}

// advance moves to a newer generation that includes this member, and reports whether there is one.
func (m *machine) advance() (bool, error) {
	if m.evicted() || m.isBanned() {
		return false, ErrEvicted
	}
	if m.upToDate() || !m.inRecord() {
		return false, nil
	}

	m.current = m.public.record.value
	m.settled = false
	m.tookOver = false
	m.agreed = 0
	m.failure = nil
	// The request in the store names the previous record, so the coordinator ignores it. Keeping the version
	// saves a write until this member has something to request.
	m.request = presence{version: m.request.version, record: m.current.ID}
	m.requestBans()
	return true, nil
}

// gather contributes values to the next all-gather.
func (m *machine) gather(values []string) {
	m.request.version++
	m.request.gatherRound++
	m.request.values = values
}

// gatherResult returns the values in rank order, or nil if the all-gather is pending. It succeeds on all
// members that remain in the lineage, or on none.
func (m *machine) gatherResult() ([]string, error) {
	if !m.upToDate() {
		// Any result was deleted with the generation.
		return nil, ErrAborted
	}

	// The result takes precedence over an abort. If both exist, the result was written first (see
	// completeGather), and other members may already have returned it.
	result := &m.public.gathered.value
	if result.round == m.request.gatherRound {
		if len(result.values) != len(m.current.Members)*len(m.request.values) {
			return nil, errMalformed
		}
		return result.values, nil
	}
	if m.public.abort.exists() {
		return nil, ErrAborted
	}
	return nil, nil
}

// agree contributes flags to the next round of Agree.
func (m *machine) agree(flags uint64) {
	if m.request.agreeRound != m.agreed {
		// An interrupted call has contributed to this round. The coordinator may have used its flags,
		// so they must not change.
		return
	}
	m.request.version++
	m.request.agreeRound = m.agreed + 1
	m.request.flags = flags
}

// agreeResult returns the result of the round that this member has contributed to, if there is one yet.
func (m *machine) agreeResult() (flags uint64, done bool, err error) {
	result := &m.public.agreement.value
	switch {
	case m.evicted() || m.isBanned():
		return 0, false, ErrEvicted
	case slices.Contains(result.failed, m.rank()):
		// The others went on without this member's flags. Even with a new lease, it will not be in
		// the next record.
		return 0, false, ErrEvicted
	case !m.upToDate():
		// Any result was deleted with the generation.
		return 0, false, ErrSkipped
	case result.round < m.request.agreeRound:
		return 0, false, nil // pending
	case result.round > m.request.agreeRound:
		// A later round has overwritten the result.
		return 0, false, ErrSkipped
	case slices.Contains(result.skipped, m.rank()):
		// The coordinator saw a vote instead of this member's flags, so the result omits them.
		return 0, false, ErrSkipped
	}

	m.agreed = result.round
	return result.flags, true, nil
}
