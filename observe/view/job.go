package view

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

// maxJobOperations limits the operations in a job timeline. The latest are kept.
const maxJobOperations = 1 << 16

// A process identifies a participant in all its groups. A replacement on the same host continues its row.
type process struct {
	Rank int    `json:"rank"`           // the launch rank
	Host string `json:"host,omitempty"` // empty if unknown
}

func processOf(g *observe.Group) process { return process{Rank: g.LaunchRank, Host: g.Host} }

// An activity is what a process does at one time. Where several overlap, the greatest counts.
type activity int

// The activities. web/src/processes.ts lists them in the same order.
const (
	unknown               activity = iota // the records do not cover the time
	computing                             // outside all operations
	transferring                          // in an operation, except for its stalls
	transferringOrWaiting                 // in a collective of which only the longest stall is known
	waiting                               // for another process
	stuck                                 // in an operation that is not going to complete
	activities
)

// A jobTimeline shows all processes over all their groups. Its times are relative to [source.start].
type jobTimeline struct {
	Duration observe.Time `json:"duration"`
	Rows     []*jobRow    `json:"rows"`
	Arrows   []arrow      `json:"arrows"`
}

// A jobRow is the history of one process.
type jobRow struct {
	process
	// Periods follow each other from time 0 to the duration of the timeline.
	Periods    []period       `json:"periods"`
	Operations []jobOperation `json:"operations"`

	edges  []edge
	starts []observe.Time // of all operations except sends, ascending
}

// isListener reports whether o is a send or receive that stayed blocked while the process made other calls, as in a
// goroutine that listens for control messages. The timeline counts that as computing. [observe.Totals] require
// stronger evidence, so the two can differ.
func (row *jobRow) isListener(o *observe.Operation) bool {
	next, _ := slices.BinarySearch(row.starts, o.Stall.Start+1)
	return o.IsP2P() && next < len(row.starts) && row.starts[next] < o.Stall.End
}

// A period has a single activity.
type period struct {
	Start    observe.Time `json:"start"`
	End      observe.Time `json:"end"`
	Activity activity     `json:"activity"`
}

// An edge is the start (step 1) or the end (step -1) of an activity.
type edge struct {
	at       observe.Time
	activity activity
	step     int
}

// A jobOperation is one process's part in an [observe.Operation].
type jobOperation struct {
	Trace      int          `json:"trace"` // the ID
	Name       string       `json:"name"`
	Seq        uint64       `json:"seq"`
	Collective bool         `json:"collective,omitempty"`
	Bytes      int          `json:"bytes"`
	Start      observe.Time `json:"start"`
	End        observe.Time `json:"end"` // of a running operation, the time of its record
	Stuck      bool         `json:"stuck,omitempty"`
	Wait       *jobWait     `json:"wait,omitempty"`
}

// A jobWait is the longest stall of an operation.
type jobWait struct {
	Row   int          `json:"row"` // of the awaited process, or noRow
	Start observe.Time `json:"start"`
	End   observe.Time `json:"end"`
}

// noRow stands for a process that is not known.
const noRow = -1

// An arrow is a message, or leads from an awaited process to the end of the wait.
type arrow struct {
	From    int          `json:"from"` // a row
	To      int          `json:"to"`
	Start   observe.Time `json:"start"`
	End     observe.Time `json:"end"`
	Message bool         `json:"message,omitempty"`
	// Waited is the duration of the wait that the arrow ends, or 0.
	Waited observe.Time `json:"waited,omitempty"`
}

// A jobBuilder fills in a jobTimeline.
type jobBuilder struct {
	jobTimeline
	origin observe.Time
	rowOf  map[process]int
}

// newJobTimeline returns the timeline of s.
func newJobTimeline(s *source) *jobTimeline {
	b := jobBuilder{origin: s.start, rowOf: map[process]int{}}
	b.Arrows = []arrow{} // the page expects arrays, not null
	b.addRows(s.Traces)
	b.collectStarts(s.Traces)

	for _, c := range coverageOf(s.Traces) {
		b.addActivity(b.Rows[b.rowOf[c.process]], computing, c.start, c.end)
		b.Duration = max(b.Duration, c.end-b.origin)
	}
	for _, t := range s.Traces {
		b.addGroup(t)
	}

	for _, row := range b.Rows {
		row.Periods = flatten(row.edges, b.Duration)
	}
	return &b.jobTimeline
}

// addRows adds an empty row for each member of any group, by launch rank.
func (b *jobBuilder) addRows(traces []*trace) {
	all := map[process]bool{}
	for _, t := range traces {
		for _, p := range t.Members {
			all[p] = true
		}
	}

	b.Rows = []*jobRow{}
	byRank := func(x, y process) int { return cmp.Or(cmp.Compare(x.Rank, y.Rank), cmp.Compare(x.Host, y.Host)) }
	for i, p := range slices.SortedFunc(maps.Keys(all), byRank) {
		b.rowOf[p] = i
		b.Rows = append(b.Rows, &jobRow{process: p, Operations: []jobOperation{}})
	}
}

