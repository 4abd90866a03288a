package workload

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/sim"
)

// format describes a trace file format, which is a table with one row per line unless read is set.
type format struct {
	name    string
	history bool // the log of a real cluster, with an arbitrary time origin

	// required lists the columns that a header must have. Alternatives are separated by " or ".
	required []string
	// optional, if non-nil, lists all other columns that a header may have.
	optional []string

	// columns names the fields of a format that needs no header.
	columns []string
	comment string // prefix of comment lines; the default is defaultComment

	// detect reports whether a file with this first line has the format. By default, the line must
	// be a header with the required columns.
	detect func(line string) bool
	// signature, if non-nil, matches the start of the file and replaces detect.
	signature *regexp.Regexp
	// splitter returns the function that splits the lines of a file with the given first line. The
	// default is CSV.
	splitter func(first string) func(line string) []string

	// job converts a row. It leaves an error, or a reason to skip the row, in r.
	job func(r *record) sim.Job
	// read adds all jobs of a file that is not a table to t.
	read func(content []byte, t *Trace) error
}

const defaultComment = "#"

// formats lists the supported formats. Detection picks the first match.
var formats = []*format{
	&ringo, &sacct, &sacctJSON, &swf, &acme, &helios, &alibaba2020, &alibaba2023, &phillyJSON, &philly,
	&tiresias, &pollux, &gavel, &synergy,
}

// Formats returns the format names accepted by [Read].
func Formats() []string {
	var names []string
	for _, f := range formats {
		names = append(names, f.name)
	}
	return names
}

// findFormat returns the named format or, if name is empty, that of a file that starts with head.
func findFormat(head, name string) (*format, error) {
	if strings.Contains(firstLine(head), "\r") {
		return nil, errors.New("line 1: the lines end in carriage returns; save the file with the line ends of Unix or Windows")
	}

	for _, f := range formats {
		detected := name == "" && f.matches(head)
		if name == f.name || detected {
			return f, nil
		}
	}

	// Explain the common mistakes.
	line := firstLine(head)
	available := strings.Join(Formats(), ", ")
	switch {
	case name != "":
		return nil, fmt.Errorf("unknown format %q; available: %s", name, available)
	case strings.Contains(line, "\x00ustar"):
		return nil, errors.New("the file is a tar archive; extract it first")
	case alibabaJobs.matches(line):
		return nil, errors.New("line 1: Alibaba's job table lists no resources; use pai_task_table.csv from the same directory")
	case sacctRow.MatchString(line):
		return nil, errors.New("line 1: the output of sacct --noheader does not name its columns; " + sacctAdvice)
	case strings.ContainsAny(line, ";\t") && matchesWithCommas(line):
		// Such files also tend to have other decimal marks, so 3.600 could be an hour.
		return nil, errors.New("line 1: the separator is a semicolon or a tab; save the file with commas, and with decimal points")
	case strings.HasPrefix(head, "sep="):
		return nil, errors.New("line 1: it names the separator for Excel; remove it, and save the file with commas")
	case hasCommentedHeader(head):
		return nil, errors.New("the header starts with #, which makes it a comment; remove that character")
	case strings.Contains(line, "Submit") && strings.Contains(line, "TRES"):
		return nil, errors.New("line 1: column JobID is missing; " + sacctAdvice)
	}
	return nil, fmt.Errorf("line 1: %.60q matches no known format (%s); "+
		"a custom trace needs the header job_id,submit_s,duration_s,gpus", line, available)
}

// matchesWithCommas reports whether a header would have a known format if its separator were the comma.
func matchesWithCommas(line string) bool {
	line = strings.NewReplacer(";", ",", "\t", ",").Replace(line)
	return slices.ContainsFunc(formats, func(f *format) bool { return f.signature == nil && f.matches(line) })
}

// startsWithComment reports whether the first line of head that is not empty is a comment.
func startsWithComment(head string) bool {
	return strings.HasPrefix(strings.TrimSpace(head), defaultComment)
}

func hasCommentedHeader(head string) bool {
	return startsWithComment(head) && ringo.matches(strings.TrimLeft(head, defaultComment+" \r\n"))
}

// cutLine returns the first line of head that carries data, and the text after it.
func cutLine(head string) (line, rest string) {
	for head != "" {
		line, head, _ = strings.Cut(head, "\n")
		if !isBlank(line) && !strings.HasPrefix(strings.TrimSpace(line), defaultComment) {
			return strings.TrimRight(line, "\r"), head
		}
	}
	return "", ""
}

func firstLine(head string) string {
	line, _ := cutLine(head)
	return line
}

// matches reports whether a file that starts with head has the format.
func (f *format) matches(head string) bool {
	if f.signature != nil {
		return f.signature.MatchString(head)
	}

	// The comment may be a header, without which the rows would look like those of a format that has none.
	if f.columns != nil && startsWithComment(head) {
		return false
	}

	line := firstLine(head)
	if f.detect != nil {
		return f.detect(line)
	}
	return f.checkHeader(splitCSV(line)) == nil
}

// checkHeader checks that names includes the required columns. If the format lists its optional
// columns, it also rejects unknown and repeated ones.
func (f *format) checkHeader(names []string) error {
	inHeader := func(name string) bool { return slices.Contains(names, name) }
	for _, column := range f.required {
		alternatives := strings.Split(column, " or ")
		if !slices.ContainsFunc(alternatives, inHeader) {
			return fmt.Errorf("column %s is missing; the %s format needs %s", column, f.name, strings.Join(f.required, ", "))
		}
	}
	if f.optional == nil {
		return nil
	}

	known := slices.Concat(f.required, f.optional)
	for i, name := range names {
		if isUnnamed(name) {
			continue
		}
		if !slices.Contains(known, name) && !strings.HasPrefix(name, "x_") {
			return fmt.Errorf("column %q is unknown; use one of %s, or the prefix x_ to have it ignored",
				name, strings.Join(known, ", "))
		}
		if slices.Index(names, name) < i {
			return fmt.Errorf("column %q appears twice", name)
		}
	}
	return nil
}

