package view

import (
	"cmp"
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/observe"
)

const (
	// speedup is the factor by which the sensitivity analysis makes one resource faster.
	speedup = 1.1
	// maxReplays limits the sensitivity analysis to the resources with the most time on the critical path.
	maxReplays = 128
)

// A resource is the link between two ranks or, if From equals To, a rank.
type resource struct {
	From int32 `json:"from"`
	To   int32 `json:"to"`
}

// An analysis explains the duration of one collective.
//
// A trace does not record which span had to wait for which, because every protocol would have to carry that
// information. The analysis infers it. It treats each start and each end of a span as an event that could not
// happen before its causes, and charges the time since the latest cause to one link or rank:
//
//   - The end of a receive is caused by its start, the start of the matching send, and the end of the
//     previous receive on that link. The time is charged to the link.
//   - The end of a send is caused by its start, the end of the previous send on that link, and the latest
//     start or end of a receive on that link. The time is charged to the link.
//   - The end of a wait for a peer is caused by its start and by the peer's latest event. The time is charged
//     to the peer.
//   - Any other event is caused by the previous event of its rank. The time is charged to that rank.
//
// For example, rank 1 starts a receive at 10 µs, rank 0 starts the matching send at 50 µs, and the receive
// ends at 80 µs. The latest cause is the start of the send, so 30 µs are charged to the link. If rank 1 was
// computing during a part of that time, the part is charged to rank 1 instead.
//
// To estimate the gain from a faster link or rank, the analysis shortens the times that are charged to it,
// and recomputes the times of all events. The estimate ignores that links may compete for a NIC, or ranks for
// a CPU.
type analysis struct {
	Path  [][2]int64 `json:"path"`  // time and rank of the events on the critical path
	Gains []gain     `json:"gains"` // largest first
	// Unknown is the nanoseconds on the critical path that the records do not explain.
	Unknown float64 `json:"unknown"`
}

// A gain is the effect of one resource on the duration.
type gain struct {
	resource
	Critical float64 `json:"critical"` // nanoseconds on the critical path
	Saved    float64 `json:"saved"`    // nanoseconds saved if the resource had the speedup
}

// An event is the start or the end of a span or of a rank's call. It happens rankTime+linkTime+unknownTime
// after the latest of its causes, but not before the rank's previous event.
type event struct {
	at                 observe.Time
	span               *observe.Span // nil for the call
	end                bool
	rank               int32
	previous           int32    // the rank's previous event
	causes             [3]int32 // the events that it had to wait for
	link               resource // that it used, if it ends a send or a receive
	worker             int32    // the rank that rankTime belongs to
	rankTime, linkTime float64  // nanoseconds
	unknownTime        float64
}

// A graph lists events by time, so causes precede their effects. Index 0 is the start of the collective
// and also stands for no event.
type graph []event

func analyze(e *excerpt) analysis {
	g := newGraph(e)
	path, critical, unknownTime := g.criticalPath()

	resources := slices.SortedFunc(maps.Keys(critical), func(x, y resource) int {
		return cmp.Or(cmp.Compare(critical[y], critical[x]), cmp.Compare(x.From, y.From), cmp.Compare(x.To, y.To))
	})
	resources = resources[:min(len(resources), maxReplays)]

	// Time on the critical path overstates a gain if another path is nearly as long, so replay each.
	duration := float64(g[len(g)-1].at)
	times := make([]float64, len(g))
	gains := []gain{}
	for _, r := range resources {
		gains = append(gains, gain{resource: r, Critical: critical[r], Saved: duration - g.replay(r, times)})
	}
	slices.SortStableFunc(gains, func(x, y gain) int { return cmp.Compare(y.Saved, x.Saved) })

	return analysis{Path: path, Gains: gains, Unknown: unknownTime}
}