// collectStarts sets jobRow.starts.
func (b *jobBuilder) collectStarts(traces []*trace) {
	for _, t := range traces {
		for _, r := range t.records {
			row := b.Rows[b.row(t, r.Group.Rank)]
			for _, o := range timedOperations(r) {
				if o.Name != observe.Send { // a heartbeat sends while the goroutine that matters is waiting
					row.starts = append(row.starts, o.Start)
				}
			}
		}
	}
	for _, row := range b.Rows {
		slices.Sort(row.starts)
	}
}

// row returns the row of a rank of t, or noRow if rank is [observe.AnyPeer].
func (b *jobBuilder) row(t *trace, rank int) int {
	if rank < 0 || rank >= len(t.Members) {
		return noRow
	}
	return b.rowOf[t.Members[rank]]
}

// relative converts a time of the records. Times before the timeline become 0.
func (b *jobBuilder) relative(t observe.Time) observe.Time { return max(t-b.origin, 0) }

func (b *jobBuilder) addActivity(row *jobRow, a activity, start, end observe.Time) {
	if start < end {
		row.edges = append(row.edges, edge{b.relative(start), a, 1}, edge{b.relative(end), a, -1})
	}
}

// A messageKey identifies a message within a group.
type messageKey struct {
	from, to int
	seq      uint64
}

// addGroup adds the operations and the arrows of one group.
func (b *jobBuilder) addGroup(t *trace) {
	sent := map[messageKey]observe.Time{}
	for _, r := range t.records {
		for _, o := range slices.Concat(r.Operations, r.Running) {
			if o.Name == observe.Send {
				sent[messageKey{r.Group.Rank, o.Peer, o.Seq}] = o.Start
			}
		}
	}

	for _, r := range t.records {
		stalls := tracedStalls(r)
		for _, o := range timedOperations(r) {
			if cmp.Or(o.End, r.Time) < b.origin {
				continue
			}
			added := b.addOperation(t, r, &o)
			b.addShorterStalls(b.Rows[b.row(t, r.Group.Rank)], &o, stalls[o.Seq])

			a := arrow{From: noRow, To: b.row(t, r.Group.Rank)}
			if w := added.Wait; w != nil {
				a.From = w.Row
				a.Start = w.End
				a.End = w.End
				a.Waited = w.End - w.Start
			}

			// A small send may not be timed. It then took no time, and its arrow is vertical.
			if received := o.Name == observe.Recv && o.End != 0 && !o.Withdrawn; received {
				if start, ok := sent[messageKey{o.Peer, r.Group.Rank, o.Seq}]; ok {
					a.From = b.row(t, o.Peer)
					a.Start = b.relative(cmp.Or(start, o.End))
					a.End = added.End
					a.Message = true
				}
			}

			if a.From != noRow && a.From != a.To {
				b.Arrows = append(b.Arrows, a)
			}
		}
	}
}

// addOperation adds o, an element of timedOperations(r), to the row of its process.
func (b *jobBuilder) addOperation(t *trace, r *observe.Record, o *observe.Operation) jobOperation {
	row := b.Rows[b.row(t, r.Group.Rank)]
	if row.isListener(o) {
		o.Background = true
		o.Stall = observe.Stall{}
	}

	end := cmp.Or(o.End, r.Time)
	added := jobOperation{
		Trace:      t.ID,
		Name:       o.Name,
		Seq:        o.Seq,
		Collective: isCollective(o),
		Bytes:      o.Bytes,
		Start:      b.relative(o.Start),
		End:        b.relative(end),
		Stuck:      diagnose.IsStuckIn(r, o),
	}

	blockedSince := max(o.Start, o.Awaited)
	switch {
	case o.Background: // its caller is computing
	case added.Stuck:
		b.addActivity(row, stuck, blockedSince, end)
	case o.Control, o.Peer == observe.AnyPeer: // moves no data, or has not matched a message
		b.addActivity(row, waiting, blockedSince, end)
	default:
		b.addActivity(row, transferring, blockedSince, end)
	}
	if s := o.Stall; s.Start < s.End {
		b.addActivity(row, waiting, s.Start, s.End)
		added.Wait = &jobWait{Row: b.row(t, s.Peer), Start: b.relative(s.Start), End: b.relative(s.End)}
	}

	row.Operations = append(row.Operations, added)
	return added
}

// tracedStalls returns the stalls that the spans of r show, by collective. It omits a collective for which they may
// be incomplete. Only a wait in shared memory has a span, so the group must use no other transport.
func tracedStalls(r *observe.Record) map[uint64][]observe.Span {
	if r.Group.Transport != "shm" {
		return nil
	}

	stalls := map[uint64][]observe.Span{}
	for _, s := range r.Spans {
		if s.Stage == observe.Waiting && s.End.Sub(s.Start) >= record.MinStall {
			stalls[s.Seq] = append(stalls[s.Seq], s)
		}
	}
	if r.SpansDropped && len(r.Spans) > 0 {
		delete(stalls, r.Spans[0].Seq)
	}
	return stalls
}

