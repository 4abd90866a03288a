package workload

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"reflect"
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
	overfull  []record           // rows with more fields than columns
	regular   map[sacctCell]bool // the values of nameColumns in the other rows
}

type sacctCell struct{ column, value string }

// nameColumns hold names that recur from job to job.
var nameColumns = []string{"User", "Partition", "Constraints"}

func readSacct(in io.Reader, t *Trace) error {
	s := &sacctReader{trace: t, regular: map[sacctCell]bool{}}
	scanner := bufio.NewScanner(in)
	scanner.Buffer(nil, maxLine)

	line := 0
	for scanner.Scan() {
		line++
		if err := s.readLine(scanner.Text(), line); err != nil {
			return fmt.Errorf("line %d: %w", line, err)
		}
	}
	if err := scanner.Err(); err != nil {
		return fmt.Errorf("line %d: %w", line+1, err) // the line that could not be read
	}

	s.endTable()
	return nil
}

func (s *sacctReader) readLine(text string, line int) error {
	switch {
	case strings.TrimSpace(text) == "":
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
		s.overfull = append(s.overfull, r)
		return nil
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

	for _, column := range nameColumns {
		if !s.regular[sacctCell{column, r.text(column)}] {
			s.regular[sacctCell{column, r.name(column)}] = true
		}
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

// endTable adds the overfull rows, now that the regular ones can help to interpret them.
func (s *sacctReader) endTable() {
	if s.table == nil {
		return
	}

	for _, row := range s.overfull {
		r, err := s.recoverRow(row)
		if err != nil {
			s.trace.noteSkipped(fmt.Sprintf("a value contains the delimiter %q, and %v", s.delimiter, err), row.line)
			continue
		}
		s.table.noteValues(r.values)
		s.trace.add(r, sacctJob(r))
	}
	s.overfull = nil
	s.trace.ignore(s.table.unread()...)
}

// recoverRow returns the only sensible reading of an overfull row.
func (s *sacctReader) recoverRow(row record) (*record, error) {
	readings := s.bestReadings(row)
	if len(readings) == 0 {
		return nil, errors.New("the row is invalid however its fields are joined")
	}

	// The readings may differ only in columns that do not matter, such as JobName and Comment.
	first := s.table.record(readings[0], row.line)
	job := sacctJob(&first)
	sameConstraint := true
	for _, values := range readings[1:] {
		other := s.table.record(values, row.line)
		if !reflect.DeepEqual(sacctJob(&other), job) || other.request.Partition != first.request.Partition {
			return nil, errors.New("it is unclear which; choose another with sacct --delimiter")
		}
		sameConstraint = sameConstraint && other.request.Constraint == first.request.Constraint
	}

	recovered := s.table.record(readings[0], row.line)
	if !sameConstraint {
		recovered.values[s.table.columns["Constraints"]] = ""
		s.trace.noteAdjusted("Constraints is ignored, because it is unclear which column contains the delimiter", row.line)
	}
	return &recovered, nil
}

// bestReadings returns those valid ways to join the fields of row that have the most familiar names.
func (s *sacctReader) bestReadings(row record) (best [][]string) {
	mostFamiliar := 0
	for _, values := range s.joinings(row.values) {
		r := s.table.record(values, row.line)
		sacctJob(&r)
		if r.err != nil {
			continue
		}

		familiar := 0
		for _, column := range nameColumns {
			if r.has(column) && s.regular[sacctCell{column, r.text(column)}] {
				familiar++
			}
		}
		if familiar > mostFamiliar {
			mostFamiliar = familiar
			best = nil
		}
		if familiar == mostFamiliar {
			best = append(best, values)
		}
	}
	return best
}

// joinings returns the ways to join adjacent fields into one plausible value per column. It returns
// nil if there are too many to try.
func (s *sacctReader) joinings(fields []string) (all [][]string) {
	names := s.table.names
	stepsLeft := 20_000

	// extend completes values, which holds the first columns, with rest in every possible way.
	var extend func(values, rest []string)
	extend = func(values, rest []string) {
		if len(values) == len(names) {
			if len(rest) == 0 {
				all = append(all, slices.Clone(values))
			}
			return
		}

		column := names[len(values)]
		mostFields := 1
		if mayContain(column, s.delimiter) {
			mostFields += len(rest) - (len(names) - len(values))
		}
		for n := 1; n <= mostFields && stepsLeft > 0; n++ {
			stepsLeft -= n
			if value := strings.Join(rest[:n], s.delimiter); isPlausible(column, value) {
				extend(append(values, value), rest[n:])
			}
		}
	}

	extend(nil, fields)
	if stepsLeft <= 0 {
		return nil
	}
	return all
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

// plausibleValues holds the syntax of some columns that sacctJob does not check.
var plausibleValues = map[string]*regexp.Regexp{
	"JobID":       regexp.MustCompile(`^\d`),
	"State":       regexp.MustCompile(`^[A-Z_]+( by \d+)?$`),
	"ExitCode":    regexp.MustCompile(`^(\d+:\d+)?$`),
	"Constraints": regexp.MustCompile(`^([^|\s]+(\|[^|\s]+)*)?$`),
}

func isPlausible(column, value string) bool {
	if syntax := plausibleValues[column]; syntax != nil {
		return syntax.MatchString(value)
	}
	if !strings.Contains(column, "TRES") || value == "" {
		return true
	}

	// A list names each resource once and starts with billing or cpu, which shows where the next list begins.
	seen := map[string]bool{}
	for i, item := range strings.Split(value, ",") {
		name, _, isPair := strings.Cut(item, "=")
		lateCPU := name == "cpu" && (i > 1 || (i == 1 && !seen["billing"]))
		if !isPair || seen[name] || lateCPU {
			return false
		}
		seen[name] = true
	}
	return true
}
