package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// This file decides which process is to blame for a call that takes too long. The rank that the call needs may only be
// waiting for another one, so the search follows the waits to their end. It works on the statuses alone, and does no I/O.
//
// For example, ranks 0 and 1 are in a barrier, which ranks 2 and 3 have not entered. Rank 2 waits for a message from
// rank 3 in a subgroup, and rank 3 is in an endless loop:
//
//	rank 0 --barrier--+--> rank 2 --recv--> rank 3
//	                  +-------------------> rank 3
//
// The search begins at the barrier of rank 0, and reaches ranks 2 and 3. Only rank 3 is in no call, so it is the
// straggler. If rank 3 were waiting for a message from rank 0 instead, the waits would form a cycle. No rank would then
// be more at fault than the others, and the search would name none.
//
// A call does not always prove that its process is waiting. If rank 3 has a goroutine that listens for a request to stop,
// it is in a receive although its main goroutine hangs. Such a call is doubtful. A process that has only doubtful calls
// is named if it is the only one that can be the straggler. Otherwise the search names none, because a wrong name
// costs the job a healthy rank.

// A survey holds the answers that the members of some groups have given so far.
type survey map[membership.Address]*answers

// answers holds the answers of one group. It has no members until the first of them has arrived.
type answers struct {
	members  []membership.Member
	statuses map[int]*status // by rank
	left     map[int]uint64  // the number of collectives of each rank that has left the group

	replaced bool // the group no longer exists

	// overdue is set once the members have had enough time, so that a missing answer says something about its rank.
	overdue bool
}

// A straggler is the process that is delaying a call.
type straggler struct {
	member *membership.Member // nil if there is none
	reason string             // an explanation, even if member is nil; "" only if there has been no search
}

// A link is one step in a chain of waits: call, which belongs to the process of the previous link, needs member.
type link struct {
	previous *link // nil if call is the one that takes too long
	call     *call
	member   *membership.Member
	status   *status // of member in the group of call; nil if it has not answered
}

// A search follows the chains of waits that begin at one call.
type search struct {
	survey survey
	waited time.Duration // how long that call has been waiting
	// guesses makes the search also follow doubtful calls, and go from a receive from any source to all other ranks.
	guesses bool

	links    map[string]*link // the processes that it has reached, by member ID
	onPath   map[string]bool  // those of them whose calls it is still following
	followed map[sharedCall]bool

	// The processes at which a chain ends.
	outside  []*link // are in no call
	doubtful []*link // have only doubtful calls
	unproven []*link // are only in receives without a deadline, which may be listeners that are too new to be recognized
	silent   []*link // have not answered in time
	slow     []*link // are within a collective, and need no other rank for it
	left     []*link // have closed the group, and are never named
	cycle    *link   // leads to a process that is already in its chain

	unasked []membership.Address // the groups that the survey lacks
	pending bool                 // an answer that could change the result is missing
}

// A sharedCall identifies the calls of different processes that all need the same ranks.
type sharedCall struct {
	group membership.Address
	kind  callKind
	seq   uint64
}

// A conclusion is the result of survey.conclude.
type conclusion struct {
	straggler
	final   bool                 // further answers are not needed
	unasked []membership.Address // the groups whose answers are needed next
}

// conclude returns what the answers say about c, a call of this process that has been waiting for the given time.
func (s survey) conclude(c *call, waited time.Duration) conclusion {
	certain := s.search(c, waited, false)
	if len(certain.outside) > 0 {
		// This holds even if other ranks have not answered, because those may only be slow. If several ranks are outside
		// of any call, some may just be between two calls.
		quietest := slices.MaxFunc(certain.outside, func(a, b *link) int { return cmp.Compare(a.status.Quiet, b.status.Quiet) })
		return conclusion{straggler: s.blame(quietest), final: !certain.pending, unasked: certain.unasked}
	}

	all := s.search(c, waited, true)
	return conclusion{straggler: s.choose(c, certain, all), final: !all.pending, unasked: all.unasked}
}

