package observe

import (
	"cmp"
	"iter"
	"math"
	"slices"
)

// Align shifts the times in records to the clock of the first record's host. It infers the offsets between
// the hosts' clocks from the timed operations that the hosts have in common. It returns the hosts that no
// chain of such operations connects to the first host. These hosts are aligned only with each other, as far
// as they are connected.
//
// Two facts limit the possible offsets. No rank ends a synchronizing collective, such as an AllReduce, before
// all ranks have started it. And no receive ends before its send has started. If a host's times already agree
// with these facts, as they do with synchronized clocks, Align leaves them unchanged. Otherwise it chooses,
// within the limits, the offset at which operations that wait for each other typically end at the same time.
//
// Between two hosts that communicate, the remaining error is at most the duration of their shortest
// synchronizing collective, or their shortest round trip. The errors add up along a chain of hosts.
//
// If messages go in only one direction, they limit the offset on only one side. A receiver whose clock is
// behind is detected, because it seems to receive messages before they are sent. A receiver whose clock is
// ahead merely seems to be late. Align corrects its clock only if some messages have a [Stall], which shows
// that one side waited for the other, and yet none of those sends overlaps its receive.
//
// Align does not correct clocks that drift during the records. If drift makes the limits contradict each
// other, each host gets the offset that satisfies the most of them (Marzullo, 1984).
func Align(records []*Record) (unaligned []string) {
	var clocks []*clock // in the order of the records
	clockOf := map[string]*clock{}
	for _, r := range records {
		if host := r.Group.Host; clockOf[host] == nil {
			clockOf[host] = &clock{host: host}
			clocks = append(clocks, clockOf[host])
		}
	}
	if len(clocks) < 2 {
		return nil
	}

	exchanges := slices.Concat(collectiveExchanges(records, clockOf), messageExchanges(records, clockOf))
	for _, c := range clocks {
		if c.reference == nil {
			estimateFrom(c)
		}
		if c.reference != clocks[0] {
			unaligned = append(unaligned, c.host)
		}
	}
	reconcile(clocks, exchanges)

	for _, r := range records {
		c := clockOf[r.Group.Host]
		r.shift(c.offset - c.reference.offset)
	}
	return unaligned
}

// A clock is that of one host.
type clock struct {
	host      string
	parts     []*part
	offset    Time   // to add to the host's times
	reference *clock // the first of the clocks that it is connected to; nil until offset is estimated
}

// An exchange is a synchronizing collective or a message. No part that receives ends before all parts that
// send have started.
type exchange struct {
	parts     []*part
	isMessage bool
	// waits is set if the parts wait for each other, so that they end at about the same time.
	waits bool

	// anchored is set once the offset of at least one part's clock has been estimated. start and end are then
	// the latest start and the earliest end among such parts, with their offsets added.
	anchored   bool
	start, end Time
}

// A part is one rank's operation in an exchange. Its times are not shifted.
type part struct {
	exchange        *exchange
	clock           *clock
	start, end      Time
	sends, receives bool // both in a collective
}

func (e *exchange) add(c *clock, o *Operation) {
	p := &part{exchange: e, clock: c, start: o.Start - Time(o.Ahead), end: o.End, sends: o.Name != Recv, receives: o.Name != Send}
	e.parts = append(e.parts, p)
	c.parts = append(c.parts, p)
}

// timedSuccesses returns the timed operations of r that have succeeded. One that failed may have
// ended before its peer started.
func (r *Record) timedSuccesses() iter.Seq[*Operation] {
	return func(yield func(*Operation) bool) {
		for i := range r.Operations {
			o := &r.Operations[i]
			if o.Start != 0 && !o.Failed && !o.Withdrawn && !yield(o) {
				return
			}
		}
	}
}

// collectiveExchanges returns the timed synchronizing collectives of all groups, and adds their parts to the clocks.
func collectiveExchanges(records []*Record, clockOf map[string]*clock) (exchanges []*exchange) {
	type key struct {
		group string
		seq   uint64
	}

	byKey := map[key]*exchange{}
	for _, r := range records {
		for o := range r.timedSuccesses() {
			if !o.Synchronizes() {
				continue
			}

			k := key{r.Group.ID, o.Seq}
			e := byKey[k]
			if e == nil {
				e = &exchange{waits: true}
				byKey[k] = e
				exchanges = append(exchanges, e)
			}
			e.add(clockOf[r.Group.Host], o)
		}
	}
	return exchanges
}

// messageExchanges is like collectiveExchanges for the messages between hosts that are timed at both ends.
func messageExchanges(records []*Record, clockOf map[string]*clock) (exchanges []*exchange) {
	type key struct {
		group    string
		from, to int
		seq      uint64
	}
	type send struct {
		*Operation
		clock *clock
	}

	sends := map[key]send{}
	for _, r := range records {
		for o := range r.timedSuccesses() {
			if o.Name == Send {
				sends[key{r.Group.ID, r.Group.Rank, o.Peer, o.Seq}] = send{o, clockOf[r.Group.Host]}
			}
		}
	}

	for _, r := range records {
		receiver := clockOf[r.Group.Host]
		for o := range r.timedSuccesses() {
			if o.Name != Recv {
				continue
			}
			s, ok := sends[key{r.Group.ID, o.Peer, r.Group.Rank, o.Seq}]
			if !ok || s.clock == receiver {
				continue
			}

			e := &exchange{isMessage: true, waits: s.Stall.End != 0 || o.Stall.End != 0}
			e.add(s.clock, s.Operation)
			e.add(receiver, o)
			exchanges = append(exchanges, e)
		}
	}
	return exchanges
}

