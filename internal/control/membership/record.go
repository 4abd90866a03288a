package membership

import (
	"cmp"
	"fmt"
	"slices"
)

// A Member is one participant of a lineage.
type Member struct {
	ID string // random, and constant across generations
	// Slot is the rank that the member requested or, for a spare, that of the member it has replaced. It
	// is unique in a record and orders its members. In the join request of a worker, Slot and LaunchRank are
	// launcher.AutoRank.
	Slot       int
	WorldSize  int // the size that the member requested, without spares
	LaunchRank int // the rank that it requested in the root lineage
	Host       string
	PID        int
	Process    uint64 // random, and the same for all members in one process
	// Origin says who a worker is. Unlike ID, it stays the same if the worker calls Join again, but a restarted worker has
	// another. It is 0 for a member that has asked for a rank. See originOf.
	Origin       uint64
	PIDNamespace string // see hostinfo.PIDNamespace
	Beacon       string // the address of its Beacon, or ""
	HostsStore   bool   // the process has started the embedded store
	Standby      bool   // its job has spares, so it may take any vacant slot
	Late         bool   // it has joined a running group
	New          bool   // it is late, and no generation that includes it has connected yet
}

// isSpare reports whether a participant that asks to join has no slot of its own.
func (m *Member) isSpare() bool { return m.Slot >= m.WorldSize }

// sharesProcess reports whether m and other run in the same process.
func (m *Member) sharesProcess(other *Member) bool { return m.Process == other.Process }

// canObserve reports whether other runs in another process on the same host and in the same PID namespace as
// m, so that m can look that process up by its PID.
func (m *Member) canObserve(other *Member) bool {
	sameNamespace := m.PIDNamespace != "" && m.PIDNamespace == other.PIDNamespace && m.Host == other.Host
	return sameNamespace && m.PID != other.PID
}

// Label returns the host name and PID, for messages.
func (m *Member) Label() string { return fmt.Sprintf("%s, pid %d", m.Host, m.PID) }

// code omits Origin, which a Record and a presence code among their last fields; see codec.atEnd.
func (m *Member) code(c *codec) {
	c.string(&m.ID, &m.Host, &m.PIDNamespace, &m.Beacon)
	c.int(&m.Slot, &m.WorldSize, &m.LaunchRank, &m.PID)
	c.uint(&m.Process)
	c.bool(&m.HostsStore, &m.Standby, &m.Late, &m.New)
}

// Terms are the settings that a run takes from its rank 0.
type Terms struct {
	// Settings holds "name=value" lines. A rank is admitted to a running group only if its own are equal.
	Settings string
	// MinSize is the smallest generation that connects. A smaller one waits for replacements.
	MinSize int
}

func (t *Terms) code(c *codec) {
	c.string(&t.Settings)
	c.int(&t.MinSize)
}

// A Record is the committed membership of one generation. It is immutable.
//
// A run is a sequence of generations that starts with all ranks of a job. A lineage has several if the
// job is started again with the same ID.
type Record struct {
	ID         uint64 // unique among all generations of all lineages
	Generation int    // from 1; see firstGenerationAfter
	Fence      uint64 // exceeds that of all earlier generations; see firstFenceAfter
	First      bool   // the first generation of its run
	Size       int    // the number of members in the first generation
	Terms
	Members []Member // by rank

	// SuspectLink holds the two ranks whose connection has failed or may have, or is empty. If it is set, the
	// members test their links before they connect; see Generation.Locate.
	SuspectLink []int
	// Evicted holds the IDs of the members of the previous generation that were omitted without having left.
	Evicted []string
	// Reasons says why each of those members was omitted.
	Reasons []Reason
	// Lost holds the launch ranks of this run that have failed and have not returned.
	Lost []int
	// Losses counts the members of this run that have failed, even if they have been replaced.
	Losses int
	// StoreEnding reports that the member that started the embedded store has been evicted. It stays set after
	// that member has handed the store over, because a handover does not change the record.
	StoreEnding bool

	// Mismatch is set if the members have made different collectives in the previous generation; see history.go.
	Mismatch *Mismatch

	// Finished marks a record without members, which tells late replacements that the run is over.
	// Closed then holds the launch ranks that ended it.
	Finished bool
	Closed   []int
	// If workers have finished the run, Finishers holds their origins, and Stragglers is the number of workers that may
	// still arrive for it, not counting the spares.
	Finishers  []uint64
	Stragglers int
}

// Rank returns the rank of the member with the given ID, or -1.
func (r *Record) Rank(id string) int {
	for rank := range r.Members {
		if r.Members[rank].ID == id {
			return rank
		}
	}
	return -1
}

// launchRanks returns the sorted launch ranks of the given ranks, which is how messages identify processes.
func (r *Record) launchRanks(ranks []int) []int {
	result := make([]int, len(ranks))
	for i, rank := range ranks {
		result[i] = r.Members[rank].LaunchRank
	}
	slices.Sort(result)
	return result
}

