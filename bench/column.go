package bench

import (
	"fmt"
	"slices"
	"strconv"
)

// column is one column of the table.
type column struct {
	name, unit string
	group      string // what stands above it and its neighbours
	width      int    // with the space before it
	cell       func(r *Result) string
}

// The groups of columns.
const (
	outOfPlace = "out-of-place"
	inPlace    = "in-place"
)

// columnsFor lists nccl-tests' columns, and behind them the percentiles of s.
func columnsFor(s Setup) []column {
	list := []column{
		{name: "size", unit: "(B)", width: 13, cell: func(r *Result) string { return strconv.Itoa(r.Size) }},
		{name: "count", unit: "(elements)", width: 14, cell: func(r *Result) string { return strconv.Itoa(r.Count) }},
		{name: "type", width: 10, cell: func(r *Result) string { return r.Type }},
		{name: "redop", width: 8, cell: func(r *Result) string { return r.Op }},
		{name: "root", width: 8, cell: func(r *Result) string { return strconv.Itoa(r.Root) }},
	}
	for _, half := range []struct {
		group string
		of    func(r *Result) Measurement
	}{
		{outOfPlace, func(r *Result) Measurement { return r.OutOfPlace }},
		{inPlace, func(r *Result) Measurement { return r.InPlace }},
	} {
		list = append(list,
			column{name: "time", unit: "(us)", group: half.group, width: 9, cell: func(r *Result) string { return formatNumber(half.of(r).Time, 7) }},
			column{name: "algbw", unit: "(GB/s)", group: half.group, width: 8, cell: func(r *Result) string { return half.of(r).AlgBW.String() }},
			column{name: "busbw", unit: "(GB/s)", group: half.group, width: 8, cell: func(r *Result) string { return half.of(r).BusBW.String() }},
			column{name: "#wrong", group: half.group, width: 8, cell: func(r *Result) string { return half.of(r).wrongText() }})
	}
	for _, p := range s.Percentiles {
		list = append(list, column{name: string(p), unit: "(us)", group: inPlace, width: 9, cell: func(r *Result) string { return formatNumber(r.Percentiles[p], 7) }})
	}
	return list
}

func (p Measurement) wrongText() string {
	if p.NWrong == nil {
		return "N/A"
	}
	return fmt.Sprint(*p.NWrong)
}

// optionalColumns are the columns that a narrow terminal can do without, the first to go first.
// What is the same in all rows of a series is said above them instead.
var optionalColumns = []column{
	{name: "root"}, {name: "count"}, {name: "algbw", group: outOfPlace}, {name: "algbw", group: inPlace},
	{name: "redop"}, {name: "type"}, {name: "busbw", group: outOfPlace}, {name: "time", group: outOfPlace},
}

// fitColumns leaves out columns until the rest fits into width, if it can, and makes the first
// as narrow as the largest size allows.
func fitColumns(list []column, width, largest int) []column {
	if width == 0 || totalWidth(list) <= width {
		return list
	}
	list[0].width = max(len("# size"), len(strconv.Itoa(largest)))
	for _, x := range optionalColumns {
		if totalWidth(list) <= width {
			break
		}
		list = without(list, x)
	}
	return list
}

func totalWidth(list []column) (n int) {
	for _, c := range list {
		n += c.width
	}
	return n
}

func without(list []column, x column) (rest []column) {
	for _, c := range list {
		if c.name != x.name || c.group != x.group {
			rest = append(rest, c)
		}
	}
	return rest
}

// hasColumn reports whether a column of that name is left.
func (t *Table) hasColumn(name string) bool {
	return slices.ContainsFunc(t.columns, func(c column) bool { return c.name == name })
}
