// Package nccltests reads the text output of NVIDIA's nccl-tests.
//
// The columns have changed between releases and depend on the flags, so they are found by their headings.
package nccltests

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Log holds the out-of-place results of one test, for one type.
type Log struct {
	Version   string          `json:"nccl_version,omitempty"` // such as "2.29.7", if the log has it
	Operation bench.Operation `json:"operation"`
	Type      string          `json:"type"`             // the name of a reduce.Type
	Ranks     int             `json:"ranks,omitempty"`  // 0 if the log does not list them
	Hosts     int             `json:"hosts,omitempty"`  // likewise
	Failed    bool            `json:"failed,omitempty"` // the test has found wrong results
	Points    []Point         `json:"points"`           // by increasing size

	// Omitted describes the results in the file that are not in Points, such as those of other tests.
	Omitted []string `json:"omitted,omitempty"`
}

// A Point is the result for one message size.
type Point struct {
	Bytes        int     `json:"bytes"`
	Microseconds float64 `json:"us"`
	BusBW        float64 `json:"busbw"` // GB/s
}

var (
	programName = regexp.MustCompile(`\w+_perf`)
	// announcement matches the banner of newer releases or a command line, but not the output of a build.
	announcement = regexp.MustCompile(`Collective test starting: |_perf\w* +(-[bgen] ?\d|--(minbytes|ngpus))`)
	// rankLabel matches the prefixes of srun --label, mpirun --tag-output and mpiexec -prepend-rank.
	rankLabel   = regexp.MustCompile(`^\s*(\d+: |\[[^\]]*\]<stdout>:|\[\d+\] )`)
	deviceLine  = regexp.MustCompile(`^#\s+Rank\s+(\d+)\s.*\bon\s+(\S+)\s+device`)
	laterGroup  = regexp.MustCompile(`^#\s+Rank\s+\d+\s+Group\s+[1-9]`) // with NCCL_TESTS_SPLIT
	versionCode = regexp.MustCompile(`nccl-library=(\d)(\d\d)(\d\d)\b`)
	versionText = regexp.MustCompile(`NCCL version (\d+)\.(\d+)\.(\d+)`)
	// debugLine matches a line that consists of a message of NCCL_DEBUG, which starts with a host name.
	debugLine = regexp.MustCompile(`^\S+` + debugMessage)
	// interruptedRow matches such a message after the first columns of a row, which are the submatch. No space
	// separates them, so the host name must start with a letter.
	interruptedRow = regexp.MustCompile(`^(.*?(?: sum)?)(?:\[[^\]]*\] )?[A-Za-z]\S*` + debugMessage)
)

// debugMessage is the pattern of what follows the host name.
const debugMessage = `:\d+:\d+ \[\d+\] .*NCCL (?:INFO|WARN|TRACE)`

// types holds the types that Ringo has too.
var types = map[string]reduce.Type{
	"int8": reduce.Int8, "uint8": reduce.Uint8, "int32": reduce.Int32, "uint32": reduce.Uint32,
	"int64": reduce.Int64, "uint64": reduce.Uint64,
	"half": reduce.F16, "bfloat16": reduce.BF16, "float": reduce.Float32, "double": reduce.Float64,
}

// Parse reads one test in a log, from all of its runs. It keeps the sums of float32, or else of the first type.
//
// name is the name of the log's file. Older releases of nccl-tests do not print the name of the test, so Parse takes it
// from the file's name. It recognizes only all_reduce_perf by its columns.
func Parse(in io.Reader, name string) (*Log, error) {
	content, err := text.Read(in, input.Data)
	if err != nil {
		return nil, err
	}

	p := parser{run: newRun("")}
	for line := range bytes.Lines(content) {
		p.readLine(rankLabel.ReplaceAllString(strings.TrimRight(string(line), "\r\n"), ""))
	}
	last := p.run
	p.endRun()

	if len(p.runs) == 0 {
		return nil, cmp.Or(last.check(), errNoResults)
	}

	log, err := combine(p.runs, OperationOf(name))
	if err == nil && p.skippedRows {
		log.omit(otherRows)
	}
	return log, err
}

var errNoResults = errors.New("found no results; want the text output of nccl-tests with its headings, for sums of a type such as float")

type parser struct {
	*run           // the current one
	runs    []*run // the earlier ones that have rows
	partial string // the start of a row that a debug message has interrupted

	skippedRows bool // because Ringo compares only sums, and only of its own types
}

// A run is the output of one start of a program.
type run struct {
	log      Log
	hosts    map[string]bool
	headings []string
	rows     []row
	split    bool // the ranks form several communicators
}

func newRun(version string) *run { return &run{log: Log{Version: version}, hosts: map[string]bool{}} }

