package workload

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file divides the tables that sacct prints into fields. Slurm neither quotes nor escapes them.

// sacctAdvice ends the errors about output that cannot be replayed.
const sacctAdvice = "run sacct --parsable2 --format " +
	"JobID,User,Partition,Submit,Eligible,Start,End,Elapsed,Timelimit,State,AllocTRES,ReqTRES,Constraints"

var (
	// Column names are words, so whatever follows the first is the delimiter.
	sacctDelimiter = regexp.MustCompile(`\W+`)
	// The second line of aligned output underlines each column.
	sacctUnderline = regexp.MustCompile(`^-+( -+)* *$`)
	dashes         = regexp.MustCompile(`-+`)
	// A row of sacct --noheader starts with a job ID, and has a state or a list of resources.
	sacctRow = regexp.MustCompile(`^\s*\d+[\w.+]*\W.*\b(COMPLETED|FAILED|CANCEL+ED|TIMEOUT|RUNNING|PENDING|cpu=\d+)\b`)
)

// isSacctHeader reports whether line consists of column names, including that of the job ID.
func isSacctHeader(line string) bool {
	if !strings.Contains(line, "JobID") {
		return false
	}
	names := sacctSplitter(line)(line)
	return slices.Contains(names, "JobID") || slices.Contains(names, "JobIDRaw")
}

// delimiterOf returns the delimiter of a header, which is a space for aligned output.
func delimiterOf(header string) string {
	delimiter := sacctDelimiter.FindString(header)
	if strings.Trim(delimiter, " ") == "" {
		return " "
	}
	return strings.Trim(delimiter, `"`) // a spreadsheet may have quoted the names
}

func sacctSplitter(header string) func(line string) []string {
	switch delimiter := delimiterOf(header); {
	case delimiter == " ":
		return strings.Fields // until the next line gives the widths
	case strings.HasPrefix(header, `"`) || delimiter == ",":
		return splitCSV
	default:
		return splitAt(delimiter)
	}
}

// splitAligned returns the function that cuts lines into the columns of underline.
func splitAligned(underline string) func(line string) []string {
	spans := dashes.FindAllStringIndex(underline, -1)
	return func(line string) []string {
		fields := make([]string, len(spans))
		for i, span := range spans {
			from := min(span[0], len(line))
			to := min(span[1], len(line))
			fields[i] = strings.TrimSpace(line[from:to])
		}
		return fields
	}
}

// sacctReader reads a sequence of tables, such as the output of several queries.
type sacctReader struct {
	trace *Trace

	// The current table.
	table     *layout
	delimiter string
	aligned   bool
}

func readSacct(content []byte, t *Trace) error {
	s := &sacctReader{trace: t}
	if err := forEachLine(content, s.readLine); err != nil {
		return err
	}

	s.endTable()
	return nil
}

func (s *sacctReader) readLine(text string, line int) error {
	switch {
	case strings.TrimSpace(text) == "" || (s.table == nil && startsWithComment(text)):
		return nil
	case s.table == nil || s.isNextHeader(text):
		return s.startTable(text)
	case s.delimiter == " " && sacctUnderline.MatchString(text):
		s.table.split = splitAligned(text)
		s.aligned = true
		return nil
	}

	r := s.table.record(s.table.split(text), line)
	switch {
	case len(r.values) < len(s.table.names):
		s.trace.noteSkipped("the row has too few fields; it is cut off, or a value contains a line break", line)
		return nil
	case len(r.values) > len(s.table.names):
		values, err := s.joinExtraFields(r.values)
		if err != nil {
			return err
		}
		r = s.table.record(values, line)
	}
	return s.addRow(&r)
}

// isNextHeader tells a header from a row that mentions JobID, as a command line may.
func (s *sacctReader) isNextHeader(text string) bool {
	return isSacctHeader(text) && !strings.ContainsAny(text, "0123456789")
}

func (s *sacctReader) startTable(header string) error {
	s.endTable()

	columns := format{name: "sacct", required: sacctColumns, splitter: sacctSplitter}
	table, err := columns.layout(header)
	if err != nil {
		return fmt.Errorf("%w; %s", err, sacctAdvice)
	}
	s.table = table
	s.delimiter = delimiterOf(header)
	s.aligned = false
	return nil
}

// addRow adds a row that has one field per column.
func (s *sacctReader) addRow(r *record) error {
	j := sacctJob(r)
	if s.aligned && r.skipped != stepOfJob {
		if err := s.checkTruncation(r); err != nil {
			return err
		}
	}
	if r.err != nil {
		return r.err
	}

	s.table.noteValues(r.values)
	s.trace.add(r, j)
	return nil
}

// checkTruncation returns an error if aligned output has cut off a value that the job depends on.
func (s *sacctReader) checkTruncation(r *record) error {
	for i, column := range s.table.names {
		stillIdentifies := column == "State" || column == "User" || column == "Account"
		if s.table.read[i] && !stillIdentifies && strings.HasSuffix(r.values[i], "+") {
			return fmt.Errorf("%s is truncated to %q; run sacct with --parsable2, or give a width, as in %[1]s%%80", column, r.values[i])
		}
	}
	return nil
}

// endTable records the columns that no job has used.
func (s *sacctReader) endTable() {
	if s.table != nil {
		s.trace.ignore(s.table.unread()...)
	}
}

// joinExtraFields returns the values of a row that has more fields than columns. That is possible only
// if a single column can contain the delimiter, as Constraints does in "a100|h100".
func (s *sacctReader) joinExtraFields(fields []string) ([]string, error) {
	names := s.table.names
	isCandidate := func(column string) bool { return mayContain(column, s.delimiter) }
	first := slices.IndexFunc(names, isCandidate)
	if first < 0 || slices.ContainsFunc(names[first+1:], isCandidate) {
		return nil, fmt.Errorf("the row has %d fields, want %d; a value contains the delimiter %q, so export the jobs with sacct --json",
			len(fields), len(names), s.delimiter)
	}

	end := first + 1 + len(fields) - len(names)
	return slices.Replace(fields, first, end, strings.Join(fields[first:end], s.delimiter)), nil
}

// freeTextColumns hold text that users choose.
var freeTextColumns = []string{
	"AdminComment", "Comment", "Constraints", "Container", "Extra", "JobName", "Licenses", "StdErr", "StdIn", "StdOut",
	"SubmitLine", "SystemComment", "WorkDir",
}

// mayContain reports whether the values of a column may contain delimiter.
func mayContain(column, delimiter string) bool {
	isList := strings.Contains(column, "TRES") || strings.HasSuffix(column, "GRES") || column == "NodeList" || column == "Flags"
	return slices.Contains(freeTextColumns, column) || (isList && delimiter == ",")
}
