package workload

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// record is one row of a trace. Its accessors store the first parse error in err. All but instant,
// which requires a value, return zero for an empty or absent field. A format can therefore read all
// fields without checking for errors, and the order in which it reads them decides which error is
// reported.
type record struct {
	columns map[string]int // index in values, by column name
	values  []string
	read    []bool // by index: the format has asked for the column, in this row or another; may be nil
	line    int

	// Results of converting the row to a job.
	err      error
	skipped  string    // why the row cannot be replayed, if so; see Note.Reason
	adjusted string    // how the job differs from the row, if at all
	wait     *sim.Time // see Arrival.Wait
	request  Request
	ignored  []string // for Trace.Ignored
}

// Limits that keep sums of times and counts from overflowing.
const (
	maxSeconds = 4e9
	maxNumber  = 1e15
)

func (r *record) text(column string) string {
	i, ok := r.columns[column]
	if !ok {
		return ""
	}
	if r.read != nil {
		r.read[i] = true
	}
	return r.values[i]
}

// subsume keeps columns that say the same as others from being reported as ignored.
func (r *record) subsume(columns ...string) {
	for _, column := range columns {
		r.text(column) // marks it as read
	}
}

// name returns the value of a column that a job keeps, such as its user. Unlike the result of text, it
// does not keep the whole line in memory.
func (r *record) name(column string) string {
	return strings.Clone(r.text(column))
}

// has reports whether a column has a value.
func (r *record) has(column string) bool {
	text := r.text(column)
	return text != "" && text != "None" && text != "Unknown"
}

// first chooses among alternative columns. It returns the name of the first that has a value, or else
// of the last. None of them is reported as ignored.
func (r *record) first(columns ...string) string {
	r.subsume(columns...)
	for _, column := range columns {
		if r.has(column) {
			return column
		}
	}
	return columns[len(columns)-1]
}

// check records an error about a column unless ok.
func (r *record) check(ok bool, column, want string) {
	if !ok && r.err == nil {
		r.err = fmt.Errorf("%s is %.80q, want %s", column, r.text(column), want)
	}
}

// require records an error unless all columns have a value.
func (r *record) require(columns ...string) {
	for _, column := range columns {
		r.check(r.has(column), column, "a value")
	}
}

// signed parses a number that may be negative.
func (r *record) signed(column string) float64 {
	text := r.text(column)
	if text == "" {
		return 0
	}

	x, err := strconv.ParseFloat(text, 64)
	// ParseFloat accepts underscores between digits, but 123_4 is the name of a task in a job array.
	wellFormed := err == nil && !strings.Contains(text, "_")
	r.check(wellFormed && math.Abs(x) <= maxNumber, column, "a number of magnitude at most 1e15")
	return x
}

// number parses a number that is not negative.
func (r *record) number(column string) float64 {
	x := r.signed(column)
	r.check(x >= 0, column, "a number that is not negative")
	return x
}

func (r *record) integer(column string) int {
	x := r.number(column)
	r.check(x == math.Trunc(x) && x <= math.MaxInt32, column, "an integer below 2^31")
	return int(x)
}

func (r *record) seconds(column string) sim.Time {
	return r.toTime(column, r.number(column))
}

// toTime converts a number of seconds that was derived from column.
func (r *record) toTime(column string, seconds float64) sim.Time {
	r.check(seconds >= 0 && seconds <= maxSeconds, column, "a time from 0 to 4e9 seconds")

	// A float64 cannot hold a Unix time in nanoseconds exactly, so convert the parts separately.
	whole, fraction := math.Modf(seconds)
	return sim.Time(whole)*time.Second + sim.Time(math.Round(fraction*1e9))
}

// instant parses a number of seconds or a date, which is in UTC unless it has an offset.
func (r *record) instant(column string) sim.Time {
	text := r.text(column)
	if isNumber(text) {
		return r.seconds(column)
	}

	text = strings.Replace(text, " ", "T", 1)
	t, err := time.Parse("2006-01-02T15:04:05", text)
	if err != nil {
		t, err = time.Parse(time.RFC3339, text)
	}
	r.check(err == nil, column, "seconds or a date such as 2025-01-31T15:04:05")
	return r.toTime(column, float64(t.Unix()))
}

// Reasons for skipping a row of a job history.
const (
	neverRan   = "the job never ran"
	unfinished = "the job has no end time"
)

// timed returns a job with the times in the given columns. If the start or the end is missing, it
// marks the row as skipped.
func (r *record) timed(submitColumn, startColumn, endColumn string) sim.Job {
	if !r.has(startColumn) {
		r.skipped = neverRan
		return sim.Job{}
	}
	if !r.has(endColumn) {
		r.skipped = unfinished
		return sim.Job{}
	}

	start := r.instant(startColumn)
	submit := r.instant(submitColumn)
	end := r.instant(endColumn)
	return r.ran(submit, start, end-start)
}

// ran returns a job with the given times and records its wait. If the times are inconsistent, it
// marks the row as skipped or adjusted instead.
func (r *record) ran(submit, start, duration sim.Time) sim.Job {
	switch {
	case duration < 0:
		r.skipped = "the job ends before it starts"
	case duration == 0:
		r.skipped = "the job has no run time"
	case start < submit:
		r.adjusted = "the job starts before its submission, so its recorded wait is ignored"
	default:
		r.wait = new(start - submit)
	}
	return sim.Job{Submit: submit, Duration: duration}
}

// setResources sets j's GPUs and divides the job's total CPUs and memory among them. A job without
// GPUs keeps the totals.
func setResources(j *sim.Job, gpus int, cpus, memoryGB float64) {
	ranks := float64(max(gpus, 1))
	j.GPUs = gpus
	j.CPUs = cpus / ranks
	j.MemoryGB = memoryGB / ranks
}

// setLimit sets a recorded time limit. Schedulers grant some overtime, so the limit is raised to
// the recorded run time if necessary.
func setLimit(j *sim.Job, limit sim.Time) {
	if limit > 0 {
		j.Limit = max(limit, j.Duration)
	}
}