// check returns an error if the options of the run rule out a comparison.
func (r *run) check() error {
	switch {
	case slices.Contains(r.headings, "cputime"):
		return errors.New("the log has CPU times instead of the times of the calls; run nccl-tests without -C")
	case r.split:
		return errors.New("the ranks of the log form several groups, but Ringo measures one; run nccl-tests without NCCL_TESTS_SPLIT")
	}
	return nil
}

type row struct {
	Point
	typ   reduce.Type
	algBW float64
	shape shape
}

// endRun begins the next run, unless the current one has no rows yet.
func (p *parser) endRun() {
	if len(p.rows) > 0 {
		p.runs = append(p.runs, p.run)
		p.run = newRun(p.log.Version)
	}
}

func (p *parser) readLine(line string) {
	p.readVersion(line)
	if p.partial == "" && debugLine.MatchString(line) {
		return
	}
	if match := interruptedRow.FindStringSubmatch(line); match != nil {
		p.partial += match[1]
		return
	}
	line = p.partial + line
	p.partial = ""

	line = strings.TrimSpace(line)
	if announcement.MatchString(line) {
		p.endRun()
		p.log.Operation = cmp.Or(OperationOf(strings.Join(programName.FindAllString(line, -1), " ")), p.log.Operation)
	}
	switch {
	case strings.Contains(line, "Out of bounds values"):
		p.log.Failed = p.log.Failed || strings.Contains(line, "FAILED")
		p.endRun()
	case strings.HasPrefix(line, "#"):
		p.readComment(line)
	default:
		p.readRow(strings.Fields(line))
	}
}

func (p *parser) readVersion(line string) {
	for _, pattern := range []*regexp.Regexp{versionCode, versionText} {
		if match := pattern.FindStringSubmatch(line); match != nil {
			minor, _ := strconv.Atoi(match[2])
			patch, _ := strconv.Atoi(match[3])
			p.log.Version = fmt.Sprintf("%s.%d.%d", match[1], minor, patch)
		}
	}
}

func (p *parser) readComment(line string) {
	words := strings.Fields(line[1:])
	isHeading := slices.Contains(words, "algbw") && slices.Contains(words, "busbw")
	device := deviceLine.FindStringSubmatch(line)

	if isHeading || device != nil { // a run that was killed has no last line
		p.endRun()
	}

	switch {
	case isHeading:
		p.headings = words
	case device != nil:
		rank, _ := strconv.ParseInt(device[1], 10, 24)
		p.log.Ranks = max(p.log.Ranks, int(rank)+1)
		p.hosts[device[2]] = true
		p.split = p.split || laterGroup.MatchString(line)
	}
}

// cell returns the first column of a row that has one of the headings, or "".
func (p *parser) cell(cells []string, headings ...string) string {
	i := slices.IndexFunc(p.headings, func(h string) bool { return slices.Contains(headings, h) })
	if i < 0 || i >= len(cells) {
		return ""
	}
	return cells[i]
}

// number is like cell for a number. It returns -1 if there is no plausible one.
func (p *parser) number(cells []string, headings ...string) float64 {
	x, err := strconv.ParseFloat(p.cell(cells, headings...), 64)
	if err != nil || math.IsNaN(x) || math.Abs(x) > math.MaxInt64 {
		return -1
	}
	return x
}

// readRow ignores a line that is not a row, or that cannot be compared.
func (p *parser) readRow(cells []string) {
	// Older releases of alltoall_perf leave the column of the operator empty.
	if p.number(cells, "redop") >= 0 {
		cells = slices.Insert(cells, slices.Index(p.headings, "redop"), "none")
	}

	typ, known := types[p.cell(cells, "type")]
	size, err := strconv.Atoi(p.cell(cells, "size", "bytes"))
	op := p.cell(cells, "redop", "op")
	if err != nil || size <= 0 {
		return
	}
	if !known || !slices.Contains([]string{"sum", "none", ""}, op) {
		p.skippedRows = p.skippedRows || len(cells) >= len(p.headings)
		return
	}

	r := row{
		Point: Point{Bytes: size, Microseconds: p.number(cells, "time"), BusBW: p.number(cells, "busbw")},
		typ:   typ,
		algBW: p.number(cells, "algbw"),
	}
	if slices.Contains(p.headings, "bytes") { // the first releases print milliseconds
		r.Microseconds *= 1000
	}
	if r.Microseconds <= 0 || r.BusBW < 0 {
		return
	}

	r.shape = shape{
		sums:       op == "sum",
		hasRoot:    p.number(cells, "root") >= 0,
		isOneBlock: p.number(cells, "count", "N") == float64(size/typ.Size()),
	}
	p.rows = append(p.rows, r)
	p.log.Failed = p.log.Failed || p.number(cells, "#wrong") > 0
}