// estimateFrom estimates the offsets of all clocks that are connected to reference. It visits the clocks one
// by one, starting at reference, and fits each to the clocks that it has already visited.
func estimateFrom(reference *clock) {
	// Clocks that are reached through a collective go first, because it bounds their offsets on both sides.
	byCollective := []*clock{reference}
	var byMessage []*clock

	for len(byCollective)+len(byMessage) > 0 {
		queue := &byCollective
		if len(byCollective) == 0 {
			queue = &byMessage
		}
		c := (*queue)[0]
		*queue = (*queue)[1:]
		if c.reference != nil {
			continue
		}

		c.reference = reference
		c.offset = c.estimate()

		for _, p := range c.parts {
			e := p.exchange
			if e.anchored {
				e.start = max(e.start, p.start+c.offset)
				e.end = min(e.end, p.end+c.offset)
				continue
			}

			e.anchored = true
			e.start = p.start + c.offset
			e.end = p.end + c.offset
			for _, other := range e.parts {
				if e.isMessage {
					byMessage = append(byMessage, other.clock)
				} else {
					byCollective = append(byCollective, other.clock)
				}
			}
		}
	}
}

// A bound is a lower (step 1) or an upper (step -1) limit of an offset.
type bound struct {
	at   Time
	step int
}

// estimate returns the offset of c that best fits the anchored exchanges.
func (c *clock) estimate() Time {
	var bounds []bound
	var together []Time // the offsets at which an exchange ends at the same time as on the other hosts
	var hasLower, hasUpper, overlaps bool
	for _, p := range c.parts {
		e := p.exchange
		if !e.anchored {
			continue
		}

		if p.receives {
			bounds = append(bounds, bound{at: e.start - p.end, step: 1})
			hasLower = true
		}
		if p.sends {
			bounds = append(bounds, bound{at: e.end - p.start, step: -1})
			hasUpper = true
		}
		if e.waits {
			together = append(together, e.end-p.end)
			overlaps = overlaps || (p.start <= e.end && e.start <= p.end)
		}
	}

	// Lower bounds come first among equals, so that an offset can satisfy both.
	slices.SortFunc(bounds, func(a, b bound) int { return cmp.Or(cmp.Compare(a.at, b.at), b.step-a.step) })
	smallest := closestOffset(bounds, 0)

	// An offset of 0 that satisfies the bounds does not prove that the clocks are synchronized. If all bounds
	// are on one side, a clock that is hours off satisfies them too. So also require bounds on both sides, or an
	// exchange whose parts wait for each other and overlap without any shift.
	isSynchronized := smallest == 0 && (overlaps || (hasLower && hasUpper))
	if isSynchronized || len(together) == 0 {
		return smallest
	}

	// Aim for the median offset at which the exchanges end together. The middle between the bounds would be
	// worse: if one host always waits for the other, it is off by half of that wait.
	slices.Sort(together)
	return closestOffset(bounds, together[len(together)/2])
}

// closestOffset returns the offset closest to target among those that satisfy the most of the sorted bounds.
func closestOffset(bounds []bound, target Time) Time {
	if len(bounds) == 0 {
		return target
	}

	// All offsets between two consecutive bounds satisfy the same number of bounds. Only the differences between
	// these numbers matter, so the count starts at 0 for the offsets below the first bound.
	best := min(target, bounds[0].at)
	satisfied, most := 0, 0
	for i, b := range bounds {
		satisfied += b.step
		end := Time(math.MaxInt64)
		if i+1 < len(bounds) {
			end = bounds[i+1].at
		}

		offset := min(max(target, b.at), end)
		isCloser := offset.Sub(target).Abs() < best.Sub(target).Abs()
		if satisfied > most || (satisfied == most && isCloser) {
			most = satisfied
			best = offset
		}
	}
	return best
}

// maxPasses limits the time that reconcile spends on bounds that contradict each other. If the bounds can be
// satisfied, each pass settles at least one more host, so the limit suffices for any job on up to that many
// hosts.
const maxPasses = 256

// reconcile raises the offsets by as little as is needed to satisfy all bounds, with the Bellman-Ford
// algorithm. This is necessary if the hosts communicate in a cycle, such as A with B, B with C, and C with A.
// estimateFrom fixes the offsets of A and B before it looks at C, and there may then be no offset for C that
// fits both. If the bounds contradict each other, reconcile keeps the estimates.
func reconcile(clocks []*clock, exchanges []*exchange) {
	estimates := map[*clock]Time{}
	for _, c := range clocks {
		estimates[c] = c.offset
	}

	for range min(len(clocks), maxPasses) {
		changed := false
		for _, e := range exchanges {
			if e.delayReceivers() {
				changed = true
			}
		}
		if !changed {
			return
		}

		// Adding the same amount to all offsets changes nothing, so the smallest solution leaves at least one
		// offset as it was. If all have been raised, there is no solution.
		if !slices.ContainsFunc(clocks, func(c *clock) bool { return c.offset == estimates[c] }) {
			break
		}
	}

	for c, offset := range estimates {
		c.offset = offset
	}
}

// delayReceivers raises the offsets of the parts that end too early, and reports whether there were any.
func (e *exchange) delayReceivers() (changed bool) {
	var last *clock // of the sender that starts last
	start := Time(math.MinInt64)
	for _, p := range e.parts {
		if p.sends && p.start+p.clock.offset > start {
			last = p.clock
			start = p.start + p.clock.offset
		}
	}

	// Skip the parts on the same host as the last sender, which no offset could separate from it. They can seem
	// to end before that sender starts, because the flight recorder times a small collective only from its first
	// wait.
	for _, p := range e.parts {
		if p.receives && p.clock != last && p.end+p.clock.offset < start {
			p.clock.offset = start - p.end
			changed = true
		}
	}
	return changed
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