// Without returns the ranks of the members of r that are not in other, a record of the same lineage.
func (r *Record) Without(other *Record) []int {
	var ranks []int
	for rank, m := range r.Members {
		if !holdsSlot(other.Members, m.Slot, m.ID) {
			ranks = append(ranks, rank)
		}
	}
	return ranks
}

// StoreHost returns the lowest rank whose process runs the embedded store, or -1.
func (r *Record) StoreHost() int {
	return slices.IndexFunc(r.Members, func(m Member) bool { return m.HostsStore })
}

func (r *Record) has(rank int) bool { return rank >= 0 && rank < len(r.Members) }

// hasLaunchRank reports whether one of members was started with the given rank.
func hasLaunchRank(members []Member, launchRank int) bool {
	return slices.ContainsFunc(members, func(m Member) bool { return m.LaunchRank == launchRank })
}

// hasNewMembers reports whether r includes ranks that have never been connected to the group.
func (r *Record) hasNewMembers() bool {
	return slices.ContainsFunc(r.Members, func(m Member) bool { return m.New })
}

// Translate converts ranks of r to ranks of other, omitting the members that are not in both.
func (r *Record) Translate(ranks []int, other *Record) []int {
	var result []int
	for _, rank := range ranks {
		if translated := other.Rank(r.Members[rank].ID); translated >= 0 {
			result = append(result, translated)
		}
	}
	return result
}

func (r *Record) code(c *codec) {
	c.uint(&r.ID, &r.Fence)
	c.int(&r.Generation, &r.Size)
	c.bool(&r.First, &r.StoreEnding, &r.Finished)
	r.Terms.code(c)
	codeList(c, &r.Members, (*Member).code)
	c.ints(&r.SuspectLink)
	c.strings(&r.Evicted)
	c.ints(&r.Lost)
	c.ints(&r.Closed)
	if c.atEnd() {
		return
	}
	codeList(c, &r.Reasons, (*Reason).code)
	if c.atEnd() {
		return
	}
	codeOptional(c, &r.Mismatch, (*Mismatch).code)
	c.int(&r.Losses, &r.Stragglers)
	c.uints(&r.Finishers)
	for i := range r.Members {
		c.uint(&r.Members[i].Origin)
	}
}

// findSlot returns the index of slot in members, which are ordered by slot, or the index at which it
// would be inserted.
func findSlot(members []Member, slot int) (index int, found bool) {
	return slices.BinarySearchFunc(members, slot, func(m Member, slot int) int {
		return cmp.Compare(m.Slot, slot)
	})
}

// holdsSlot reports whether members includes the one with the given slot and ID. Unlike Record.Rank,
// it takes logarithmic time.
func holdsSlot(members []Member, slot int, id string) bool {
	i, found := findSlot(members, slot)
	return found && members[i].ID == id
}

// AbortKind classifies an [Abort].
type AbortKind int

// The reasons for aborting a generation.
const (
	Reported    AbortKind = iota // Reporter encountered the error in Detail
	LinkFailure                  // Reporter encountered the error in Detail on its connection to Rank
	LeaseEnded                   // Rank has no lease and cannot be reached
	LeftEarly                    // Rank left while the generation was connecting
	Stalled                      // Rank is new, and kept the others from connecting; only a guess if Reporter is set
	Unreachable                  // Locate found that Rank is not connected to the others
	Banned                       // Rank was evicted from a group that this one derives from
	HungUp                       // like LinkFailure, but Rank has ended the connection as an exiting process does
)

// IsOfLink reports whether the connection between Reporter and Rank has failed.
func (k AbortKind) IsOfLink() bool { return k == LinkFailure || k == HungUp }

// noReporter is the Reporter of an abort that the coordinator derived from the members' keys.
const noReporter = -1

// An Abort is the first failure of a generation.
type Abort struct {
	Kind           AbortKind
	Rank, Reporter int
	Detail         string // the text of a Reason if this package has found the fault, and otherwise opaque
}

func (a *Abort) code(c *codec) {
	c.int((*int)(&a.Kind), &a.Rank, &a.Reporter)
	c.string(&a.Detail)
}

// A Vote requests the next generation.
type Vote struct {
	Grow        bool   // admit joining ranks, provided that all voters agree
	Exclude     []int  // ranks to evict without waiting for them
	Collectives uint64 // the number that the voter has started in this generation
	// History describes those collectives. It may be zero.
	History History
	// SuspectLink is empty, or holds two ranks whose link may be broken although the abort of this generation
	// does not say so. The link may have failed in a subgroup, for example.
	SuspectLink []int
	// TestLinks asks for a test of the links although the voter suspects none in particular.
	TestLinks bool

	// reasons explains the exclusions that the program has not asked for; see Excluding.
	reasons []Reason
	// interrupts makes the voter announce a recovery if it has to wait. It is not stored.
	interrupts bool
}