// criticalPath follows the latest causes back from the last event. It returns analysis.Path, the time
// of each resource that has any on that path, and the time that belongs to none.
func (g graph) criticalPath() (path [][2]int64, critical map[resource]float64, unknownTime float64) {
	critical = map[resource]float64{}
	for i := int32(len(g) - 1); i > 0; i = g[i].cause() {
		e := &g[i]
		path = append(path, [2]int64{int64(e.at), int64(e.rank)})
		unknownTime += e.unknownTime
		critical[resource{e.worker, e.worker}] += e.rankTime
		critical[e.link] += e.linkTime // without a link, this adds 0 to rank 0
	}

	slices.Reverse(path)
	maps.DeleteFunc(critical, func(_ resource, t float64) bool { return t <= 0 })
	return path, critical, unknownTime
}

// cause returns the latest of e's causes, which has the highest index.
func (e *event) cause() int32 { return slices.Max(e.causes[:]) }

// replay returns the duration of the collective if one resource is faster. times is scratch space.
func (g graph) replay(faster resource, times []float64) (end float64) {
	for i := range g {
		e := &g[i]
		rankTime, linkTime := e.rankTime, e.linkTime
		switch faster {
		case resource{e.worker, e.worker}:
			rankTime /= speedup
		case e.link:
			linkTime /= speedup
		}

		if e.previous == 0 {
			times[i] = float64(e.at) // a rank arrives when it did
		} else {
			ready := max(times[e.causes[0]], times[e.causes[1]], times[e.causes[2]])
			times[i] = max(times[e.previous], ready+rankTime+linkTime+e.unknownTime)
		}
		end = max(end, times[i])
	}
	return end
}

// newGraph returns the events of e with their causes.
func newGraph(e *excerpt) graph {
	records := slices.Concat(e.records, e.untimed)
	b := builder{
		graph:   sortedEvents(records),
		ranks:   make([]rankHistory, records[0].Group.Size),
		links:   map[resource]linkHistory{},
		sendOf:  map[*observe.Span]*observe.Span{},
		started: map[*observe.Span]int32{},
	}
	b.knownFrom = e.knownFrom()
	if e.collective.Incomplete { // the spans in progress are not in the records
		b.knownFrom = e.collective.Duration
	}
	for _, m := range observe.Messages(records) {
		b.sendOf[m.Recv] = m.Send
	}

	for i := 1; i < len(b.graph); i++ {
		b.connect(int32(i))
	}
	return b.graph
}

// sortedEvents returns the events of records by time, not yet connected.
func sortedEvents(records []*observe.Record) graph {
	events := 1
	for _, r := range records {
		events += 2*len(r.Spans) + 2
	}

	g := make(graph, 1, events)
	for _, r := range records {
		rank := int32(r.Group.Rank)
		g = append(g, event{at: r.Operations[0].Start, rank: rank})
		for i := range r.Spans {
			s := &r.Spans[i]
			g = append(g,
				event{at: s.Start, span: s, rank: rank},
				event{at: s.End, span: s, end: true, rank: rank})
		}
		g = append(g, event{at: r.Operations[0].End, end: true, rank: rank})
	}

	// Events with equal times must keep their order. A stable sort is slow for millions of them, so
	// previous holds the original index until connect sets it.
	for i := range g {
		g[i].previous = int32(i)
	}
	slices.SortFunc(g[1:], func(x, y event) int { return cmp.Or(cmp.Compare(x.at, y.at), int(x.previous-y.previous)) })
	return g
}

// A builder infers the causes of events, in order of time.
type builder struct {
	graph   graph
	ranks   []rankHistory
	links   map[resource]linkHistory
	sendOf  map[*observe.Span]*observe.Span // by receive
	started map[*observe.Span]int32         // start events of messages

	knownFrom observe.Time // before it, events are missing, so the causes of the others mean nothing
}

// linkHistory holds the latest events of a link.
type linkHistory struct{ sent, recvPosted, received int32 }

