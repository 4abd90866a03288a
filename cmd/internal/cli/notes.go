package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/ringo-ccl/ringo/internal/report/wrap"
)

// Notes collects the caveats of a command, so that it can print each of them once, after its result.
// It is safe for concurrent use.
type Notes struct {
	mu    sync.Mutex
	lines []note
}

// A note is a line that may have a list in it.
type note struct {
	before, after string
	items         []string
	printed       bool
}

func (l note) String() string {
	text := l.before + strings.Join(l.items, ", ") + l.after
	if strings.HasPrefix(text, "warning: ") {
		return text
	}
	return "note: " + text
}

// Add adds a line, unless it is there already.
func (n *Notes) Add(line string) { n.AddItem(line, "", "") }

// Addf is like Add, but formats the line like [fmt.Sprintf].
func (n *Notes) Addf(format string, args ...any) { n.Add(fmt.Sprintf(format, args...)) }

// AddItem adds the line before+item+after. Lines that differ only in their items become one line,
// which lists them.
func (n *Notes) AddItem(before, item, after string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	i := slices.IndexFunc(n.lines, func(l note) bool { return l.before == before && l.after == after })
	switch {
	case i < 0:
		n.lines = append(n.lines, note{before: before, after: after, items: []string{item}})
	case !slices.Contains(n.lines[i].items, item):
		n.lines[i].items = append(n.lines[i].items, item)
		n.lines[i].printed = false
	}
}

// Assume names a default that affects the result. Such defaults share one line.
func (n *Notes) Assume(value string) { n.AddItem("assuming ", value, "") }

// Ignore names an input that has no effect. Inputs with the same reason share one line.
func (n *Notes) Ignore(input, reason string) { n.AddItem("ignoring ", input, ": "+reason) }

// Flush prints the lines that it has not printed before.
func (n *Notes) Flush(w io.Writer) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for i, l := range n.lines {
		if l.printed {
			continue
		}
		n.lines[i].printed = true
		fmt.Fprintln(w, wrap.Line(l.String(), "  ", Width(w)))
	}
}

// Lines returns all lines, whether or not they have been printed.
func (n *Notes) Lines() (lines []string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, l := range n.lines {
		lines = append(lines, l.String())
	}
	return lines
}
