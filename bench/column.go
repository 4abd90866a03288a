package bench

import (
	"fmt"
	"slices"
	"strconv"
)

// column is one column of a Table.
type column struct {
	name, unit string
	group      string // heading shared with adjacent columns
	width      int    // including the leading space
	cell       func(r *Result) string
}

// Column group headings.
const (
	outOfPlaceGroup = "out-of-place"
	inPlaceGroup    = "in-place"
)

// columnsFor returns the nccl-tests columns followed by the error and the percentiles that s requests.
func columnsFor(s Setup) []column {
	list := []column{
		{name: "size", unit: "(B)", width: 13, cell: func(r *Result) string { return strconv.Itoa(r.Size) }},
		{name: "count", unit: "(elements)", width: 14, cell: func(r *Result) string { return strconv.Itoa(r.Count) }},
		{name: "type", width: 10, cell: func(r *Result) string { return r.Type }},
		{name: "redop", width: 8 + len(s.Precision), cell: func(r *Result) string { return r.Op }},
		{name: "root", width: 8, cell: func(r *Result) string { return strconv.Itoa(r.Root) }},
	}
	list = append(list, measurementColumns(outOfPlaceGroup, func(r *Result) Measurement { return r.OutOfPlace })...)
	list = append(list, measurementColumns(inPlaceGroup, func(r *Result) Measurement { return r.InPlace })...)

	if s.Precision == "quantized" && s.Check {
		formatError := func(r *Result) string { return strconv.FormatFloat(100*r.InPlace.Error, 'f', 2, 64) }
		list = append(list, column{name: "error", unit: "(%)", group: inPlaceGroup, width: 7, cell: formatError})
	}
	for _, p := range s.Percentiles {
		list = append(list, column{
			name:  string(p),
			unit:  "(us)",
			group: inPlaceGroup,
			width: 9,
			cell:  func(r *Result) string { return formatTime(r.Percentiles[p]) },
		})
	}
	return list
}

// measurementColumns returns the columns that show the half of a Result that get selects.
func measurementColumns(group string, get func(*Result) Measurement) []column {
	return []column{
		{name: "time", unit: "(us)", group: group, width: 9, cell: func(r *Result) string { return formatTime(get(r).Time) }},
		{name: "algbw", unit: "(GB/s)", group: group, width: 8, cell: func(r *Result) string { return get(r).AlgBW.String() }},
		{name: "busbw", unit: "(GB/s)", group: group, width: 8, cell: func(r *Result) string { return get(r).BusBW.String() }},
		{name: "#wrong", group: group, width: 8, cell: func(r *Result) string { return formatWrong(get(r).NWrong) }},
	}
}

func formatTime(micros float64) string {
	if micros >= 1e7 { // use the full column width to avoid scientific notation
		return formatNumber(micros, 8)
	}
	return formatNumber(micros, 7)
}

func formatWrong(n *int64) string {
	if n == nil {
		return "N/A"
	}
	return fmt.Sprint(*n)
}

// groupHeadings returns a line with the name of each group centered above its columns.
func groupHeadings(columns []column) string {
	var groups []string
	widths := map[string]int{}
	for _, c := range columns {
		if !slices.Contains(groups, c.group) {
			groups = append(groups, c.group)
		}
		widths[c.group] += c.width
	}

	var line string
	for _, name := range groups {
		width := widths[name]
		if len(name) >= width { // only the out-of-place group can become this narrow
			name = "oop" // as in the CSV file
		}
		indented := fmt.Sprintf("%*s", (width+len(name))/2, name)
		line += fmt.Sprintf("%-*s", width, indented)
	}
	return line
}

// optionalColumns lists the columns to drop on a narrow terminal, in order. If the operator column
// is dropped, Row prints the type and operator above each series.
var optionalColumns = []column{
	{name: "root"},
	{name: "count"},
	{name: "algbw", group: outOfPlaceGroup},
	{name: "algbw", group: inPlaceGroup},
	{name: "redop"},
	{name: "type"},
	{name: "busbw", group: outOfPlaceGroup},
	{name: "time", group: outOfPlaceGroup},
}

// fitColumns shrinks the size column to fit largest, then drops optional columns until the table is
// at most width characters wide.
func fitColumns(list []column, width, largest int) []column {
	if width == 0 || totalWidth(list) <= width {
		return list
	}

	list[0].width = max(len("# size"), len(strconv.Itoa(largest)))
	for _, optional := range optionalColumns {
		if totalWidth(list) <= width {
			break
		}
		list = slices.DeleteFunc(list, func(c column) bool { return c.name == optional.name && c.group == optional.group })
	}
	return list
}

func totalWidth(list []column) int {
	total := 0
	for _, c := range list {
		total += c.width
	}
	return total
}
