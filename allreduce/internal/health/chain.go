package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/observe"
)

// This file finds the straggler: the process that is to blame for a call that takes too long. The rank that the
// call needs may itself be waiting for another rank, so the search follows the waits to their end. It works
// only on the statuses that the ranks have reported (see status.go), and does no I/O.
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
// Being in no call does not prove that a process is stuck, because a healthy process is in no call between any
// two calls. Suppose that rank 0 has waited 4 s for rank 1. Rank 1 has itself waited for rank 2 for 3.5 s of
// that time, has got its data, and now computes as usual. A process that has made a call, or returned from one,
// in the second half of the delay is therefore called active, and is not named (see isActive). The other
// processes are quiet.
//
// Calls in all related groups count, so a stuck process stays active while another of its goroutines sends
// heartbeats or polls for a message. A short delay has the opposite weakness, and can make a healthy process
// seem quiet. That happens if an earlier call has used up most of a shared deadline, or if the deadline is
// below a second, because a small call can seem up to 250 ms older than it is (see activityClock).
//
// Being in a call does not always prove that a process is waiting for another. Suppose that rank 3 has a
// listener, which is a goroutine that waits for a rare message such as a request to stop. Rank 3 is then in a
// receive although its main goroutine hangs. A call that may be of this kind is called doubtful (see
// isDoubtful), and the other calls are certain.
//
// A quiet process that has only doubtful calls is named as the straggler if no other process could be the
// straggler. That name is wrong if one of the calls is a real wait after all. Recover keeps such a process,
// because the abort ends its call, and it then calls Recover too. Nothing wakes a process that is computing,
// however, which is why an active one must not be named.
//
// A worker that waits for work in a receive with a context from Idle looks just like a stuck process with a
// listener. The search takes such a receive for a real wait only if it is the worker's latest call, and is in
// the group in which another rank waits for the worker (see awaitsWork). A receive whose message has begun to
// arrive is never doubtful, because it waits for the network and not for a rare event. The type role has the
// other rules.
//
// A process that polls is still waiting between its attempts. The search therefore also follows a receive or
// probe that has ended without a message, and a started operation for which Work.Wait has returned early.
// Suppose that rank 0 has waited 30 s for rank 1, whose latest receive from rank 2 has reached its deadline. If
// that receive ended within the last 15 s, the search follows it to rank 2. Otherwise it is doubtful, because
// rank 1 has had time to move on, and may be stuck itself (see hasEndedLongAgo).
//
// Other calls that have failed are not followed, and their process merely counts as active. A note of each such
// call would name the straggler slightly more often. But every way of giving up would need a note of its own,
// and a note that is missing or late would cost the job a healthy rank.
//
// A collective may wait for several ranks, so the waits can have several ends. The first of these cases that
// applies decides (see conclude and choose):
//
//  1. Certain waits lead to quiet processes that are in no call. The one that has been quiet for longest is
//     named.
//  2. The waits lead to an active process that has no certain call. Nobody is named.
//  3. The only processes that could be stuck have not answered. The first of them is named.
//  4. Several processes could be stuck. Nobody is named, and the error lists them.
//  5. One process could be stuck, such as a quiet one with only doubtful calls. It is named.
//  6. A rank is still computing in an earlier collective, is stuck in this one, or waits for Request.WaitEvent. It is
//     named.
//  7. A needed rank has closed the group, the store does not respond, the waits form a cycle, or all ranks are
//     inside the matching calls. Nobody is named, and the error says which of these is the case.

// A survey holds the answers to a status query that have arrived so far, for each group that was asked.
type survey map[membership.Address]*answers

// answers holds the answers of one group. It has no members until the first of them has arrived.
type answers struct {
	members  []membership.Member
	statuses map[int]*status // by rank
	left     map[int]uint64  // the number of collectives of each rank that has left the group

	replaced bool // the group no longer exists

	// overdue is set once the members have had enough time to answer. A member without a status then counts as
	// unresponsive.
	overdue bool
}

// A straggler is the process that is delaying a call.
type straggler struct {
	member *membership.Member // nil if there is none
	reason string             // an explanation, even if member is nil; "" only if there has been no search
}

// A link is one step in a chain of waits. It says that call cannot complete without the process member. call is
// a call of the process at which the previous link ends.
type link struct {
	previous *link // nil if call is the one that takes too long
	call     *call
	member   *membership.Member
	status   *status // of member in the group of call; nil if it has not answered
}

// A search follows the chains of waits that begin at one call.
type search struct {
	survey survey
	origin *call         // that call
	waited time.Duration // how long it has been waiting
	// guesses makes the search also follow doubtful calls, and go from a receive from any source to all other ranks.
	guesses bool

	links    map[string]*link // the processes that it has reached, by member ID
	onPath   map[string]bool  // those of them whose calls it is still following
	followed map[sharedCall]bool

	// The processes at which a chain ends.
	outside  []*link // are quiet, and in no call
	doubtful []*link // are quiet, and have only doubtful calls
	active   []*link // would be in one of those two lists if they were quiet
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
		// A quiet process that is needed and is in no call is the straggler, even if other ranks have not answered yet,
		// because those may only be slow. If there are several such processes, some may just have a long computation, so
		// blame the one that has been quiet for the longest time.
		quietest := slices.MaxFunc(certain.outside, func(a, b *link) int { return cmp.Compare(a.status.Quiet, b.status.Quiet) })
		return conclusion{straggler: s.blame(quietest), final: !certain.pending, unasked: certain.unasked}
	}

	all := s.search(c, waited, true)
	return conclusion{straggler: s.choose(c, certain, all), final: !all.pending, unasked: all.unasked}
}