// rankHistory describes the events of a rank so far.
type rankHistory struct {
	last  int32          // the latest
	times []observe.Time // of the rank's events
	busy  []observe.Time // total time spent on local work until each of them
}

// busySince returns the time spent on local work from t until the rank's latest event.
func (h *rankHistory) busySince(t observe.Time) observe.Time {
	next, _ := slices.BinarySearch(h.times, t) // the first event at or after t
	if next == len(h.times) {
		return 0
	}
	busy := h.busy[len(h.busy)-1] - h.busy[next]

	// t lies between two events. If the rank worked between them, count the part after t.
	busyAtT := next > 0 && h.busy[next] > h.busy[next-1]
	if busyAtT {
		busy += h.times[next] - t
	}
	return busy
}

// connect sets the causes of event i, and divides the time since the latest of them between the rank and
// the link. All earlier events are connected.
func (b *builder) connect(i int32) {
	e := &b.graph[i]
	h := &b.ranks[e.rank]
	e.previous = h.last
	e.worker = e.rank
	e.causes = [3]int32{h.last}

	remote := e.span != nil && e.span.Peer >= 0
	if remote {
		b.connectPeer(i)
	}

	// A rank's first event has no cause, so it has no time to divide.
	var busy observe.Time // the rank's total local work until e
	if h.last != 0 {
		ready := b.graph[e.cause()].at
		endsTransfer := e.link.From != e.link.To // otherwise link is zero
		if endsTransfer {
			// A rank cannot notice a completion while it computes, so that time is not the link's.
			e.linkTime = float64(e.at - ready - h.busySince(ready))
		}
		e.rankTime = float64(e.at-ready) - e.linkTime
		b.markUnknown(e, ready)

		// Anything but the wait for a peer counts as local work.
		busy = h.busy[len(h.busy)-1]
		waitedForPeer := remote && e.end
		if !waitedForPeer {
			busy += e.at - ready
		}
	}

	h.last = i
	h.times = append(h.times, e.at)
	h.busy = append(h.busy, busy)
}

// markUnknown takes from the rank and the link the time between ready and e that the records do not explain.
func (b *builder) markUnknown(e *event, ready observe.Time) {
	total := float64(e.at - ready)
	if total <= 0 {
		return
	}

	e.unknownTime = float64(max(min(b.knownFrom, e.at)-ready, 0))
	dependsOnPeer := e.end && e.span != nil && e.span.Peer >= 0
	if dependsOnPeer && b.ranks[e.span.Peer].last == 0 { // nothing tells when the peer arrived
		e.unknownTime = total
	}

	known := 1 - e.unknownTime/total
	e.rankTime *= known
	e.linkTime *= known
}

// connectPeer sets the causes and the link of an event whose span involves another rank.
func (b *builder) connectPeer(i int32) {
	e := &b.graph[i]
	s := e.span
	peerEvent := b.ranks[s.Peer].last

	link := resource{From: int32(s.Peer), To: e.rank}
	if s.Stage == observe.Sending {
		link = resource{From: e.rank, To: int32(s.Peer)}
	}

	h := b.links[link]
	switch {
	case !e.end:
		b.started[s] = i
		if s.Stage == observe.Receiving {
			h.recvPosted = i
		}

	case s.Stage == observe.Sending:
		receiver := max(h.recvPosted, h.received) // flow control makes a send depend on it
		e.link = link
		e.causes = [3]int32{b.started[s], h.sent, receiver}
		h.sent = i

	case s.Stage == observe.Receiving:
		sender := cmp.Or(b.started[b.sendOf[s]], peerEvent) // the send may be missing from the records
		e.link = link
		e.causes = [3]int32{b.started[s], h.received, sender}
		h.received = i

	default: // a wait, which lasts until the peer has done its work
		e.causes[1] = peerEvent
		e.worker = int32(s.Peer)
	}
	b.links[link] = h
}
