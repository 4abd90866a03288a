package observe

import (
	"cmp"
	"slices"
)

// Align shifts the times in records to the clock of the first record's host.
//
// Each synchronizing collective bounds the offset between two hosts, because both must have started it
// before either ends it. Align finds the range of offsets that satisfies the most bounds (Marzullo,
// 1984). If it includes 0, as with synchronized clocks, the host's times are unchanged. Otherwise Align
// uses the offset in it at which the collectives typically end together. The remaining error is at most the
// two hosts' time in the shortest such collective. Drift within the records is not corrected.
func Align(records []*Record) {
	if len(records) == 0 {
		return
	}

	offsets := map[string]Time{}
	for host, bounds := range offsetBounds(records, records[0].Group.Host) {
		offsets[host] = bestOffset(bounds)
	}

	for _, r := range records {
		r.shift(offsets[r.Group.Host])
	}
}

// A bound is the lower (step 1) or upper (step -1) end of a range of offsets.
type bound struct {
	at   Time
	step int
	// together is the offset at which the collective ends at the same time on both hosts.
	together Time
}

// offsetBounds returns, for each other host, the ranges of offsets from its clock to that of
// referenceHost that the collectives allow.
func offsetBounds(records []*Record, referenceHost string) map[string][]bound {
	type collective struct {
		group string
		seq   uint64
	}

	reference := map[collective]Operation{}
	for _, r := range records {
		if r.Group.Host != referenceHost {
			continue
		}
		for _, o := range r.Operations {
			if o.Start != 0 && o.Synchronizes() {
				reference[collective{r.Group.ID, o.Seq}] = o
			}
		}
	}

	bounds := map[string][]bound{}
	for _, r := range records {
		host := r.Group.Host
		if host == referenceHost {
			continue
		}
		for _, o := range r.Operations {
			ref, ok := reference[collective{r.Group.ID, o.Seq}]
			if !ok || o.Start == 0 || o.IsP2P() {
				continue
			}

			// After the shift, o must end after ref starts, and start before ref ends.
			lower := bound{at: ref.Start - o.End, step: 1, together: ref.End - o.End}
			upper := bound{at: ref.End - o.Start, step: -1, together: ref.End - o.End}
			bounds[host] = append(bounds[host], lower, upper)
		}
	}
	return bounds
}

// bestOffset returns an offset that lies in the most ranges, preferring 0.
func bestOffset(bounds []bound) (offset Time) {
	// The middle of the range would be off by half the time for which one host waits for the other.
	slices.SortFunc(bounds, func(a, b bound) int { return cmp.Compare(a.together, b.together) })
	together := bounds[len(bounds)/2].together

	// Lower ends come first among equals, so that ranges that only touch count as overlapping.
	slices.SortFunc(bounds, func(a, b bound) int { return cmp.Or(cmp.Compare(a.at, b.at), b.step-a.step) })

	// Between two consecutive bounds, the number of ranges that overlap is constant.
	overlapping, most := 0, 0
	for i, b := range bounds[:len(bounds)-1] {
		overlapping += b.step
		start, end := b.at, bounds[i+1].at
		includesZero := start <= 0 && end >= 0

		switch {
		case overlapping >= most && includesZero:
			most = overlapping
			offset = 0
		case overlapping > most:
			most = overlapping
			offset = min(max(together, start), end)
		}
	}
	return offset
}

// shift adds offset to all times of r, except for zeros, which mean that a time is unknown.
func (r *Record) shift(offset Time) {
	add := func(times ...*Time) {
		for _, t := range times {
			if *t != 0 {
				*t += offset
			}
		}
	}

	add(&r.Time)
	for _, list := range [][]Operation{r.Operations, r.Running, r.Control} {
		for i := range list {
			o := &list[i]
			add(&o.Start, &o.End, &o.Awaited, &o.Stall.Start, &o.Stall.End)
		}
	}
	for i := range r.Spans {
		add(&r.Spans[i].Start, &r.Spans[i].End)
	}
}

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
