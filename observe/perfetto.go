package observe

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// WritePerfetto calls [Align] on records and writes them in the Trace Event Format, which
// ui.perfetto.dev and chrome://tracing open. Each process appears once, with tracks for the operations and
// the stages of each of its groups. Peers are given by their launch ranks. [Read] cannot read the result.
func WritePerfetto(w io.Writer, records []*Record) error {
	unaligned := Align(records)

	p := perfettoWriter{w: bufio.NewWriter(w), origin: earliest(records)}
	p.w.WriteString(`{"displayTimeUnit":"ns","traceEvents":[`)
	for _, groups := range byProcess(records) {
		g := &groups[0].Group
		name := ranklist.Process{LaunchRank: g.LaunchRank, Host: g.Host}.String()
		if slices.Contains(unaligned, g.Host) {
			name += ", clock not aligned"
		}
		p.process++
		p.writeName("process_name", name)

		for _, r := range groups {
			p.writeRecord(r, len(groups) > 1 || r.Group.Subgroup)
		}
	}
	p.w.WriteString("]}\n")
	return p.w.Flush() // returns the error of any earlier write
}

// byProcess partitions records by process, ordered by launch rank. Ranks that share a PID stay apart, and so does
// the replacement of a failed rank.
func byProcess(records []*Record) (processes [][]*Record) {
	compare := func(x, y *Record) int {
		a, b := &x.Group, &y.Group
		return cmp.Or(cmp.Compare(a.LaunchRank, b.LaunchRank), cmp.Compare(a.Host, b.Host), cmp.Compare(a.PID, b.PID))
	}

	for _, r := range slices.SortedStableFunc(slices.Values(records), compare) {
		if last := len(processes) - 1; last >= 0 && compare(processes[last][0], r) == 0 {
			processes[last] = append(processes[last], r)
		} else {
			processes = append(processes, []*Record{r})
		}
	}
	return processes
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

// writeRecord adds the tracks of r to the current process.
func (p *perfettoWriter) writeRecord(r *Record, namesGroup bool) {
	g := &r.Group
	prefix := ""
	if namesGroup {
		prefix = fmt.Sprintf("%s (generation %d, rank %d): ", g.Name, g.Generation, g.Rank)
	}

	for _, track := range operationTracks(r) {
		p.track++
		p.writeName("thread_name", prefix+"operations")
		for _, o := range track {
			p.write(completeEvent, o.Name, o.Start, o.End, operationArgs(g, &o))
		}
	}

	for _, track := range r.Spans.Tracks() {
		p.track++
		p.writeName("thread_name", prefix+track[0].Stage.String())
		for _, s := range track {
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

// operationTracks is like Spans.Tracks for the timed operations of r. Running ones end at r.Time.
func operationTracks(r *Record) (tracks [][]Operation) {
	all := slices.Concat(r.Operations, r.Running, r.Control)
	slices.SortFunc(all, func(a, b Operation) int { return cmp.Compare(a.Start, b.Start) })

	for _, o := range all {
		if o.Start == 0 {
			continue
		}
		o.End = cmp.Or(o.End, r.Time)
		tracks = addToTrack(tracks, o, func(last Operation) bool { return last.End <= o.Start })
	}
	return tracks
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
