package workload

import (
	"bufio"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/sim"
)

// Read parses an optionally gzipped trace in one of [Formats]. If format is empty, it is detected. The
// text may have up to 384 MiB, and a table up to 2²³ lines.
//
// A malformed row is an error that names the line and the field. Rows that cannot be replayed, such as
// jobs that never ran and rows of sacct that cannot be divided into fields, are counted in
// [Trace.Notes], and columns that are not used are named in [Trace.Ignored].
//
// Times in job histories, and Unix times in any format, are made relative to the first submission. Job
// identifiers become IDs if they are distinct integers; otherwise they become names, and jobs are
// numbered from 0.
//
// Gavel and Pollux traces have no durations. The former need [Trace.ApplyThroughputs], and the
// latter a cost model with measured step times.
func Read(r io.Reader, format string) (*Trace, error) {
	t, err := parse(r, format)
	if err != nil {
		return nil, err
	}
	err = t.normalize()
	return t, err
}

// ReadFile is like [Read] but includes the path in errors. For Alibaba's 2020 task table, it takes
// users and submission times from pai_job_table.csv in the same directory, if that exists.
//
// If partitions are given, it skips the jobs that ran in another Slurm partition.
func ReadFile(path, format string, partitions ...string) (*Trace, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	t, err := parse(f, format)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if t.Format == alibaba2020.name {
		jobTable := filepath.Join(filepath.Dir(path), "pai_job_table.csv")
		if err := t.joinJobTable(jobTable); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
	}
	if len(partitions) > 0 {
		t.keepPartitions(partitions) // first, since the remaining jobs decide whether CPUs count as GPUs
	}
	if err := t.normalize(); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return t, nil
}

// keepPartitions skips the jobs that name a partition, but none of the given ones.
func (t *Trace) keepPartitions(partitions []string) {
	isWanted := func(name string) bool { return slices.Contains(partitions, name) }
	reason := "the job is not in partition " + strings.Join(partitions, ",")
	t.Jobs = slices.DeleteFunc(t.Jobs, func(a Arrival) bool {
		own := a.Request.Partitions()
		skip := own != nil && !slices.ContainsFunc(own, isWanted)
		if skip {
			t.noteSkipped(reason, a.Line)
		}
		return skip
	})
}

// maxLine is the longest line of a trace, in bytes.
const maxLine = 1 << 18

// maxLines is the largest number of lines in a trace that has one job on each.
const maxLines = 1 << 23

// readText returns the text of r, which may be compressed with gzip. The limit applies to the text.
func readText(r io.Reader) ([]byte, error) {
	const gzipMagic = "\x1f\x8b"

	b := bufio.NewReader(r)
	r = b
	magic, _ := b.Peek(len(gzipMagic)) // input that is too short is not compressed
	if string(magic) == gzipMagic {
		z, err := gzip.NewReader(b)
		if err != nil {
			return nil, err
		}
		r = z
	}

	content, err := text.Read(r, input.Data)
	if err == nil && len(content) == 0 {
		err = errors.New("empty file")
	}
	return content, err
}

// parse returns the jobs of a trace in file order, with its own times and identifiers.
func parse(in io.Reader, name string) (*Trace, error) {
	content, err := readText(in)
	if err != nil {
		return nil, err
	}

	head := content[:min(len(content), maxLine)]
	f, err := findFormat(string(head), name)
	if err != nil {
		return nil, err
	}
	if f == &ringo {
		if err := checkFirstRingoVersion(string(head)); err != nil {
			return nil, err
		}
	}

	t := &Trace{Format: f.name}
	if f.read != nil {
		err = f.read(content, t)
	} else {
		noteComment := func(line int) { t.noteSkipped("the row is a comment", line) }
		t.Ignored, err = f.scan(content, func(r *record) { t.add(r, f.job(r)) }, noteComment)
	}
	return t, err
}

// add appends the job described by r, unless the row is to be skipped.
func (t *Trace) add(r *record, j sim.Job) {
	if r.skipped != "" {
		t.noteSkipped(r.skipped, r.line)
		return
	}
	if r.adjusted != "" {
		t.noteAdjusted(r.adjusted, r.line)
	}

	t.ignore(r.ignored...)

	a := Arrival{At: j.Submit, Job: &j, Line: r.line, Wait: r.wait, Request: r.request, TrafficPath: r.name("traffic")}
	if r.has("visible_round_s") {
		a.At = r.seconds("visible_round_s")
	}
	t.Jobs = append(t.Jobs, a)
}

// minUnixTime is the earliest submission time that is taken to count from 1970. It is in 2001.
const minUnixTime = 1e9 * time.Second

// normalize drops jobs without GPUs, assigns IDs, sorts the jobs and makes their times relative.
func (t *Trace) normalize() error {
	f, err := findFormat("", t.Format)
	if err != nil {
		return err
	}

	switch f {
	case &swf: // knows only processors
		t.CPUsAsGPUs = true
	case &sacct, &sacctJSON:
		t.skipRepeatedJobs()
		t.replayCPUJobs()
	}
	t.Skip("no GPUs", func(j *sim.Job) bool { return j.GPUs == 0 })
	if len(t.Jobs) == 0 {
		return t.noJobsError()
	}

	// IDs come first, because they order simultaneous arrivals.
	if err := t.assignIDs(f.history); err != nil {
		return err
	}
	slices.SortStableFunc(t.Jobs, func(a, b Arrival) int {
		return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.ID, b.ID))
	})

	if origin := t.earliestTime(); f.history || origin >= minUnixTime {
		t.moveOrigin(origin)
	}
	return nil
}

// noJobsError returns the error for an empty trace. It says why rows were skipped.
func (t *Trace) noJobsError() error {
	message := "no jobs to replay"
	for _, n := range t.Notes {
		message += "; " + n.String()
	}
	return errors.New(message)
}

// earliestTime returns the time of the first arrival or submission. A job may become visible before
// or after its submission.
func (t *Trace) earliestTime() sim.Time {
	earliest := sim.Never
	for _, a := range t.Jobs {
		earliest = min(earliest, a.At, a.Submit)
	}
	return earliest
}

// moveOrigin makes the jobs' times relative to origin.
func (t *Trace) moveOrigin(origin sim.Time) {
	for i := range t.Jobs {
		a := &t.Jobs[i]
		a.At -= origin
		a.Submit -= origin
		a.Cancel = max(0, a.Cancel-origin) // 0 means never, and stays 0
	}
}

// assignIDs turns the jobs' names into IDs if they are distinct integers, and otherwise numbers the
// jobs. A history may repeat a name, as it does for a requeued job.
func (t *Trace) assignIDs(history bool) error {
	lineOf := make(map[string]int, len(t.Jobs)) // by name
	namesAreIDs := true
	for _, a := range t.Jobs {
		previous, repeated := lineOf[a.Name]
		if repeated && a.Name != "" && !history {
			return fmt.Errorf("line %d: job_id is %q, a duplicate of line %d", a.Line, a.Name, previous)
		}
		lineOf[a.Name] = a.Line

		// The ID must print as the name, which rules out "007" as well as "job7".
		a.ID, _ = strconv.Atoi(a.Name)
		if repeated || strconv.Itoa(a.ID) != a.Name {
			namesAreIDs = false
		}
	}

	for i, a := range t.Jobs {
		if namesAreIDs {
			a.Name = ""
		} else {
			a.ID = i
		}
	}
	return nil
}
