package membership

// Close compares the collectives of the ranks, but a replaced generation is never closed in that sense. The coordinator
// therefore makes the comparison in the transaction that replaces it.
//
// After a failure, the members have begun different numbers of collectives, which is no mismatch. For example, ranks 0,
// 1 and 2 vote after 901, 900 and 901 collectives. The coordinator compares the digests of the first 900 for ranks 1
// and 0, and those of the first 901 for ranks 0 and 2. If a pair differs, the next record has a Mismatch. That
// generation never connects and has no successor, so Change fails on all its members, however often they call it.

import (
	"cmp"
	"fmt"
	"slices"
)

// A History describes the collectives of one member in one generation. Collectives are numbered from 1.
type History struct {
	LaunchRank int

	// Begun is the number of collectives that the member has begun. Digests[i] is a hash of the first Begun-i of them.
	// Digests is empty if the member could not compute them.
	Begun   uint64
	Digests []uint64

	// Calls[i] is an opaque description of collective Latest-i. Latest exceeds Begun if the member has sent messages for
	// collectives that are still queued.
	Latest uint64
	Calls  []string
}

func (h *History) code(c *codec) {
	c.int(&h.LaunchRank)
	c.uint(&h.Begun, &h.Latest)
	c.uints(&h.Digests)
	c.strings(&h.Calls)
}

// Text returns h as the text of the notice FirstToClose.
func (h *History) Text() string { return string(encode(h)) }

// ParseHistory is the inverse of History.Text.
func ParseHistory(text string) (History, error) {
	var h History
	if err := decode([]byte(text), &h); err != nil {
		return History{}, err
	}
	return h, nil
}

// A Mismatch says that two members have made different collectives in a generation. It is the error of Change.
type Mismatch struct {
	LaunchRanks [2]int
	// Seq is the number of a collective that differs, and Calls describes it for each member. If the histories do not
	// reach back to that collective, Calls holds empty strings, and Seq is the number of a later one.
	Seq   uint64
	Calls [2]string
}

func (m *Mismatch) Error() string {
	return fmt.Sprintf("ranks %d and %d differ in one of their first %d collectives", m.LaunchRanks[0], m.LaunchRanks[1], m.Seq)
}

func (m *Mismatch) code(c *codec) {
	c.int(&m.LaunchRanks[0], &m.LaunchRanks[1])
	c.uint(&m.Seq)
	c.string(&m.Calls[0], &m.Calls[1])
}

// ReportHistory gives the node the source of the history for the votes that it casts in g by itself; see
// voteInRecoveringParents. history must not block.
func (g *Generation) ReportHistory(history func() History) {
	n := g.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.m.current.ID == g.ID {
		n.history = history
	}
}

// findMismatch compares the histories of survivors, which have all voted, and that of the first member that has closed
// the generation. Each other member that has closed it has compared itself with that first one.
func (t *tally) findMismatch(survivors []Member) *Mismatch {
	var histories []*History
	for rank, m := range t.record.value.Members {
		if holdsSlot(survivors, m.Slot, m.ID) {
			histories = append(histories, &t.requests[rank].vote.History)
		}
	}
	if closed, err := ParseHistory(t.notices[FirstToClose].Text); err == nil {
		histories = append(histories, &closed)
	}

	// The calls come first, because they give the better description.
	if m := compareNeighbors(histories, func(h *History) uint64 { return h.Latest }, compareCalls); m != nil {
		return m
	}
	histories = slices.DeleteFunc(histories, func(h *History) bool { return len(h.Digests) == 0 })
	return compareNeighbors(histories, func(h *History) uint64 { return h.Begun }, compareDigests)
}

// compareNeighbors sorts histories by length, and compares each with the next. Equality is transitive, so that covers
// all pairs.
func compareNeighbors(histories []*History, length func(*History) uint64, compare func(shorter, longer *History) *Mismatch) *Mismatch {
	slices.SortStableFunc(histories, func(a, b *History) int { return cmp.Compare(length(a), length(b)) })
	for i := 1; i < len(histories); i++ {
		if m := compare(histories[i-1], histories[i]); m != nil {
			return m
		}
	}
	return nil
}

// compareCalls returns the oldest difference among the calls that both histories describe, or nil.
func compareCalls(shorter, longer *History) *Mismatch {
	lead := longer.Latest - shorter.Latest
	if lead >= uint64(len(longer.Calls)) {
		return nil
	}

	theirs := longer.Calls[lead:]
	for age := min(len(shorter.Calls), len(theirs)) - 1; age >= 0; age-- {
		if shorter.Calls[age] != theirs[age] {
			return &Mismatch{
				LaunchRanks: [2]int{shorter.LaunchRank, longer.LaunchRank},
				Seq:         shorter.Latest - uint64(age),
				Calls:       [2]string{shorter.Calls[age], theirs[age]},
			}
		}
	}
	return nil
}

// compareDigests compares all collectives that both members have begun, unless longer is too far ahead.
func compareDigests(shorter, longer *History) *Mismatch {
	lead := longer.Begun - shorter.Begun
	if lead >= uint64(len(longer.Digests)) || longer.Digests[lead] == shorter.Digests[0] {
		return nil
	}
	return &Mismatch{LaunchRanks: [2]int{shorter.LaunchRank, longer.LaunchRank}, Seq: shorter.Begun}
}