// A Departure reports that a rank will start no more operations in this generation.
type Departure struct {
	Rank        int
	Collectives uint64 // the number that it has started
	Shrinking   bool   // it is waiting in Shrink
	Closing     bool   // it is still delivering what it has sent, and will then leave
	Orderly     bool   // it has left a root group that was working, which may finish the run
}

// Final reports whether the rank has left. Unless the generation is aborted, it has then delivered
// everything that it sent.
func (d *Departure) Final() bool { return !d.Shrinking && !d.Closing }

func (d *Departure) code(c *codec) {
	c.int(&d.Rank)
	c.uint(&d.Collectives)
	c.bool(&d.Shrinking, &d.Closing, &d.Orderly)
}

// presence is the value of a participant's key: everything that it currently requests.
type presence struct {
	version int // incremented by every change

	record uint64 // the ID of the generation that the fields below refer to; 0 for a join request

	// For a join request.
	self  Member
	terms Terms
	ready bool // a running group may admit the participant; see applicant.getReady
	// wasReady shows that the participant has waited for an earlier run. ready alone does not, because it ends when the
	// members exit one after the other.
	wasReady bool

	// For the detection of failures.
	sawAbort bool  // proves that the member was alive after the abort
	banned   []int // ranks that were evicted from a group that this one derives from

	// For the next generation.
	voted bool
	vote  Vote

	// connectFailed shows that the member is no longer trying to connect this generation; see Node.findStuck.
	connectFailed bool

	// For the latest all-gather. Rounds count from 1 in each generation.
	gatherRound int
	values      []string

	// For the latest round of Agree.
	agreeRound int
	flags      uint64

	// For the first stage of a departure.
	closing     bool
	collectives uint64
}

// isJoinRequest reports whether p was written before its participant had entered any generation.
func (p *presence) isJoinRequest() bool { return p.record == 0 }

// hasWaited reports whether a running group could have admitted the participant at some time.
func (p *presence) hasWaited() bool { return p.ready || p.wasReady }

func (p *presence) code(c *codec) {
	c.int(&p.version)
	c.uint(&p.record)
	if p.isJoinRequest() {
		p.self.code(c)
		p.terms.code(c)
		c.bool(&p.ready)
		if !c.atEnd() {
			c.uint(&p.self.Origin)
			c.bool(&p.wasReady)
		}
		return
	}

	c.bool(&p.voted, &p.vote.Grow, &p.vote.TestLinks, &p.closing, &p.sawAbort, &p.connectFailed)
	c.ints(&p.banned)
	c.ints(&p.vote.Exclude)
	c.ints(&p.vote.SuspectLink)
	c.uint(&p.vote.Collectives, &p.flags, &p.collectives)
	c.int(&p.gatherRound, &p.agreeRound)
	c.strings(&p.values)
	if c.atEnd() {
		return
	}
	codeList(c, &p.vote.reasons, (*Reason).code)
	if c.atEnd() {
		return
	}
	p.vote.History.code(c)
}

// summary is what the members need to know about each other's keys.
type summary struct {
	joining    bool  // Grow would admit a rank
	suspects   []int // ranks that have no lease but have not failed
	departures []Departure
}

func (s *summary) code(c *codec) {
	c.bool(&s.joining)
	c.ints(&s.suspects)
	codeList(c, &s.departures, (*Departure).code)
}

// gathered is the result of the latest all-gather.
type gathered struct {
	round  int
	values []string // those of rank 0, then those of rank 1, and so on
}

func (g *gathered) code(c *codec) {
	c.int(&g.round)
	c.strings(&g.values)
}

// confirmation is the value of the all-gather that ends the connection of a generation; see
// Generation.Confirm.
const confirmation = "\x00connected"

// confirmed reports whether all members have connected.
func (g *gathered) confirmed() bool { return len(g.values) > 0 && g.values[0] == confirmation }

// agreement is the result of the latest round of Agree.
type agreement struct {
	round   int
	flags   uint64
	failed  []int // ranks that had failed in this or an earlier round; the next record evicts them
	skipped []int // ranks that voted instead of taking part
}

func (a *agreement) code(c *codec) {
	c.int(&a.round)
	c.uint(&a.flags)
	c.ints(&a.failed)
	c.ints(&a.skipped)
}

// duplicate describes two join requests for the same slot, in order of arrival.
type duplicate struct{ first, second Member }

type duplicates []duplicate

func (d *duplicates) code(c *codec) {
	codeList(c, (*[]duplicate)(d), func(d *duplicate, c *codec) {
		d.first.code(c)
		d.second.code(c)
	})
}

// reply is a member's answer to the status query that was written at the given revision.
type reply struct {
	rank   int
	record uint64 // the ID of the generation
	query  uint64
	status string
}

func (r *reply) code(c *codec) {
	c.int(&r.rank)
	c.uint(&r.record, &r.query)
	c.string(&r.status)
}
