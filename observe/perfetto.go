package observe

import (
	"bufio"
	"cmp"
	"encoding/json"
	"io"
	"math"
	"slices"
)

// WritePerfetto calls [Align] on records and writes them in the Trace Event Format, which
// ui.perfetto.dev and chrome://tracing open. Each record becomes a process, with tracks for its
// operations and for each stage. Peers are given by their launch ranks. [Read] cannot read the result.
func WritePerfetto(w io.Writer, records []*Record) error {
	unaligned := Align(records)

	p := perfettoWriter{w: bufio.NewWriter(w), origin: earliest(records)}
	p.w.WriteString(`{"displayTimeUnit":"ns","traceEvents":[`)
	for _, r := range records {
		name := r.Group.Process()
		if slices.Contains(unaligned, r.Group.Host) {
			name += ", clock not aligned"
		}
		p.writeRecord(r, name)
	}
	p.w.WriteString("]}\n")
	return p.w.Flush() // returns the error of any earlier write
}

// earliest returns the first time in records, which becomes time 0 of the trace.
func earliest(records []*Record) Time {
	t := Time(math.MaxInt64)
	for _, r := range records {
		for _, o := range slices.Concat(r.Operations, r.Running, r.Control) {
			if o.Start != 0 {
				t = min(t, o.Start)
			}
		}
		for _, s := range r.Spans {
			t = min(t, s.Start)
		}
	}
	return t
}

// A perfettoWriter streams events, since a trace may be too large to build in memory.
type perfettoWriter struct {
	w              *bufio.Writer
	origin         Time
	process, track int    // IDs of the current ones
	separator      string // to write before the next event
}

// Event types ("phases") of the Trace Event Format.
const (
	completeEvent = "X"
	metadataEvent = "M"
)

type args = map[string]any

func (p *perfettoWriter) writeRecord(r *Record, name string) {
	g := &r.Group
	p.process++
	p.writeName("process_name", name)

	for _, lane := range operationLanes(r) {
		p.track++
		p.writeName("thread_name", "operations")
		for _, o := range lane {
			p.write(completeEvent, o.Name, o.Start, o.End, operationArgs(g, &o))
		}
	}

	for _, lane := range r.Spans.Lanes() {
		p.track++
		p.writeName("thread_name", lane[0].Stage.String())
		for _, s := range lane {
			a := args{"seq": s.Seq, "bytes": s.Bytes}
			if s.Peer >= 0 {
				a["peer"] = g.LaunchRankOf(s.Peer)
			}
			p.write(completeEvent, s.Stage.String(), s.Start, s.End, a)
		}
	}
}

func operationArgs(g *Group, o *Operation) args {
	a := args{"seq": o.Seq, "bytes": o.Bytes}
	switch {
	case o.Control: // has neither an algorithm nor a peer
	case !o.IsP2P():
		a["algorithm"] = o.Algorithm
	case o.Peer == AnyPeer:
		a["peer"] = "any"
	default:
		a["peer"] = g.LaunchRankOf(o.Peer)
	}

	if o.Withdrawn {
		a["withdrawn"] = true
	}
	return a
}

// operationLanes is like Spans.Lanes for the timed operations of r. Running ones end at r.Time.
func operationLanes(r *Record) (lanes [][]Operation) {
	all := slices.Concat(r.Operations, r.Running, r.Control)
	slices.SortFunc(all, func(a, b Operation) int { return cmp.Compare(a.Start, b.Start) })

	for _, o := range all {
		if o.Start == 0 {
			continue
		}
		o.End = cmp.Or(o.End, r.Time)
		lanes = addToLane(lanes, o, func(last Operation) bool { return last.End <= o.Start })
	}
	return lanes
}

func (p *perfettoWriter) writeName(kind, name string) {
	p.write(metadataEvent, kind, p.origin, p.origin, args{"name": name})
}

func (p *perfettoWriter) write(phase, name string, start, end Time, a args) {
	b, _ := json.Marshal(args{ // cannot fail: strings and finite numbers only
		"ph":   phase,
		"name": name,
		"pid":  p.process,
		"tid":  p.track,
		"args": a,
		"ts":   float64(start-p.origin) / 1e3, // in microseconds
		"dur":  float64(end-start) / 1e3,
	})

	p.w.WriteString(p.separator)
	p.w.Write(b)
	p.separator = ",\n"
}
