package record

import (
	"cmp"
	"math/bits"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// This file has the Ledger's side of observe.Traffic. The Ledger's lock guards all of it.

const (
	// maxGroups and maxTallies bound the size of an account. If a process has to omit the tally of some message,
	// the account of the process at the other end usually still has it.
	maxGroups  = 32
	maxTallies = 64
)

// A traffic holds the tallies of the groups with one name and list of members.
type traffic struct {
	observe.Traffic // without Tallies

	tallies map[tallyKey]*tally
	updated observe.Time
	overlap overlap
}

type tallyKey struct {
	name        string
	peer, class int
}

// counts are the sums over some calls.
type counts struct {
	calls, bytes int64
	running      time.Duration
}

func (c *counts) add(other counts) {
	c.calls += other.calls
	c.bytes += other.bytes
	c.running += other.running
}

// A stamp is the state of a tally and its process at the end of a call.
type stamp struct {
	counts
	at        observe.Time
	computing time.Duration
	allBytes  int64
}

const (
	// A tally reports a steady interval, which leaves out the start and the end of the program. It cannot keep
	// all its stamps, so it keeps only the latest few, and as marks the latest three whose numbers are powers of
	// two. The interval runs from the oldest mark to the stamp omittedLast before the latest one. After 100
	// stamps, for example, the marks are stamps 16, 32 and 64, and the interval runs from stamp 16 to stamp 98.
	// It thus always omits the first eighth to quarter of the stamps.
	marks       = 3
	omittedLast = 2
	// minTrimmed is the number of stamps from which any are omitted.
	minTrimmed = 8
)

// A tally keeps an observe.Tally in constant space.
type tally struct {
	total          counts
	mode           Mode
	sent, received []int64

	stamps int                    // so far
	marks  [marks]stamp           // the oldest first
	latest [omittedLast + 1]stamp // by number modulo the length
}

func (t *tally) addStamp(s stamp) {
	t.stamps++
	t.latest[t.stamps%len(t.latest)] = s

	switch {
	case t.stamps == 1:
		for i := range t.marks {
			t.marks[i] = s
		}
	case bits.OnesCount(uint(t.stamps)) == 1:
		copy(t.marks[:], t.marks[1:])
		t.marks[marks-1] = s
	}
}

func (t *tally) steady() observe.Interval {
	last := t.stamps
	if last >= minTrimmed {
		last -= omittedLast
	}

	from, to := &t.marks[0], &t.latest[last%len(t.latest)]
	return observe.Interval{
		Start:     from.at,
		End:       to.at,
		Calls:     to.calls - from.calls,
		Bytes:     to.bytes - from.bytes,
		Running:   to.running - from.running,
		Computing: max(to.computing-from.computing, 0),
		AllBytes:  to.allBytes - from.allBytes,
	}
}

// tally returns the tally with the given key, which it creates if necessary.
func (t *traffic) tally(key tallyKey) *tally {
	if t.tallies[key] == nil {
		t.tallies[key] = new(tally)
	}
	return t.tallies[key]
}

func (t *traffic) report() observe.Traffic {
	report := t.Traffic
	for key, tally := range t.tallies {
		report.Tallies = append(report.Tallies, observe.Tally{
			Name:       key.name,
			Class:      key.class,
			Peer:       key.peer,
			Concurrent: tally.mode.Concurrent,
			Eager:      tally.mode.Eager,
			Calls:      tally.total.calls,
			Bytes:      tally.total.bytes,
			Sent:       slices.Clone(tally.sent),
			Received:   slices.Clone(tally.received),
			Steady:     tally.steady(),
		})
	}

	slices.SortFunc(report.Tallies, func(a, b observe.Tally) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Name, b.Name), a.Peer-b.Peer, a.Class-b.Class)
	})
	report.Tallies = report.Tallies[:min(len(report.Tallies), maxTallies)]
	return report
}

// trafficOf returns the traffic of g, which it creates if necessary. If the ledger already has maxGroups of
// them, it first discards the one that has been unused the longest.
func (l *Ledger) trafficOf(g *observe.Group) *traffic {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, t := range l.traffic {
		if t.Group == g.Name && t.Size == g.Size && slices.Equal(t.LaunchRanks, g.LaunchRanks) {
			return t
		}
	}

	if len(l.traffic) == maxGroups {
		idlest := slices.MinFunc(l.traffic, func(a, b *traffic) int { return cmp.Compare(a.updated, b.updated) })
		l.traffic = slices.DeleteFunc(l.traffic, func(t *traffic) bool { return t == idlest })
	}
	identity := observe.Traffic{Group: g.Name, Rank: g.Rank, Size: g.Size, LaunchRanks: g.LaunchRanks}
	t := &traffic{Traffic: identity, tallies: map[tallyKey]*tally{}, updated: l.accrued}
	l.traffic = append(l.traffic, t)
	return t
}

// computing returns the computing time since the start of the account, up to l.accrued.
func (l *Ledger) computing() time.Duration {
	d := l.accrued.Sub(l.total.start) - l.charged
	for _, w := range l.blocked {
		d -= w.unsettled
	}
	return d
}