// choose returns the straggler if no chain of certain waits leads to a process that is outside of any call. certain and
// all are the searches from c without and with guesses.
func (s survey) choose(c *call, certain, all *search) straggler {
	answered := slices.Concat(all.outside, all.doubtful)
	suspects := slices.Concat(answered, all.silent)

	// Suppose that ranks 1 and 2 each wait for a message from the other. Only rank 1 has begun a collective since, so
	// rank 1 seems to hang beside a listener. But the receive of rank 1 may be a real wait, and rank 2 may hang beside a
	// listener that is too new to be recognized. Both ranks are therefore suspects.
	if len(all.doubtful) == 1 && !all.onlyListens(all.doubtful[0]) {
		suspects = append(suspects, all.unproven...)
	}

	// Workers that wait for work are doubtful, but not if they are waiting for the one process that is in no call.
	mayHang := func(l *link) bool { return !l.awaitsWork() }
	if len(all.outside) == 1 && !slices.ContainsFunc(all.doubtful, mayHang) {
		suspects = slices.Concat(all.outside, all.silent)
	}

	switch {
	case len(answered) == 0 && len(certain.silent) > 0:
		first := certain.silent[0]
		reason := fmt.Sprintf("no response from %s (stopped, overloaded or unreachable)", phrase(certain.silent))
		if first.previous != nil {
			reason = s.describeChain(first) + "; " + reason
		}
		return straggler{member: first.member, reason: reason}

	case len(suspects) > 1:
		return straggler{reason: fmt.Sprintf("the waits lead to %s, and any of them may be the straggler", phrase(suspects))}
	case len(suspects) == 1 && (len(all.silent) == 1 || !all.pending): // a missing answer may reveal another suspect
		return s.blame(suspects[0])

	case len(certain.slow) > 0:
		return s.blame(certain.slow[0])
	case len(certain.left) > 0:
		return straggler{reason: fmt.Sprintf("%s closed the group without making the matching call", phrase(certain.left))}
	case all.pending:
		return straggler{reason: "the ranks did not respond to a status query through the store"}
	case all.cycle != nil:
		return straggler{reason: "the ranks are waiting for each other: " + s.describeChain(cmp.Or(certain.cycle, all.cycle))}
	case c.Kind == collectiveCall && len(all.links) == 0:
		return straggler{reason: "all ranks have entered it and are responsive; the network or a host is slow"}
	}
	return straggler{reason: "the ranks that it needs are responsive and within their calls; the network or a host is slow"}
}

func (s survey) search(c *call, waited time.Duration, guesses bool) *search {
	result := &search{
		survey:   s,
		waited:   waited,
		guesses:  guesses,
		links:    map[string]*link{},
		onPath:   map[string]bool{},
		followed: map[sharedCall]bool{},
	}
	result.follow(nil, c)
	return result
}

// follow visits the processes that c needs. from is the link that has led to the process of c.
func (s *search) follow(from *link, c *call) {
	shared := sharedCall{group: c.Group, kind: c.Kind, seq: c.Seq}
	if s.followed[shared] || (c.Kind == anySourceCall && !s.guesses) {
		return
	}

	group := s.survey[c.Group]
	if group == nil && !slices.Contains(s.unasked, c.Group) {
		s.unasked = append(s.unasked, c.Group)
	}
	if group != nil && group.replaced && from != nil { // c is about to fail, or has failed long ago
		return
	}
	if group == nil || group.members == nil {
		s.pending = true
		return
	}

	for _, rank := range c.candidates(len(group.members)) {
		l := &link{previous: from, call: c, member: &group.members[rank], status: group.statuses[rank]}
		s.examine(l, group, rank)
	}

	// Without this, a collective of n ranks would be followed n times.
	s.followed[shared] = c.Kind != peerCall
}

// candidates returns the ranks that c may need in a group of the given size.
func (c *call) candidates(size int) (ranks []int) {
	if c.Kind == peerCall {
		isInvalid := func(rank int) bool { return rank < 0 || rank >= size } // c may come from another process
		return slices.DeleteFunc(slices.Clone(c.Peers), isInvalid)
	}

	for rank := range size {
		ranks = append(ranks, rank)
	}
	return ranks
}

