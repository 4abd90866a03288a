package doctor

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/ringo-ccl/ringo/internal/report/wrap"
)

// A page collects text and fits it to a terminal.
type page struct {
	strings.Builder
	width int // in columns, or 0 for no limit
}

// printf adds a line, which continues after indent if it is too long.
func (p *page) printf(indent, format string, args ...any) {
	fmt.Fprintln(p, wrap.Line(fmt.Sprintf(format, args...), indent, p.width))
}

// A table holds rows with equal numbers of cells.
type table [][]string

func (t *table) add(cells ...string) { *t = append(*t, cells) }

// columns returns a table of the columns with the given indexes.
func (t table) columns(indexes ...int) table {
	selected := make(table, len(t))
	for i, row := range t {
		for _, index := range indexes {
			selected[i] = append(selected[i], row[index])
		}
	}
	return selected
}

// columnGap is the number of spaces between two columns.
const columnGap = 2

// offsets returns the position at which each column starts, followed by the width of the table.
func (t table) offsets() []int {
	offsets := []int{0}
	for column := range t[0] {
		widest := 0
		for _, row := range t {
			widest = max(widest, utf8.RuneCountInString(row[column]))
		}
		offsets = append(offsets, offsets[column]+widest+columnGap)
	}
	offsets[len(offsets)-1] -= columnGap
	return offsets
}

// fits reports whether t needs no wrapping.
func (p *page) fits(t table) bool {
	offsets := t.offsets()
	return p.width == 0 || offsets[len(offsets)-1] <= p.width
}

// printTable adds t with aligned columns. A long row continues below its last cell, if that leaves room.
func (p *page) printTable(t table) {
	offsets := t.offsets()
	last := len(t[0]) - 1
	indent := strings.Repeat(" ", min(offsets[last], p.width*2/3))

	for _, row := range t {
		var line string
		for column, cell := range row[:last] {
			line += fmt.Sprintf("%-*s", offsets[column+1]-offsets[column], cell)
		}
		p.printf(indent, "%s%s", line, row[last])
	}
}
