package observe

import (
	"cmp"
	"slices"
)

// A Message is a Sending span and the matching Receiving span. It goes from rank Recv.Peer to rank
// Send.Peer.
type Message struct{ Send, Recv *Span }

// Messages returns the messages that have both ends in the records of one group, by receiver and then
// in the order of arrival. The results point into the records.
func Messages(group []*Record) (messages []Message) {
	type key struct {
		seq                    uint64
		from, to, index, bytes int
	}

	sends := map[key]*Span{}
	for _, r := range group {
		for i := range r.Spans {
			if s := &r.Spans[i]; s.Stage == Sending {
				sends[key{s.Seq, r.Group.Rank, s.Peer, s.Index, s.Bytes}] = s
			}
		}
	}

	for _, r := range group {
		for i := range r.Spans {
			s := &r.Spans[i]
			if s.Stage != Receiving {
				continue
			}
			if send := sends[key{s.Seq, s.Peer, r.Group.Rank, s.Index, s.Bytes}]; send != nil {
				messages = append(messages, Message{Send: send, Recv: s})
			}
		}
	}
	return messages
}

// Lanes packs spans into the fewest rows in which spans have the same stage and do not overlap. The
// rows are ordered by stage.
func (spans Spans) Lanes() []Spans {
	byStart := slices.SortedFunc(slices.Values(spans), func(a, b Span) int { return cmp.Compare(a.Start, b.Start) })

	var lanes [StageCount][]Spans
	for _, s := range byStart {
		lanes[s.Stage] = addToLane(lanes[s.Stage], s, func(last Span) bool { return last.End <= s.Start })
	}
	return slices.Concat(lanes[:]...)
}

// addToLane appends x to the first lane whose last element it may follow, or to a new lane.
func addToLane[Lane ~[]T, T any](lanes []Lane, x T, mayFollow func(last T) bool) []Lane {
	for i, lane := range lanes {
		if mayFollow(lane[len(lane)-1]) {
			lanes[i] = append(lane, x)
			return lanes
		}
	}
	return append(lanes, Lane{x})
}