// addShorterStalls accounts for the stalls of a completed collective other than o.Stall, which is only the longest.
// A rank often waits for several peers in turn, and the shares beside its row count all those waits. Without
// spans that show them, any part of the call that is long enough may be a stall.
func (b *jobBuilder) addShorterStalls(row *jobRow, o *observe.Operation, traced []observe.Span) {
	if !isCollective(o) || o.End == 0 || o.Stall.End == 0 {
		return
	}

	for _, s := range traced {
		b.addActivity(row, waiting, s.Start, s.End)
	}
	if len(traced) > 0 {
		return
	}

	addRest := func(start, end observe.Time) {
		if end.Sub(start) >= record.MinStall {
			b.addActivity(row, transferringOrWaiting, start, end)
		}
	}
	addRest(o.Start, o.Stall.Start)
	addRest(o.Stall.End, o.End)
}

// flatten turns overlapping activities into consecutive periods from 0 to end.
func flatten(edges []edge, end observe.Time) []period {
	slices.SortFunc(edges, func(x, y edge) int { return cmp.Compare(x.at, y.at) })

	periods := []period{}
	var now observe.Time
	var open [activities]int
	advance := func(to observe.Time) {
		if to <= now {
			return
		}
		current := stuck
		for current > unknown && open[current] == 0 {
			current--
		}

		if last := len(periods) - 1; last >= 0 && periods[last].Activity == current {
			periods[last].End = to
		} else {
			periods = append(periods, period{Start: now, End: to, Activity: current})
		}
		now = to
	}

	for _, e := range edges {
		advance(min(e.at, end))
		open[e.activity] += e.step
	}
	advance(end)
	return periods
}

// A coverage is the interval in which the records have all operations of a process.
type coverage struct {
	process
	start, end observe.Time
}

// coverageOf returns the coverage of each process that has a record.
func coverageOf(traces []*trace) []coverage {
	// The time between a process and its replacement is unknown, so the PID is part of the key.
	type incarnation struct {
		process
		pid int
	}
	joined := map[incarnation]observe.Time{}  // no later than its first operation
	dropped := map[incarnation]observe.Time{} // no earlier than the last operation that it has discarded
	ended := map[incarnation]observe.Time{}

	for _, t := range traces {
		// Join returns only when all ranks have called it, so all were running when any of them began.
		first := observe.Time(math.MaxInt64)
		for _, r := range t.records {
			first = min(first, firstTime(r))
		}

		for _, r := range t.records {
			key := incarnation{processOf(&r.Group), r.Group.PID}
			joined[key] = min(cmp.Or(joined[key], first), first)
			ended[key] = max(ended[key], lastTime(r))
			if hasDroppedOperations(r) {
				dropped[key] = max(dropped[key], firstTime(r))
			}
		}
	}

	var all []coverage
	for key, end := range ended {
		all = append(all, coverage{process: key.process, start: max(joined[key], dropped[key]), end: end})
	}
	return all
}

// firstTime returns the start of the operation of r that ended first, or else the time of r.
func firstTime(r *observe.Record) observe.Time {
	for _, list := range [][]observe.Operation{r.Operations, r.Running, r.Control} {
		if i := slices.IndexFunc(list, func(o observe.Operation) bool { return o.Start != 0 }); i >= 0 {
			return list[i].Start
		}
	}
	return r.Time
}

// lastTime returns the time of r, or the end of its last operation if a file lacks that time.
func lastTime(r *observe.Record) observe.Time {
	last := r.Time
	for i := range r.Operations {
		last = max(last, r.Operations[i].End)
	}
	return last
}

// hasDroppedOperations reports whether r lacks operations that were discarded for lack of space.
func hasDroppedOperations(r *observe.Record) bool {
	if r.Dropped > 0 {
		return true
	}

	// Dropped counts only collectives. Messages are numbered from 1 for each peer and direction.
	type stream struct {
		name string
		peer int
	}
	lowest := map[stream]uint64{}
	for _, o := range slices.Concat(r.Operations, r.Running) {
		isMessage := (o.Name == observe.Send || o.Name == observe.Recv) && !o.Withdrawn
		if key := (stream{o.Name, o.Peer}); isMessage && o.Seq > 0 {
			lowest[key] = min(cmp.Or(lowest[key], o.Seq), o.Seq)
		}
	}
	return slices.ContainsFunc(slices.Collect(maps.Values(lowest)), func(seq uint64) bool { return seq > 1 })
}

// timelineStart returns the first time that is known for any process, or a later one if there would be
// more than maxJobOperations.
func timelineStart(traces []*trace) observe.Time {
	start := observe.Time(math.MaxInt64)
	for _, c := range coverageOf(traces) {
		start = min(start, c.start)
	}

	var ends []observe.Time
	for _, t := range traces {
		for _, r := range t.records {
			for i := range r.Operations {
				ends = append(ends, r.Operations[i].End)
			}
		}
	}
	if excess := len(ends) - maxJobOperations; excess > 0 {
		slices.Sort(ends)
		start = max(start, ends[excess])
	}
	return start
}
