package main

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A study is the output of one run of bench/study.sh.
type study struct {
	name    string
	machine string
	failed  bool
	tables  []table

	weakness error // of its comparisons with other libraries, or nil
}

var (
	completeOutput = regexp.MustCompile(`(?s)^machine: ([^\n]+)\n.*\noutcome: (ok|failed)\n$`)
	markdownTable  = regexp.MustCompile(`(?m)^(\|.*)\n\|[-:| ]+\n((?:\|.*\n)+)`)

	// These match the conditions in the reports of arbench vs. A confidence interval takes six rounds.
	tooFewRounds = regexp.MustCompile(`(?m)^- seed: \d+; rounds: [0-5];`)
	noVerdict    = regexp.MustCompile(`(?m)^- no verdict: .*`)
)

func readStudy(root fs.FS, dir, name string) (*study, error) {
	file := path.Join(dir, name+".txt")
	data, err := fs.ReadFile(root, file)
	if err != nil {
		return nil, err
	}
	output := string(data)

	match := completeOutput.FindStringSubmatch(output)
	if match == nil {
		return nil, fmt.Errorf("%s is incomplete; run make study NAME=%s", file, name)
	}
	s := &study{name: name, machine: match[1], failed: match[2] == "failed"}

	s.weakness = checkComparisons(output)
	s.tables = parseTables(output)
	for _, format := range logFormats[name] {
		s.tables = append(s.tables, format.extract(output))
	}
	return s, nil
}

// checkComparisons returns an error unless every comparison in the output of a study can have a verdict.
func checkComparisons(output string) error {
	if line := noVerdict.FindString(output); line != "" {
		return errors.New(strings.TrimPrefix(line, "- "))
	}
	if tooFewRounds.MatchString(output) {
		return errors.New("too few rounds for a confidence interval, which takes six")
	}
	return nil
}

// keepRows deletes the rows that do not have value in the named column.
func (s *study) keepRows(column, value string) {
	for i, t := range s.tables {
		index := slices.Index(t.columns, column)
		s.tables[i].rows = slices.DeleteFunc(t.rows, func(row []string) bool { return index < 0 || row[index] != value })
	}
}

func (s *study) caption() string {
	text := fmt.Sprintf("Measured with `make study NAME=%s` on %s.", s.name, s.machine)
	if s.failed {
		text += " Some of its checks failed."
	}
	if s.weakness != nil {
		text += fmt.Sprintf(" Caution: %v.", s.weakness)
	}
	return "<sub>" + text + "</sub>"
}

// A table has one cell per column in each row.
type table struct {
	columns []string
	rows    [][]string
}

// parseTables returns the Markdown tables in text.
func parseTables(text string) (tables []table) {
	for _, match := range markdownTable.FindAllStringSubmatch(text, -1) {
		t := table{columns: splitRow(match[1])}
		for line := range strings.Lines(match[2]) {
			t.addRow(line)
		}
		tables = append(tables, t)
	}
	return tables
}

// splitRow returns the cells of a row in Markdown, whose outer bars are optional.
func splitRow(line string) (cells []string) {
	inner := strings.Trim(strings.TrimSpace(line), "|")
	for cell := range strings.SplitSeq(inner, "|") {
		cells = append(cells, strings.TrimSpace(cell))
	}
	return cells
}

// addRow adds a row in Markdown. Missing cells are empty.
func (t *table) addRow(line string) {
	row := make([]string, len(t.columns))
	copy(row, splitRow(line))
	t.rows = append(t.rows, row)
}

// appendRowsOf appends the rows of source, if it has all of t's columns.
func (t *table) appendRowsOf(source table) {
	var indexes []int
	for _, column := range t.columns {
		indexes = append(indexes, slices.Index(source.columns, column))
	}
	if slices.Contains(indexes, -1) {
		return
	}

	for _, row := range source.rows {
		var cells []string
		for _, i := range indexes {
			cells = append(cells, row[i])
		}
		t.rows = append(t.rows, cells)
	}
}

func (t *table) markdown() string {
	var b strings.Builder
	fmt.Fprintf(&b, "| %s |\n", strings.Join(inPlainWords(t.columns), " | "))
	fmt.Fprintf(&b, "|%s\n", strings.Repeat("---|", len(t.columns)))
	for _, row := range t.rows {
		fmt.Fprintf(&b, "| %s |\n", strings.Join(inPlainWords(row), " | "))
	}
	return b.String()
}