// examine decides whether l.call needs l.member, which has the given rank in group, and if so visits that process.
func (s *search) examine(l *link, group *answers, rank int) {
	c := l.call
	if collectives, hasLeft := group.left[rank]; hasLeft {
		// The rank may be healthy, and have closed the group only to recover from the same delay. If c needs it, c is
		// about to fail with ErrPeerLeft.
		isNeeded := c.Kind == peerCall || (c.Kind == collectiveCall && collectives < c.Seq)
		if isNeeded && l.previous == nil {
			s.left = append(s.left, l)
		}
		return
	}

	if l.status == nil {
		s.pending = true
		if group.overdue && s.links[l.member.ID] == nil {
			s.links[l.member.ID] = l
			s.silent = append(s.silent, l)
		}
		return
	}

	switch c.Kind {
	case collectiveCall:
		if l.status.isSlowWithin(c.Seq, rank) {
			s.slow = append(s.slow, l)
		}
		if l.status.hasNotEntered(c.Seq) {
			s.visit(l)
		}
	case controlCall:
		if !l.status.isInControlCall(c.Group) {
			s.visit(l)
		}
	case anySourceCall:
		if rank != c.Caller {
			s.visit(l)
		}
	case peerCall:
		if !c.Underway {
			s.visit(l)
		}
	}
}

// hasNotEntered reports whether the rank has not begun collective seq, and is not in an earlier one either. If it is in
// an earlier one, any rank that it lacks there has not entered collective seq either, and is found directly.
func (s *status) hasNotEntered(seq uint64) bool { return s.Running == 0 && s.Begun < seq }

// isSlowWithin reports whether rank, whose status is s, holds up collective seq from within a collective. It then waits
// for its own GPU, or is still computing in an earlier collective.
func (s *status) isSlowWithin(seq uint64, rank int) bool {
	if s.Running == 0 || s.Running > seq {
		return false
	}
	return s.Waiting == rank || (s.Running < seq && s.Waiting < 0)
}

// onlyListens reports whether each call of the process of l is known to be a listener, or is a poll that it has given up.
func (s *search) onlyListens(l *link) bool {
	mayMatter := func(c call) bool { return c.Role != listens && (!c.Polls || !s.hasEndedLongAgo(&c)) }
	return !slices.ContainsFunc(l.status.Calls, mayMatter)
}

// awaitsWork reports whether the latest call of the process of l, in the group in which it is needed, is a wait for work.
// Its goroutine then has nothing to do until that work arrives.
func (l *link) awaitsWork() bool {
	return slices.ContainsFunc(l.status.Calls, func(c call) bool { return c.AwaitsWork && c.Group == l.call.Group })
}

func (s *status) isInControlCall(group membership.Address) bool {
	return slices.ContainsFunc(s.Calls, func(c call) bool { return c.Kind == controlCall && c.Group == group })
}

// visit follows the calls of l.member, which has answered, unless the search has done so before.
func (s *search) visit(l *link) {
	id := l.member.ID
	if s.onPath[id] && s.cycle == nil {
		s.cycle = l
	}
	if s.links[id] != nil {
		return
	}
	s.links[id] = l

	calls := l.status.Calls
	var blocking, possible []*call // the calls that are not doubtful
	for i := range calls {
		switch c := &calls[i]; {
		case s.isDoubtful(c):
		case c.Role == blocks:
			blocking = append(blocking, c)
		default:
			possible = append(possible, c)
		}
	}

	// The process is waiting for each of its blocking calls. Of several receives that may be listeners, only one need
	// matter, and there is no telling which.
	certain := blocking
	switch {
	case len(calls) == 0 && s.mayBeFlowing(l):
		s.doubtful = append(s.doubtful, l.previous, l)
	case len(calls) == 0:
		s.outside = append(s.outside, l)
	case len(blocking) > 0:
	case len(possible) == 0:
		s.doubtful = append(s.doubtful, l)
	default:
		s.unproven = append(s.unproven, l)
		certain = mostTelling(possible)
	}

	s.onPath[id] = true
	for i := range calls {
		if s.guesses || slices.Contains(certain, &calls[i]) {
			s.follow(l, &calls[i])
		}
	}
	s.onPath[id] = false
}

// mayBeFlowing reports whether the wait of l, for a process that is in no call, may be just the pause between two
// messages. For example, a process hangs while one of its goroutines receives a heartbeat every second. That receive has
// begun only lately, and its sender has lately made a call. Either process may then be the straggler.
func (s *search) mayBeFlowing(l *link) bool {
	beganLately := l.previous != nil && l.call.receives() && l.call.Waited < s.waited/2
	return beganLately && l.status.Quiet < s.waited/2
}