// isUnnamed reports whether a column has no name. pandas writes its index in such a column, and names it when it
// reads the file again. Spreadsheets add empty ones.
func isUnnamed(name string) bool { return name == "" || strings.HasPrefix(name, "Unnamed: ") }

// scan calls visit for each row, and noteComment for each comment among the rows. It stops at the first error that
// visit leaves in a record. It returns the columns that have values but that visit never read.
func (f *format) scan(content []byte, visit func(*record), noteComment func(line int)) (unread []string, err error) {
	var table *layout // nil until the first line with content
	err = forEachLine(content, func(text string, line int) (err error) {
		isComment := f.isComment(text)
		if isComment && table != nil {
			noteComment(line)
		}
		if isComment || isBlank(text) {
			return nil
		}

		if table == nil {
			if table, err = f.layout(text); err != nil {
				return err
			}
		}
		return table.visitRow(text, line, visit)
	})
	if err != nil || table == nil {
		return nil, err
	}
	return table.unread(), nil
}

// forEachLine calls visit for each line of a table, without its end or trailing spaces, and with its number.
// It stops at the first error, to which it adds that number.
func forEachLine(content []byte, visit func(text string, line int) error) error {
	if bytes.Count(content, []byte("\n")) > maxLines {
		return fmt.Errorf("%w: the table has more than %d lines; pass a part of it", input.ErrTooLarge, maxLines)
	}

	line := 0
	for text := range bytes.Lines(content) {
		line++
		if len(text) > maxLine {
			return fmt.Errorf("line %d: too long; the limit is %d bytes", line, maxLine)
		}
		if err := visit(string(bytes.TrimRight(text, " \r\n")), line); err != nil {
			return fmt.Errorf("line %d: %w", line, err)
		}
	}
	return nil
}

// isBlank reports whether a line has no values. A spreadsheet writes an empty row as its separators.
func isBlank(line string) bool { return strings.Trim(line, " \t\r,;") == "" }

func (f *format) isComment(line string) bool {
	return strings.HasPrefix(strings.TrimSpace(line), cmp.Or(f.comment, defaultComment))
}

// layout returns the layout of a file with this first line, which must be a valid header unless the
// format has fixed columns.
func (f *format) layout(first string) (*layout, error) {
	split := splitCSV
	if f.splitter != nil {
		split = f.splitter(first)
	}

	names := f.columns
	if names == nil {
		names = split(first)
		if err := f.checkHeader(names); err != nil {
			return nil, err
		}
	}
	return newLayout(names, split), nil
}

// layout describes how the lines of one file are divided into columns.
type layout struct {
	split   func(line string) []string
	names   []string
	columns map[string]int // index in names, by name

	// By index: whether the format has read the column, and whether it has had a value, in any row.
	read, filled []bool
}

func newLayout(names []string, split func(line string) []string) *layout {
	l := &layout{
		split:   split,
		names:   names,
		columns: map[string]int{},
		read:    make([]bool, len(names)),
		filled:  make([]bool, len(names)),
	}
	for i, name := range names {
		l.columns[name] = i
	}
	return l
}

func (l *layout) record(values []string, line int) record {
	return record{columns: l.columns, values: values, read: l.read, line: line}
}

// noteValues records which columns of a row have a value.
func (l *layout) noteValues(values []string) {
	for i, value := range values {
		l.filled[i] = l.filled[i] || value != ""
	}
}

// unread returns the columns whose values were never read, except for an index of pandas and those that the prefix
// x_ marks.
func (l *layout) unread() (names []string) {
	isIndex := true // as long as all columns so far are unnamed
	for i, name := range l.names {
		isIndex = isIndex && isUnnamed(name)
		if l.filled[i] && !l.read[i] && !strings.HasPrefix(name, "x_") && !isIndex {
			names = append(names, cmp.Or(name, fmt.Sprint("column ", i+1)))
		}
	}
	return names
}

// visitRow passes a line to visit, unless it is a header, and returns the error that visit leaves in
// the record.
func (l *layout) visitRow(text string, line int, visit func(*record)) error {
	values := l.split(text)
	switch {
	case slices.Equal(values, l.names): // the header, which concatenated files repeat
		return nil
	case len(values) < len(l.names):
		return fmt.Errorf("%s is missing: got %d fields, want %d", l.names[len(values)], len(values), len(l.names))
	case len(values) > len(l.names):
		return fmt.Errorf("got %d fields, want %d; a value may contain the separator", len(values), len(l.names))
	}

	r := l.record(values, line)
	visit(&r)
	l.noteValues(r.values)
	return r.err
}

// splitCSV returns the fields of a line of CSV without surrounding spaces. Quotes that violate the
// format are taken literally.
func splitCSV(line string) []string {
	fields := strings.Split(line, ",")
	if strings.Contains(line, `"`) {
		unquoted, err := csv.NewReader(strings.NewReader(line)).Read()
		if err == nil {
			fields = unquoted
		}
	}

	for i := range fields {
		fields[i] = strings.TrimSpace(fields[i])
	}
	return fields
}

func splitAt(separator string) func(string) []string {
	return func(line string) []string { return strings.Split(line, separator) }
}

func isNumber(text string) bool {
	_, err := strconv.ParseFloat(text, 64)
	return err == nil
}
