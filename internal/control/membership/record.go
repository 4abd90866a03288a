package membership

import (
	"cmp"
	"fmt"
	"slices"
)

// A Member is one participant of a lineage.
type Member struct {
	ID string // random, and constant across generations
	// Slot is the rank that the member requested. It is unique in a record and orders its members.
	Slot         int
	WorldSize    int // the size that the member requested
	LaunchRank   int // Slot in the root lineage
	Host         string
	PID          int
	PIDNamespace string // see hostinfo.PIDNamespace
	HostsStore   bool   // the process runs the embedded store
}

// Label returns the host name and PID, for messages.
func (m *Member) Label() string { return fmt.Sprintf("%s, pid %d", m.Host, m.PID) }

func (m *Member) code(c *codec) {
	c.string(&m.ID, &m.Host, &m.PIDNamespace)
	c.int(&m.Slot, &m.WorldSize, &m.LaunchRank, &m.PID)
	c.bool(&m.HostsStore)
}

// A Record is the committed membership of one generation. It is immutable.
type Record struct {
	ID         uint64   // unique among all generations of all lineages
	Generation int      // from 1
	Members    []Member // by rank
	// SuspectLink holds the two ranks whose connection failed in the previous generation, or is empty.
	SuspectLink []int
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

func (r *Record) code(c *codec) {
	c.uint(&r.ID)
	c.int(&r.Generation)
	codeList(c, &r.Members, (*Member).code)
	c.ints(&r.SuspectLink)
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
	LinkFailure                  // likewise, on its connection to Rank
	LeaseEnded                   // Rank's process exited or stopped renewing its lease
	LeftEarly                    // Rank left while the generation was connecting
)

// noReporter is the Reporter of an abort that the coordinator derived from the members' keys.
const noReporter = -1

// An Abort is the first failure of a generation.
type Abort struct {
	Kind           AbortKind
	Rank, Reporter int
	Detail         string // opaque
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
}

// A Departure reports that a rank will start no more operations in this generation.
type Departure struct {
	Rank        int
	Collectives uint64 // the number that it has started
	Shrinking   bool   // it is waiting in Shrink
	Closing     bool   // it is still delivering what it has sent, and will then leave
}

// Final reports whether the rank has left. Unless the generation is aborted, it has then delivered
// everything that it sent.
func (d *Departure) Final() bool { return !d.Shrinking && !d.Closing }

func (d *Departure) code(c *codec) {
	c.int(&d.Rank)
	c.uint(&d.Collectives)
	c.bool(&d.Shrinking, &d.Closing)
}

// presence is the value of a participant's key: everything that it currently requests.
type presence struct {
	version int // incremented by every change

	record uint64 // the ID of the generation that the fields below refer to; 0 for a join request
	self   Member // encoded only in a join request

	// For the next generation.
	voted bool
	vote  Vote

	// For the latest all-gather. Rounds count from 1 in each generation.
	gatherRound int
	value       string

	// For the latest round of Agree.
	agreeRound int
	flags      uint64

	// For the first stage of a departure.
	closing     bool
	collectives uint64
}

// isJoinRequest reports whether p was written before its participant had entered any generation.
func (p *presence) isJoinRequest() bool { return p.record == 0 }

func (p *presence) code(c *codec) {
	c.int(&p.version)
	c.uint(&p.record)
	if p.isJoinRequest() {
		p.self.code(c)
		return
	}

	c.bool(&p.voted, &p.vote.Grow, &p.closing)
	c.ints(&p.vote.Exclude)
	c.uint(&p.vote.Collectives, &p.flags, &p.collectives)
	c.int(&p.gatherRound, &p.agreeRound)
	c.string(&p.value)
}

// summary is what the members need to know about each other's keys.
type summary struct {
	joining    bool // Grow would admit a rank
	departures []Departure
}

func (s *summary) code(c *codec) {
	c.bool(&s.joining)
	codeList(c, &s.departures, (*Departure).code)
}

// gathered is the result of the latest all-gather.
type gathered struct {
	round  int
	values []string // by rank
}

func (g *gathered) code(c *codec) {
	c.int(&g.round)
	codeList(c, &g.values, func(s *string, c *codec) { c.string(s) })
}

// agreement is the result of the latest round of Agree.
type agreement struct {
	round   int
	flags   uint64
	failed  []int // ranks without a lease in this or an earlier round; the next record evicts them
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
	query  uint64
	status string
}

func (r *reply) code(c *codec) {
	c.int(&r.rank)
	c.uint(&r.query)
	c.string(&r.status)
}
