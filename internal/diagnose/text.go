package diagnose

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/internal/report/wrap"
)

// columns is the width of the text of a report.
const columns = 80

// NoFault stands in place of the findings of a healthy report.
const NoFault = "Diagnosis: no fault found."

// String returns the findings, the groups and a table of the processes, in lines of at most 80 columns.
func (r *Report) String() string {
	var b strings.Builder
	if r.Healthy() {
		b.WriteString(NoFault + "\n")
	} else {
		b.WriteString("Diagnosis:\n")
	}
	for _, f := range r.Findings {
		writeWrapped(&b, "- ", "  ", f.Text)
	}
	b.WriteString(r.describeSamples())

	b.WriteString("\n")
	r.writeGroups(&b)
	r.writeTable(&b)
	for _, note := range r.Notes() {
		writeWrapped(&b, "", "  ", note)
	}

	return strings.Map(func(c rune) rune { // records may come from anywhere
		if c != '\n' && unicode.IsControl(c) {
			return '?'
		}
		return c
	}, b.String())
}

// writeGroups writes a line for each group that is not a subgroup, and one for all subgroups.
func (r *Report) writeGroups(b *strings.Builder) {
	var subgroups []string
	var ranksOfSubgroups []Rank
	for _, g := range r.Groups {
		if g.Subgroup {
			subgroups = append(subgroups, strconv.Quote(g.Name))
			ranksOfSubgroups = append(ranksOfSubgroups, g.Ranks...)
			continue
		}

		line := fmt.Sprintf("Group %q, generation %d, size %d", g.Name, g.Generation, len(g.Ranks))
		if g.Transport != "" {
			line += ", over " + g.Transport
		}
		writeWrapped(b, "", "  ", line+describeConns(g.Ranks))
	}

	if len(subgroups) > 0 {
		writeWrapped(b, "", "  ", "Subgroups: "+abbreviate(subgroups, 4)+describeConns(ranksOfSubgroups))
	}
}

// describeConns returns a suffix such as ", up to 4 connections per peer", or "" if no rank reports any.
func describeConns(ranks []Rank) string {
	most := 0
	for _, r := range ranks {
		most = max(most, r.Conns)
	}

	switch most {
	case 0:
		return ""
	case 1:
		return ", 1 connection per peer"
	}
	return fmt.Sprintf(", up to %d connections per peer", most)
}

// A row of the table holds processes that are alike.
type row struct {
	processes []*Process
	key       rowKey
}

// A rowKey is equal for the processes of a row.
type rowKey struct {
	activity   string
	waitingFor string
	launchRank int // of a process that has a row of its own, or else -1
	// The shares of computing and waiting, in steps of a fifth.
	computing, waiting int
}

// maxSeparateRows is the number of processes up to which each has its own row.
const maxSeparateRows = 16

func (r *Report) rows() []*row {
	separate := len(r.Processes) <= maxSeparateRows
	blamed := r.blamed()

	var rows []*row
	byKey := map[rowKey]*row{}
	for _, p := range r.Processes {
		key := rowKey{launchRank: -1, activity: p.Current.summary(), waitingFor: p.cause()}
		if separate || slices.Contains(blamed, p.LaunchRank) {
			key.launchRank = p.LaunchRank
			key.activity = p.Current.activity()
		} else if p.blocker == nil && !r.hasStraggler() { // each process waits for its neighbor
			key.waitingFor = "-"
		}
		if p.Time != nil {
			key.computing = int(math.Round(5 * p.Time.Computing))
			key.waiting = int(math.Round(5 * p.Time.Waiting))
		}

		if byKey[key] == nil {
			byKey[key] = &row{key: key}
			rows = append(rows, byKey[key])
		}
		byKey[key].processes = append(byKey[key].processes, p)
	}
	return rows
}

func (r *Report) hasStraggler() bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Cause == Straggler })
}