// choose returns the straggler for c in the hard case, in which the certain waits do not lead to a quiet process
// that is in no call. certain is the search from c that follows only certain waits, and all is the search that also
// follows doubtful ones.
func (s survey) choose(c *call, certain, all *search) straggler {
	// An active process may be healthy, but it may also hang while another of its goroutines makes calls. It cannot be
	// named, and because it may be the straggler, no other suspect can be named either.
	if len(all.active) > 0 {
		return straggler{reason: s.describeActive(all.active[0])}
	}

	answered := slices.Concat(all.outside, all.doubtful)
	suspects := slices.Concat(answered, all.silent)

	// A worker that waits for work has only a doubtful call, so it would normally be a suspect. Suppose, however,
	// that all doubtful processes are such workers, and that exactly one process, such as their coordinator, is in
	// no call. That process explains why the workers are idle, so they are not suspects.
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
		origin:   c,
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
		// Never blame a rank that has left. It may be healthy, and have closed the group only to recover from the
		// same delay. If c needs the rank, c is about to fail with ErrPeerLeft anyway.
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
		if l.status.isSlowWithin(c.Seq, rank) || group.isStuckWithin(c.Seq, rank, s.waited) {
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

// hasNotEntered reports whether the rank has not begun collective seq, and is not in an earlier collective
// either. The search need not follow a rank that is still in an earlier collective. If that rank is waiting for
// rank X, then X has not entered collective seq either, and the search finds X directly.
func (s *status) hasNotEntered(seq uint64) bool { return s.Running == 0 && s.Begun < seq }

// isSlowWithin reports whether rank, whose status is s, holds up collective seq although it is inside a
// collective and needs no other rank. That is the case if it waits for its own GPU, or is still computing in an
// earlier collective.
func (s *status) isSlowWithin(seq uint64, rank int) bool {
	if s.Running == 0 || s.Running > seq {
		return false
	}
	return s.Waiting == rank || (s.Running < seq && s.Waiting < 0)
}

// isStuckWithin reports whether rank is in collective seq and waits for nobody, although another rank has had nothing from
// it for half of the delay. That happens in a page fault on a mapped file, for example.
func (a *answers) isStuckWithin(seq uint64, rank int, waited time.Duration) bool {
	if s := a.statuses[rank]; s.Running != seq || s.Waiting >= 0 {
		return false
	}
	for _, other := range a.statuses {
		if other.Waiting == rank && other.Blocked > waited/2 {
			return true
		}
	}
	return false
}

// awaitsWork reports whether l.member is an idle worker: its latest call is a receive with a context from Idle,
// and that receive is in the same group as the call that needs l.member. The worker then has nothing to do
// until its message arrives.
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

	// Decide which calls are certain. All blocking calls are. If the process has only receives that may be
	// listeners, one of them is probably a real wait, but mostTelling can say which only in simple cases.
	certain := blocking
	switch {
	case len(blocking) > 0:
	case len(possible) > 0:
		certain = mostTelling(possible)
	case s.isActive(l):
		s.active = append(s.active, l)
	case len(calls) == 0:
		s.outside = append(s.outside, l)
	default:
		s.doubtful = append(s.doubtful, l)
	}

	s.onPath[id] = true
	for i := range calls {
		if s.guesses || slices.Contains(certain, &calls[i]) {
			s.follow(l, &calls[i])
		}
	}
	s.onPath[id] = false
}

// isActive reports whether l.member has made a call, or returned from one, in the second half of the delay.
//
// No process counts as active in the search for Shrink or Recover. A program calls them after an error that may have
// named nobody, and they then wait for a long time. Their error must also name a stuck rank that still sends heartbeats.
func (s *search) isActive(l *link) bool {
	isLastResort := s.origin.Op == observe.Shrink || s.origin.Op == "recover"
	return !isLastResort && l.status.Quiet < s.waited/2
}

// mostTelling returns the receive that its process is evidently waiting for, as a slice of one element. That is
// the only receive or, of several, the only one that is not a poll, because a poll may be a quick check for a
// request to stop. If there is no such receive, the result is empty.
func mostTelling(receives []*call) []*call {
	if len(receives) > 1 {
		receives = slices.DeleteFunc(receives, func(c *call) bool { return c.Polls })
	}
	if len(receives) > 1 {
		return nil
	}
	return receives
}

// isDoubtful reports whether c fails to prove that its process is waiting. That is so if c is probably a
// listener, or has ended long ago. The process may then hang somewhere else.
func (s *search) isDoubtful(c *call) bool { return c.Role >= likelyListens || s.hasEndedLongAgo(c) }

// hasEndedLongAgo reports whether c ended in the first half of the delay that is being investigated. Its
// process has then spent most of that delay outside of c.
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
		omission = fmt.Sprintf("the GPU's default stream or Request.WaitEvent has not completed on rank %d", rank)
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

// describeActive is like describeEnd for an active process, and adds why that process is not named.
func (s survey) describeActive(end *link) string {
	return fmt.Sprintf("%s; rank %d was last in a call %v ago, so it may not be stuck",
		s.describeEnd(end), end.member.LaunchRank, roundWait(end.status.Quiet))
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
