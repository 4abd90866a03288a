package p2p

import "github.com/ringo-ccl/ringo/allreduce/internal/errs"

// A matcher holds the receives that wait for a message, and the messages that wait for a receive. It uses only
// the Kind, Peer, Tag, id and turn of an op.
//
// It follows MPI's rule that messages do not overtake each other (MPI 4.1, section 3.5): of the messages
// from one source, a receive takes the oldest that it accepts, and a message goes to the oldest receive that accepts
// it. Therefore no unmatched receive accepts any stored message. The sources take turns; see turns.go.
type matcher struct {
	bySource  []*inbox // nil until used
	used      []*inbox // the elements of bySource that are not nil
	anySource inbox    // has no messages

	lastTurn uint64 // of the message at the end of the line
	round    round
}

// An inbox is the part of a matcher for one source. Its queues are keyed by tag.
type inbox struct {
	receives, probes, messages keyedQueue

	anySource *inbox
	round     *round
	lastRound uint64 // the number of the latest round in which this source has had its turn

	wanted  bool            // see Engine.Wanted
	givenUp *errs.RankError // see Engine.GiveUp
	missed  miss
}

// inbox returns the inbox of source, which may be Any.
func (m *matcher) inbox(source int) *inbox {
	if source == Any {
		return &m.anySource
	}

	if m.bySource[source] == nil {
		m.bySource[source] = &inbox{anySource: &m.anySource, round: &m.round}
		m.used = append(m.used, m.bySource[source])
	}
	return m.bySource[source]
}

// add adds a receive, a probe or a message that has no match.
func (m *matcher) add(o *op) {
	m.queueOf(o).push(o, o.Tag)
	m.moveToEnd(o)
}

// moveToEnd puts o, which may be nil, at the end of the line.
func (m *matcher) moveToEnd(o *op) {
	if o != nil {
		m.lastTurn++
		o.turn = m.lastTurn
	}
}

// take removes o, a message that a receive has matched. The messages that were behind it have to wait for the other
// sources. That does not apply to an earlier message with another tag, or receives with o's tag could starve it.
func (m *matcher) take(o *op) {
	messages := m.queueOf(o)
	wasFirst := messages.head() == o
	messages.remove(o)
	if usesAnySource := m.round.number > 0; !usesAnySource { // save the search
		return
	}

	m.moveToEnd(messages.find(o.Tag))
	if wasFirst {
		m.moveToEnd(messages.head())
	}
}

// remove undoes add.
func (m *matcher) remove(o *op) { m.queueOf(o).remove(o) }

func (m *matcher) queueOf(o *op) *keyedQueue {
	in := m.inbox(o.Peer)
	switch o.Kind {
	case Recv, RecvUpTo:
		return &in.receives
	case Probe, poll:
		return &in.probes
	default:
		return &in.messages
	}
}

// findMessage returns the next message from source with tag, either of which may be Any, or nil.
func (m *matcher) findMessage(source, tag int) *op {
	if source != Any {
		return m.inbox(source).messages.find(tag)
	}

	var next *op
	for _, in := range m.used {
		if o := in.messages.find(tag); o != nil && (next == nil || o.turn < next.turn) {
			next = o
		}
	}
	return next
}

// findReceive returns the oldest receive that accepts a message from this source with tag, or nil.
func (in *inbox) findReceive(tag int) *op {
	return older(in.receives.find(tag), in.anySource.receives.find(tag))
}

// findProbe is like findReceive for probes.
func (in *inbox) findProbe(tag int) *op {
	return older(in.probes.find(tag), in.anySource.probes.find(tag))
}

// waiting returns the number of receives and probes that name this source.
func (in *inbox) waiting() int { return in.receives.len + in.probes.len }

// wantsMessage reports whether a receive or probe could match a new message from this source, or a round needs one.
func (in *inbox) wantsMessage() bool {
	return in.waiting()+in.anySource.waiting() > 0 || in.isOwedTurn()
}

// older returns the op that was created first. Either may be nil.
func older(a, b *op) *op {
	if a == nil || (b != nil && b.id < a.id) {
		return b
	}
	return a
}