// cause returns the launch rank that p is stuck on, else the one that it mostly waits for, else "-".
func (p *Process) cause() string {
	if p.blocker != nil {
		return strconv.Itoa(p.blocker.LaunchRank)
	}

	const negligible = 0.005 // shown as 0%
	if p.Time == nil || p.Time.WaitingFor == nil || p.Time.Waiting < negligible {
		return "-"
	}
	return strconv.Itoa(*p.Time.WaitingFor)
}

// activity describes what r is doing, as in "in allreduce #7 for 3.0 s, needs rank 2".
func (r *Rank) activity() string {
	if r.Operation == "" {
		return string(r.State)
	}

	text := "after " + r.Operation
	if r.State == Running {
		text = "in " + r.Operation
	}
	if r.group.Subgroup {
		text += fmt.Sprintf(" of %q", r.group.Name)
	}
	if r.Seconds > 0 {
		text += ", " + formatDuration(time.Duration(r.Seconds*float64(time.Second)))
	}
	if r.waitsForPeer() {
		text += fmt.Sprint(", needs rank ", r.group.Ranks[*r.WaitingFor].LaunchRank)
	}
	return text
}

// summary is like activity, without the details that differ between the processes of a large job.
func (r *Rank) summary() string {
	switch {
	case r.record == nil:
		return string(r.State)
	case r.Seconds < StuckAfter.Seconds():
		return "active"
	case r.State == Running:
		return "stuck in " + r.Operation
	}
	return "idle after " + r.Operation
}

// The widths to which the cells of the first two columns are shortened.
const rankColumns, hostColumns = 14, 18

// cells returns the columns of w except for the last.
func (w *row) cells() []string {
	var launchRanks []int
	var hosts []string
	var computing, transferring, waiting []float64
	for _, p := range w.processes {
		launchRanks = append(launchRanks, p.LaunchRank)
		if p.Host != "" {
			hosts = append(hosts, p.Host)
		}
		if t := p.Time; t != nil {
			computing = append(computing, t.Computing)
			transferring = append(transferring, t.Transferring)
			waiting = append(waiting, t.Waiting)
		}
	}

	ranks := ranklist.Format(launchRanks, maxListed)
	if len(ranks) > rankColumns {
		ranks = fmt.Sprintf("%d and %d more", launchRanks[0], len(launchRanks)-1)
	}

	host := "-"
	if hosts = unique(hosts); len(hosts) == 1 {
		host = shorten(hosts[0], hostColumns)
	} else if len(hosts) > 1 {
		host = fmt.Sprint(len(hosts), " hosts")
	}
	return []string{ranks, host, meanPercent(computing), meanPercent(transferring), meanPercent(waiting), w.key.waitingFor}
}

func meanPercent(shares []float64) string {
	if len(shares) == 0 {
		return "-"
	}

	sum := 0.0
	for _, share := range shares {
		sum += share
	}
	return percent(sum / float64(len(shares)))
}

func percent(share float64) string { return fmt.Sprintf("%.0f%%", 100*share) }