// mostTelling returns the one of receives for which their process is evidently waiting, or nil. A receive in which a
// caller blocks takes precedence over polls, such as a quick check for a request to stop.
func mostTelling(receives []*call) []*call {
	if len(receives) > 1 {
		receives = slices.DeleteFunc(receives, func(c *call) bool { return c.Polls })
	}
	if len(receives) > 1 {
		return nil
	}
	return receives
}

// isDoubtful reports whether the process of c may hang elsewhere in spite of c.
func (s *search) isDoubtful(c *call) bool { return c.Role >= likelyListens || s.hasEndedLongAgo(c) }

// hasEndedLongAgo reports whether c has ended in the first half of the delay. Its process has then been outside of c for
// longer than within.
func (s *search) hasEndedLongAgo(c *call) bool { return c.Age > s.waited/2 }

// blame returns the process at the end of a chain as the straggler.
func (s survey) blame(end *link) straggler {
	return straggler{member: end.member, reason: s.describeEnd(end)}
}

// describeEnd says how the chain leads to the process of end, and what that process has failed to do.
func (s survey) describeEnd(end *link) string {
	rank := end.member.LaunchRank
	isDirect := end.previous == nil
	isCollective := end.call.Kind == collectiveCall

	var omission string
	switch {
	case end.status == nil:
		omission = fmt.Sprintf("no response from rank %d (stopped, overloaded or unreachable)", rank)
	case isCollective && end.status.Running != 0 && end.status.Waiting >= 0:
		omission = fmt.Sprintf("Request.WaitEvent has not completed on rank %d", rank)
	case isCollective && end.status.Running != 0:
		omission = fmt.Sprintf("still in %s #%d on rank %d", end.status.Op, end.status.Running, rank)
	case isCollective && isDirect:
		absent := s.absentFrom(end.call)
		if len(absent) == 1 {
			return fmt.Sprintf("not entered by rank %d; its last collective was #%d", rank, end.status.Begun)
		}
		return fmt.Sprintf("not entered by %s; the last collective of rank %d was #%d", ranklist.Phrase(absent), rank, end.status.Begun)
	default:
		omission = fmt.Sprintf("rank %d has not made the matching call", rank)
	}

	if isDirect {
		return omission
	}
	return s.describeChain(end) + "; " + omission
}

// absentFrom returns the sorted launch ranks of the processes that are known not to have entered c, a collective.
func (s survey) absentFrom(c *call) (launchRanks []int) {
	group := s[c.Group]
	for rank := range group.members {
		_, hasLeft := group.left[rank]
		if status := group.statuses[rank]; !hasLeft && status != nil && status.hasNotEntered(c.Seq) {
			launchRanks = append(launchRanks, group.members[rank].LaunchRank)
		}
	}
	slices.Sort(launchRanks)
	return launchRanks
}

// maxDescribedLinks keeps the description of a chain through hundreds of ranks to a few lines.
const maxDescribedLinks = 8

// describeChain returns a text such as "not entered by rank 1; rank 1 waits in recv #4 for rank 2".
func (s survey) describeChain(end *link) string {
	var waits []string
	first := end
	for ; first.previous != nil; first = first.previous {
		waiter := first.previous.member
		waits = append(waits, fmt.Sprintf("rank %d waits in %v for rank %d", waiter.LaunchRank, first.call, first.member.LaunchRank))
	}
	slices.Reverse(waits)

	if omitted := len(waits) - maxDescribedLinks; omitted > 1 {
		const kept = maxDescribedLinks / 2
		waits = slices.Replace(waits, kept, kept+omitted, fmt.Sprintf("%d more ranks wait in turn", omitted))
	}

	text := strings.Join(waits, ", ")
	if first.call.Kind == collectiveCall { // the error does not say which ranks the collective needs
		return fmt.Sprintf("not entered by %s; %s", ranklist.Phrase(s.absentFrom(first.call)), text)
	}
	return text
}

// phrase lists the processes of links by their launch ranks, as in "ranks 3-5, 7".
func phrase(links []*link) string {
	var launchRanks []int
	for _, l := range links {
		launchRanks = append(launchRanks, l.member.LaunchRank)
	}
	slices.Sort(launchRanks)
	return ranklist.Phrase(slices.Compact(launchRanks))
}
