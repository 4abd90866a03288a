package bench

import (
	"fmt"
	"slices"
	"strconv"
)

// column is one column of the table.
type column struct {
	name, unit string
	group      string // heading shared with adjacent columns
	width      int    // including the leading space
	cell       func(r *Result) string
}

// Column group headings.
const (
	outOfPlace = "out-of-place"
	inPlace    = "in-place"
)

// columnsFor returns the nccl-tests columns followed by the percentiles that s requests.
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

// optionalColumns lists the columns to drop on a narrow terminal, in order. If the operator column
// is dropped, Row prints the type and operator above each series.
var optionalColumns = []column{
	{name: "root"}, {name: "count"}, {name: "algbw", group: outOfPlace}, {name: "algbw", group: inPlace},
	{name: "redop"}, {name: "type"}, {name: "busbw", group: outOfPlace}, {name: "time", group: outOfPlace},
}

// fitColumns shrinks the size column to fit largest, then drops optional columns until the table is
// at most width characters wide.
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

// hasColumn reports whether the table includes the named column.
func (t *Table) hasColumn(name string) bool {
	return slices.ContainsFunc(t.columns, func(c column) bool { return c.name == name })
}
