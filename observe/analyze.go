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

// Tracks packs spans into the fewest rows in which spans have the same stage and do not overlap. The
// rows are ordered by stage.
func (spans Spans) Tracks() []Spans {
	byStart := slices.SortedFunc(slices.Values(spans), func(a, b Span) int { return cmp.Compare(a.Start, b.Start) })

	var tracks [StageCount][]Spans
	for _, s := range byStart {
		tracks[s.Stage] = addToTrack(tracks[s.Stage], s, func(last Span) bool { return last.End <= s.Start })
	}
	return slices.Concat(tracks[:]...)
}

// addToTrack appends x to the first track whose last element it may follow, or to a new track.
func addToTrack[Track ~[]T, T any](tracks []Track, x T, mayFollow func(last T) bool) []Track {
	for i, track := range tracks {
		if mayFollow(track[len(track)-1]) {
			tracks[i] = append(track, x)
			return tracks
		}
	}
	return append(tracks, Track{x})
}
