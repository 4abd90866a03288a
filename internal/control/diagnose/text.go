package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// String returns a table of the ranks of each group, followed by the findings.
func (r *Report) String() string {
	var b strings.Builder
	for _, g := range r.Groups {
		g.writeTable(&b)
	}
	if r.Healthy() {
		b.WriteString("Diagnosis: no fault found.\n")
	} else {
		b.WriteString("Diagnosis:\n")
	}
	for i, g := range r.Groups {
		for _, f := range g.Findings {
			if b.WriteString("- "); len(r.Groups) > 1 {
				fmt.Fprintf(&b, "in table %d (%s): ", i+1, g.Name)
			}
			b.WriteString(f.Text + "\n")
		}
	}
	b.WriteString(r.describeSamples())
	return strings.Map(func(c rune) rune { // records may come from anywhere
		if c != '\n' && unicode.IsControl(c) {
			return '?'
		}
		return c
	}, b.String())
}

// A row holds the ranks that have the same state and operation.
type row struct {
	state        State
	operation    string
	ranks, peers []int
	hosts        []string
	seconds      float64 // the maximum
}

func (g *Group) rows() (rows []*row) {
	for _, r := range g.Ranks {
		i := slices.IndexFunc(rows, func(row *row) bool { return row.state == r.State && row.operation == r.Operation })
		if i < 0 {
			i, rows = len(rows), append(rows, &row{state: r.State, operation: r.Operation})
		}
		row := rows[i]
		row.ranks, row.hosts, row.seconds = append(row.ranks, r.Rank), append(row.hosts, r.Host), max(row.seconds, r.Seconds)
		if r.WaitingFor != nil {
			row.peers = append(row.peers, *r.WaitingFor)
		}
	}
	return rows
}

func (g *Group) writeTable(b *strings.Builder) {
	fmt.Fprintf(b, "Group %q, generation %d, size %d", g.Name, g.Generation, len(g.Ranks))
	if g.Transport != "" {
		b.WriteString(", over " + g.Transport)
	}
	if slices.ContainsFunc(g.Ranks, func(r Rank) bool { return r.LaunchRank != nil }) {
		b.WriteString(", launch ranks " + ranklist.Format(g.launchRanks(), maxListed))
	}
	w := tabwriter.NewWriter(b, 0, 8, 2, ' ', 0)
	fmt.Fprint(w, "\nRANKS\tHOSTS\tSTATE\tFOR\tWAITING FOR\n")
	for _, row := range g.rows() {
		state := string(row.state)
		duration := "-"
		if row.state == Running {
			state = "in " + row.operation
		} else if row.operation != "" {
			state += " after " + row.operation
		}
		if row.seconds > 0 {
			duration = formatDuration(time.Duration(row.seconds * float64(time.Second)))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", ranklist.Format(row.ranks, maxListed), cmp.Or(formatHosts(row.hosts), "-"),
			state, duration, cmp.Or(ranklist.Format(unique(row.peers), maxListed), "-"))
	}
	w.Flush()

	g.writeWaiting(b, "Waiting as spares", true)
	g.writeWaiting(b, "Waiting for Grow", false)
	if starved := g.where(func(r *Rank) bool { return r.record != nil && g.contention(r.Rank) == maxContention }); len(starved) > 0 {
		fmt.Fprintf(b, "Note: the CPUs of %s are overloaded, which can hide stragglers and slow links.\n",
			g.name(starved...))
	}
	b.WriteString("\n")
}

// writeWaiting writes a line that lists either the spares or the other waiting processes, if there are any.
func (g *Group) writeWaiting(b *strings.Builder, title string, spares bool) {
	var launchRanks []int
	var hosts []string
	for _, p := range g.Waiting {
		if p.Spare == spares {
			launchRanks = append(launchRanks, p.LaunchRank)
			hosts = append(hosts, p.Host)
		}
	}
	if len(launchRanks) > 0 {
		fmt.Fprintf(b, "%s: launch %s on %s\n", title, ranklist.Phrase(unique(launchRanks)), formatHosts(hosts))
	}
}

// formatHosts lists the distinct hosts, or abbreviates them if there are many.
func formatHosts(hosts []string) string {
	const maxHosts = 3
	hosts = unique(hosts)
	if len(hosts) > maxHosts {
		return fmt.Sprintf("%s and %d more", hosts[0], len(hosts)-1)
	}
	return strings.Join(hosts, ", ")
}

// launchRanks returns the known launch ranks in ascending order.
func (g *Group) launchRanks() (ranks []int) {
	for _, r := range g.Ranks {
		if r.Host != "" {
			ranks = append(ranks, *cmp.Or(r.LaunchRank, &r.Rank))
		}
	}
	return unique(ranks)
}

func unique[T cmp.Ordered](values []T) []T {
	return slices.Compact(slices.Sorted(slices.Values(values)))
}
