package diagnose

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/observe"
)

// This file decides which saved records a report covers.

// Load diagnoses the records in files and directories. See [FromFiles] for those that cannot be read.
func Load(paths ...string) (*Report, error) {
	var all []*observe.Record
	var unreadable []error
	for _, path := range paths {
		if _, err := os.Stat(path); err != nil { // probably a typo
			return nil, err
		}
		records, err := observe.Load(path)
		all = append(all, records...)
		unreadable = append(unreadable, err)
	}
	return FromFiles(all, errors.Join(unreadable...))
}

// FromFiles is like [FromRecords] for the records that could be read. unreadable has a line for each
// other file, or is nil. It becomes a part of Report.Ignored, or the error if there are no records.
func FromFiles(records []*observe.Record, unreadable error) (*Report, error) {
	if unreadable == nil {
		return FromRecords(records), nil
	}
	if len(records) == 0 {
		return nil, unreadable
	}

	r := FromRecords(records)
	reasons := strings.Split(unreadable.Error(), "\n")
	for _, reason := range reasons[:min(len(reasons), maxListed)] {
		r.Ignored = append(r.Ignored, "Ignored an unreadable file, so what its rank did is unknown: "+reason)
	}
	if more := len(reasons) - maxListed; more > 0 {
		r.Ignored = append(r.Ignored, "Ignored "+plural.Count(more, "more unreadable file")+".")
	}
	return r, nil
}

// splitRuns separates the groups of the run that has the latest record from all others. groups is a
// result of observe.ByGroup, whose order it keeps.
//
// The job ID alone does not identify a run, because it may be empty or reused. A run therefore consists of
// the processes with one job ID whose lifetimes overlap, directly or through others. The survivors of a
// failure thus connect all generations, and a replacement to the process that it replaces.
func splitRuns(groups [][]*observe.Record) (latest [][]*observe.Record, others []*observe.Record) {
	if len(groups) == 0 {
		return nil, nil
	}

	lastRecords := make([]*observe.Record, len(groups))
	groupOf := map[*observe.Record][]*observe.Record{}
	for i, group := range groups {
		lastRecords[i] = slices.MaxFunc(group, byTime)
		groupOf[lastRecords[i]] = group
	}

	// From the newest group to the oldest, each one that belongs to the run may move its start back.
	newestFirst := slices.SortedStableFunc(slices.Values(lastRecords), func(a, b *observe.Record) int { return byTime(b, a) })
	newest := newestFirst[0]
	current := run{job: newest.Group.Job, start: processStart(newest), startOn: map[string]observe.Time{}}
	included := map[*observe.Record]bool{}
	for _, last := range newestFirst {
		if group := groupOf[last]; slices.ContainsFunc(group, current.includes) {
			current.add(group)
			included[last] = true
		}
	}

	for i, group := range groups {
		if included[lastRecords[i]] {
			latest = append(latest, group)
		} else {
			others = append(others, group...)
		}
	}
	return latest, others
}

func byTime(a, b *observe.Record) int { return cmp.Compare(a.Time, b.Time) }

// processStart returns the time at which the process of r started, or 0 if that is unknown.
func processStart(r *observe.Record) observe.Time {
	if r.Uptime <= 0 {
		return min(r.Time, 0)
	}
	return r.Time - observe.Time(r.Uptime)
}

// A run is one execution of a job.
type run struct {
	job   string
	start observe.Time // of its first process
	// startOn holds the start by host. It takes precedence, because the clocks of hosts may differ.
	startOn map[string]observe.Time
}

// includes reports whether r, which is no newer than the records added so far, belongs to the run.
func (n *run) includes(r *observe.Record) bool {
	start, known := n.startOn[r.Group.Host]
	if !known {
		start = n.start
	}
	return r.Group.Job == n.job && r.Time >= start
}

func (n *run) add(group []*observe.Record) {
	for _, r := range group {
		start := processStart(r)
		n.start = min(n.start, start)
		if earlier, known := n.startOn[r.Group.Host]; !known || start < earlier {
			n.startOn[r.Group.Host] = start
		}
	}
}

// describeOtherRuns returns the element of Report.Ignored for the records of other runs.
func describeOtherRuns(records []*observe.Record) string {
	last := slices.MaxFunc(records, byTime)
	return fmt.Sprintf("Ignored %s of earlier runs, the last from %s. To see such a run, pass only its files.",
		plural.Count(len(records), "record"), time.Unix(0, int64(last.Time)).Format(time.DateTime+" MST"))
}
