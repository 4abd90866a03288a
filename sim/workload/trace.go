// Package workload reads job traces and generates synthetic workloads.
package workload

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Trace is a sequence of jobs in arrival order.
type Trace struct {
	Format string
	Jobs   []Arrival
}

// Arrival pairs a job with the time at which it becomes visible to the scheduler, which is usually
// its submission time.
type Arrival struct {
	At sim.Time
	*sim.Job
}

// FromJobs returns a trace in which each job arrives at its submission time. The jobs must be
// sorted by that time.
func FromJobs(jobs ...*sim.Job) *Trace {
	t := &Trace{}
	for _, j := range jobs {
		t.Jobs = append(t.Jobs, Arrival{At: j.Submit, Job: j})
	}
	return t
}

// format describes a trace file format.
type format struct {
	name string
	// header lists the columns that identify the format. If it is nil, the format has no header and
	// is identified by its number of fields.
	header []string
	fields int
	tabs   bool
	job    func(r *record) sim.Job
}

// formats lists the supported formats. Detection picks the first match.
var formats = []format{
	{
		name:   "tiresias",
		header: []string{"num_gpu", "submit_time", "duration"},
		job: func(r *record) sim.Job {
			return sim.Job{
				ID:       r.integer("job_id", r.line),
				GPUs:     r.integer("num_gpu", 0),
				Submit:   r.seconds("submit_time", 0),
				Duration: r.seconds("duration", 0).Truncate(time.Second),
				Model:    r.text("model_name"),
				User:     r.text("vc"),
			}
		},
	},
	{
		name:   "pollux",
		header: []string{"time", "application", "num_replicas"},
		job: func(r *record) sim.Job {
			return sim.Job{
				ID:     r.line,
				GPUs:   r.integer("num_replicas", 0),
				Submit: r.seconds("time", 0),
				Model:  r.text("application"),
				Batch:  r.integer("batch_size", 0),
			}
		},
	},
	{
		name:   "philly",
		header: []string{"timestamp", "duration", "num_gpus"},
		job: func(r *record) sim.Job {
			return sim.Job{
				ID:       r.line,
				GPUs:     r.integer("num_gpus", 0),
				Submit:   r.date("timestamp"),
				Duration: r.seconds("duration", 0),
				User:     r.text("cluster"),
			}
		},
	},
	{
		name:   "ringo",
		header: []string{"submit_s", "duration_s", "gpus"},
		job: func(r *record) sim.Job {
			return sim.Job{
				ID:       r.integer("job_id", r.line),
				GPUs:     r.integer("gpus", 0),
				Submit:   r.seconds("submit_s", 0),
				Duration: r.seconds("duration_s", 0),
				User:     r.text("user"),
				Model:    r.text("model"),
				Min:      r.integer("min_gpus", 0),
				Max:      r.integer("max_gpus", 0),
				Priority: r.number("priority", 0),
				Bytes:    r.number("bytes", 0),
				Step:     r.seconds("step_s", 0),
				Overlap:  r.number("overlap", 0),
				CPUs:     r.number("cpus", 0),
				MemoryGB: r.number("memory_gb", 0),
			}
		},
	},
	{
		name:   "gavel",
		fields: 10,
		tabs:   true,
		job: func(r *record) sim.Job {
			return sim.Job{
				ID:       r.line,
				Model:    r.at(0),
				Steps:    r.integerAt(5),
				GPUs:     r.integerAt(6),
				Priority: r.numberAt(7),
				Submit:   r.secondsAt(9),
			}
		},
	},
	{name: "synergy", fields: 5, job: synergy},
}

// Formats returns the format names accepted by [Read].
func Formats() (names []string) {
	for _, f := range formats {
		names = append(names, f.name)
	}
	return names
}

// Read parses an optionally gzipped trace in the named format. If name is empty, the format is
// detected from the first line. An invalid row is an error.
func Read(r io.Reader, name string) (*Trace, error) {
	b := bufio.NewReader(r)
	if magic, err := b.Peek(2); err == nil && magic[0] == 0x1f && magic[1] == 0x8b {
		z, err := gzip.NewReader(b)
		if err != nil {
			return nil, fmt.Errorf("workload: read trace: %w", err)
		}
		b = bufio.NewReader(z)
	}
	first, err := b.Peek(min(b.Size(), 4096))
	if len(first) == 0 {
		return nil, fmt.Errorf("workload: read trace: empty file (%w)", err)
	}
	line, _, _ := strings.Cut(string(first), "\n")
	f, err := findFormat(strings.TrimSuffix(line, "\r"), name)
	if err != nil {
		return nil, err
	}
	c := csv.NewReader(b)
	c.ReuseRecord = true
	if f.tabs {
		c.Comma, c.LazyQuotes = '\t', true
	}
	rows := record{columns: map[string]int{}}
	if f.header != nil {
		names, err := c.Read()
		if err != nil {
			return nil, fmt.Errorf("workload: read trace: %w", err)
		}
		for i, n := range names {
			rows.columns[n] = i
		}
	}
	t := &Trace{Format: f.name}
	for rows.line = 0; ; rows.line++ {
		if rows.values, err = c.Read(); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("workload: read trace: %w", err)
		}
		j := f.job(&rows)
		a := Arrival{At: rows.seconds("visible_round_s", j.Submit), Job: &j}
		switch {
		case rows.err != nil:
		case j.GPUs < 1:
			rows.err = fmt.Errorf("job requests %d GPUs, want at least 1", j.GPUs)
		case j.Submit < 0 && f.name != "philly" || j.Duration < 0 || a.At < 0:
			rows.err = errors.New("times must not be negative")
		case j.Min < 0 || j.Min > j.GPUs || j.Max != 0 && j.Max < j.GPUs:
			rows.err = fmt.Errorf("gpus=%d, min_gpus=%d, max_gpus=%d; want 0 <= min_gpus <= gpus <= max_gpus",
				j.GPUs, j.Min, j.Max)
		case min(j.Bytes, j.Step.Seconds(), j.CPUs, j.MemoryGB, j.Overlap) < 0 || j.Overlap > 1:
			rows.err = errors.New("bytes, step_s, cpus and memory_gb must not be negative, and overlap must be in [0, 1]")
		}
		if rows.err != nil {
			return nil, fmt.Errorf("workload: read trace: data row %d: %w", rows.line+1, rows.err)
		}
		t.Jobs = append(t.Jobs, a)
	}
	if len(t.Jobs) == 0 {
		return nil, errors.New("workload: read trace: no jobs")
	}
	return t, t.normalize()
}

