package p2p

// This file makes the receives and probes from any source serve all senders in turn. That takes two rules.
//
// First, the stored messages wait in line. A message joins the end of the line when it is stored, and again when it
// becomes the first of its sender, or the first of its sender with its tag; see matcher.take. A sender with a thousand
// stored messages thus has the same share as a sender with one.
//
// Second, only a message that has been read can be in line, and a rank reads only what it expects (incoming.go). So it
// reads for such receives in rounds, each of which takes one message from every peer that has sent one. Suppose that
// ranks 1, 2 and 3 keep sending to rank 0:
//
//   - The first receive finds nothing stored, and waits. The next step is a round. It passes the message of rank 1 to
//     the receive, and goes on to store those of ranks 2 and 3, although no receive is left.
//   - The second and third receives take these two messages, without using the transports.
//   - The fourth receive is like the first. If it found a message that has joined the line since the round, for example
//     from a backlog of rank 1, it would make a round before it takes that message.

// A round reads one message from each peer.
type round struct {
	tag    int    // of the latest receive or probe from any source; other messages do not count
	number uint64 // 0 before the first receive or probe from any source
	open   bool   // a step is reading for this round
	end    uint64 // matcher.lastTurn at the end of the latest such step

	// unfinished means that the latest step has read something else from a peer, whose message may be behind that.
	unfinished bool
}

// maxRoundSteps limits the steps for one round, so that a receive returns even if other messages keep arriving.
const maxRoundSteps = 64

// isOwedTurn reports whether the current step has to read from this source for a round.
func (in *inbox) isOwedTurn() bool { return in.round.open && in.lastRound != in.round.number }

// noteArrival ends the turn of this source if a message with tag counts for the round.
func (in *inbox) noteArrival(tag int) {
	if r := in.round; r.open && (r.tag == tag || r.tag == Any) {
		in.lastRound = r.number
	}
}

// noteInput follows each packet or fragment from this source.
func (in *inbox) noteInput() {
	if in.isOwedTurn() {
		in.round.unfinished = true
	}
}

// openRound makes the step that is beginning a new round, if a receive or probe waits for any source.
func (m *matcher) openRound() {
	if m.anySource.waiting() > 0 {
		m.round.number++
		m.round.open = true
		m.round.unfinished = false
	}
}

// closeRound ends the reading for a round at the end of a step. An open round would keep every peer that has sent nothing
// active, and the poller would never become idle.
func (m *matcher) closeRound() {
	if m.round.open {
		m.round.open = false
		m.round.end = m.lastTurn
	}
}

// lineUpSenders makes sure that the receives and probes from any source among messages take no stored message ahead
// of a sender whose turn it is. It may release the lock, so it precedes the start of their transfer.
func (e *Engine) lineUpSenders(messages []Message) {
	for i := range messages {
		if messages[i].Peer == Any {
			e.lineUp(messages[i].Tag)
		}
	}
}

func (e *Engine) lineUp(tag int) {
	r := &e.matcher.round
	sameTag := r.number > 0 && r.tag == tag
	if sameTag && r.unfinished {
		e.finishRound()
	}
	r.tag = tag

	next := e.matcher.findMessage(Any, tag)
	if next == nil || (sameTag && next.turn <= r.end) { // a receive that waits gets its rounds from openRound
		return
	}

	r.number++
	for _, p := range e.peers.connected {
		if isInLine := p.inbox.messages.find(tag) != nil; isInLine {
			p.inbox.lastRound = r.number
		}
	}
	e.finishRound()
}

// finishRound reads from the peers that have not had their turn in the latest round, until nothing more has arrived.
func (e *Engine) finishRound() {
	e.poller.claimUnlessFailed()

	r := &e.matcher.round
	for range maxRoundSteps {
		if !e.poller.ownsTransports() || e.checkUsable() != nil {
			break
		}

		r.open = true
		r.unfinished = false
		for _, p := range e.peers.connected {
			if p.inbox.isOwedTurn() {
				e.peers.activate(p)
			}
		}
		e.dispatcher.step()
		if !r.unfinished {
			break
		}
	}
	r.unfinished = false
}