// writeTable writes the processes. The last column takes the remaining width, and wraps.
func (r *Report) writeTable(b *strings.Builder) {
	table := [][]string{{"RANK", "HOST", "COMPUTE", "TRANSFER", "WAIT", "FOR"}}
	activities := []string{"NOW"}
	for _, w := range r.rows() {
		table = append(table, w.cells())
		activities = append(activities, w.key.activity)
	}

	widths := make([]int, len(table[0]))
	for _, cells := range table {
		for i, cell := range cells {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}

	for i, cells := range table {
		start := fmt.Sprintf("%-*s  %-*s  %*s  %*s  %*s  %-*s  ",
			widths[0], cells[0], widths[1], cells[1], widths[2], cells[2], widths[3], cells[3], widths[4], cells[4], widths[5], cells[5])
		indent := strings.Repeat(" ", utf8.RuneCountInString(start))
		writeWrapped(b, start, indent, activities[i])
	}
}

// Notes returns the sentences that belong beside the findings. They name the processes that have no rank,
// those whose CPUs are overloaded, and the records that were ignored.
func (r *Report) Notes() []string {
	var notes []string
	for _, g := range r.Groups {
		notes = g.appendWaiting(notes, "Waiting as spares", true)
		notes = g.appendWaiting(notes, "Waiting for Grow", false)
	}

	var starved []int
	for _, p := range r.Processes {
		if p.contention() == maxContention {
			starved = append(starved, p.LaunchRank)
		}
	}
	if len(starved) > 0 {
		notes = append(notes, "Note: the CPUs of "+nameAll(starved)+" are overloaded, which can hide stragglers and slow links.")
	}
	return append(notes, r.Ignored...)
}

// appendWaiting adds a note that lists either the spares or the other waiting processes, if there are any.
func (g *Group) appendWaiting(notes []string, title string, spares bool) []string {
	var launchRanks []int
	var hosts []string
	for _, p := range g.Waiting {
		if p.Spare == spares {
			launchRanks = append(launchRanks, p.LaunchRank)
			hosts = append(hosts, p.Host)
		}
	}
	if len(launchRanks) == 0 {
		return notes
	}
	return append(notes, fmt.Sprintf("%s: %s on %s", title, nameAll(launchRanks), abbreviate(hosts, 3)))
}

// writeWrapped writes text in lines that fit the width. The first begins with start, and the others with indent.
func writeWrapped(b *strings.Builder, start, indent, text string) {
	room := max(columns-utf8.RuneCountInString(indent), 8)
	list := words(text)
	for i, word := range list {
		list[i] = shorten(word, room)
	}

	if len(list) == 0 {
		list = []string{""}
	}
	list[0] = start + list[0]
	b.WriteString(wrap.Words(list, indent, columns) + "\n")
}

// words splits text at the spaces at which a line may break. A number stays with its unit, or with "rank".
func words(text string) []string {
	var words []string
	for word := range strings.FieldsSeq(text) {
		isUnit := slices.Contains([]string{"µs", "ms", "s", "min", "Mbit/s"}, strings.TrimRight(word, ",;)"))
		isRank := len(words) > 0 && words[len(words)-1] == "rank"
		if isRank || (isUnit && len(words) > 0) {
			words[len(words)-1] += " " + word
		} else {
			words = append(words, word)
		}
	}
	return words
}

// shorten keeps the end of s, so that the result has at most the given number of columns.
func shorten(s string, width int) string {
	const ellipsis = "..."
	runes := []rune(s)
	if len(runes) <= width {
		return s
	}
	return ellipsis + string(runes[len(runes)-width+len(ellipsis):])
}

// abbreviate lists the distinct names, but no more than limit of them.
func abbreviate(names []string, limit int) string {
	names = unique(names)
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}

// maxListed limits the length of the lists in a finding.
const maxListed = 8

// nameAll formats launch ranks as in "rank 3" or "ranks 0-2".
func nameAll(launchRanks []int) string {
	launchRanks = unique(launchRanks)
	if len(launchRanks) == 1 {
		return fmt.Sprint("rank ", launchRanks[0])
	}
	return "ranks " + ranklist.Format(launchRanks, maxListed)
}

// name identifies p, as in "rank 3 (node1)".
func (p *Process) name() string {
	return ranklist.Process{LaunchRank: p.LaunchRank, Host: p.Host}.String()
}

// name identifies the processes that have the given ranks in g, as in `rank 3 (node1, rank 1 of "tensor")` or
// "ranks 0-2".
func (g *Group) name(ranks ...int) string {
	if len(ranks) != 1 {
		return nameAll(g.launchRanks(ranks))
	}
	r := &g.Ranks[ranks[0]]
	return ranklist.NewProcess(r.LaunchRank, r.Host, g.Name, r.Rank, g.Subgroup).String()
}

func formatDuration(d time.Duration) string {
	switch {
	case d < time.Millisecond:
		return fmt.Sprintf("%d µs", d.Microseconds())
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case d < 2*time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	}
	return fmt.Sprintf("%.0f min", d.Minutes())
}

func unique[T cmp.Ordered](values []T) []T {
	return slices.Compact(slices.Sorted(slices.Values(values)))
}