// normalize sorts jobs by arrival time, makes Philly timestamps relative to the first job, and
// rejects duplicate IDs.
func (t *Trace) normalize() error {
	slices.SortStableFunc(t.Jobs, func(a, b Arrival) int { return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.ID, b.ID)) })
	seen := map[int]bool{}
	first := t.Jobs[0].At
	for i := range t.Jobs {
		a := &t.Jobs[i]
		if t.Format == "philly" {
			a.At -= first
			a.Submit -= first
		}
		if seen[a.ID] {
			return fmt.Errorf("workload: read trace: duplicate job ID %d", a.ID)
		}
		seen[a.ID] = true
	}
	return nil
}

// findFormat returns the named format or, if name is empty, the one that matches header.
func findFormat(header, name string) (*format, error) {
	columns := strings.Split(header, ",")
	for i := range formats {
		f := &formats[i]
		switch {
		case name != "" && name != f.name:
		case name != "":
			return f, nil
		case f.tabs && strings.Count(header, "\t") == f.fields-1,
			f.header == nil && !f.tabs && len(columns) == f.fields && !strings.ContainsAny(columns[0], "_abcdefgh"):
			return f, nil
		case f.header != nil && !slices.ContainsFunc(f.header, func(c string) bool { return !slices.Contains(columns, c) }):
			return f, nil
		}
	}
	if name != "" {
		return nil, fmt.Errorf("workload: read trace: unknown format %q; available: %s", name, strings.Join(Formats(), ", "))
	}
	return nil, fmt.Errorf("workload: read trace: first line %.60q matches no known format (%s); "+
		"a custom trace needs the header job_id,submit_s,duration_s,gpus",
		header, strings.Join(Formats(), ", "))
}

// record is one row of a trace. Its accessors store the first parse error in err.
type record struct {
	columns map[string]int
	values  []string
	line    int
	err     error
}

func (r *record) text(column string) string {
	i, ok := r.columns[column]
	if !ok || i >= len(r.values) {
		return ""
	}
	return strings.Clone(r.values[i])
}

func (r *record) at(i int) string {
	if i >= len(r.values) {
		r.err = cmp.Or(r.err, fmt.Errorf("column %d is missing", i+1))
		return ""
	}
	return strings.Clone(r.values[i])
}

func (r *record) number(column string, fallback float64) float64 {
	text := r.text(column)
	if text == "" {
		return fallback
	}
	return r.parse(text, column)
}

func (r *record) parse(text, column string) float64 {
	x, err := strconv.ParseFloat(text, 64)
	if (err != nil || math.IsNaN(x) || math.Abs(x) > 1e15) && r.err == nil {
		r.err = fmt.Errorf("%s is %q, want a number of magnitude at most 1e15", column, text)
	}
	return x
}

func (r *record) integer(column string, fallback int) int {
	x := r.number(column, float64(fallback))
	if x != math.Trunc(x) && r.err == nil {
		r.err = fmt.Errorf("%s is %g, want an integer", column, x)
	}
	return int(x)
}

func (r *record) seconds(column string, fallback sim.Time) sim.Time {
	if r.text(column) == "" {
		return fallback
	}
	return r.duration(r.number(column, 0))
}

func (r *record) duration(seconds float64) sim.Time {
	if math.Abs(seconds) > 1e9 && r.err == nil {
		r.err = fmt.Errorf("time %g s exceeds the limit of 1e9 s; use times relative to the start of the trace", seconds)
	}
	return sim.Time(math.Round(seconds * 1e9))
}

func (r *record) numberAt(i int) float64   { return r.parse(r.at(i), fmt.Sprintf("column %d", i+1)) }
func (r *record) integerAt(i int) int      { return int(r.numberAt(i)) }
func (r *record) secondsAt(i int) sim.Time { return r.duration(r.numberAt(i)) }

// epoch is the origin for converting timestamps to simulated time.
var epoch = time.Date(2017, 1, 1, 0, 0, 0, 0, time.UTC)

func (r *record) date(column string) sim.Time {
	t, err := time.Parse(time.DateTime, r.text(column))
	if err != nil && r.err == nil {
		r.err = fmt.Errorf("%s is %q, want a timestamp such as %s", column, r.text(column), time.DateTime)
	}
	return t.Sub(epoch)
}

// Submitter returns a submitter that replays the trace once.
func (t *Trace) Submitter() sim.Submitter {
	jobs := t.Jobs
	return func(v *sim.View) (due []*sim.Job, next sim.Time) {
		for len(jobs) > 0 && jobs[0].At <= v.Now() {
			due, jobs = append(due, jobs[0].Job), jobs[1:]
		}
		if len(jobs) == 0 {
			return due, sim.Never
		}
		return due, jobs[0].At
	}
}
