package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"strconv"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/placement"
)

// measureOptions holds the flags of "ringo hint" that select a job to measure.
type measureOptions struct {
	from    string
	running bool
	pid     int
}

func (o *measureOptions) addFlags(f *cli.Flags) {
	f.Add("", "from", "PATH", "", "measure the job from its file or directory of dumps or traces", cli.Into(&o.from, cli.String), cli.Files)
	f.Add("", "running", "", "", "measure the running job that ringo status finds",
		cli.Into(&o.running, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "pid", "PID", "", "measure the job of this rank process", cli.Into(&o.pid, cli.Int), cli.NoCompletion)
}

// selected reports whether the flags select a job.
func (o *measureOptions) selected() bool { return o.from != "" || o.running || o.pid != 0 }

// measure returns the description of the selected job, or nil if there is none.
func (o *measureOptions) measure(ctx context.Context, notes *cli.Notes) (*placement.Job, error) {
	if !o.selected() {
		return nil, nil
	}
	report, err := o.report(ctx)
	if err != nil {
		return nil, err
	}
	for _, sentence := range report.Ignored {
		notes.Addf("warning: %s", sentence)
	}

	j, err := placement.Measure(report.Records)
	if err != nil {
		return nil, err
	}
	if recorded := countProcesses(report.Records); recorded < j.Ranks && j.FixedSize() {
		notes.Addf("warning: only %d of %d ranks have a record, so traffic among the others is missing", recorded, j.Ranks)
	}

	const tolerableShare = 0.1
	if pause, share := placement.LongestPause(report.Records); share > tolerableShare {
		notes.Addf("warning: one pause of %.3g s is %.0f%% of the measured time, and inflates the step; "+
			"unless it recurs, measure more steps or set \"step_s\"", pause.Seconds(), 100*share)
	}
	return j, nil
}

// countProcesses returns the number of processes whose accounts are in records.
func countProcesses(records []*observe.Record) int {
	launchRanks := map[int]bool{}
	for _, r := range records {
		if r.Account != nil {
			launchRanks[r.Group.LaunchRank] = true
		}
	}
	return len(launchRanks)
}

func (o *measureOptions) report(ctx context.Context) (*diagnose.Report, error) {
	switch {
	case o.from == "":
		return o.query(ctx)
	case o.running || o.pid != 0:
		return nil, cli.Usagef("--from cannot be combined with --running or --pid")
	}

	report, err := diagnose.Load(o.from)
	if err != nil {
		return nil, cli.Usagef("--from: %w", err)
	}
	return report, nil
}

func (o *measureOptions) query(ctx context.Context) (*diagnose.Report, error) {
	l, err := findJob(o.pid)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	store, err := connectToJob(ctx, l)
	if err != nil {
		return nil, err
	}
	defer store.Close()

	return queryStore(ctx, store, defaultQueryTimeout)
}

// parseJob returns the job with the given fields, and with those of measured for all others. measured may be nil.
func parseJob(fields map[string]any, measured *placement.Job) (*placement.Job, error) {
	merged := map[string]any{}
	if measured != nil {
		text, err := json.Marshal(measured)
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(text, &merged); err != nil {
			return nil, err
		}
	}
	maps.Copy(merged, fields)

	text, err := json.Marshal(merged)
	if err != nil {
		return nil, err
	}
	j, err := placement.ParseJob(text)

	// This explains the errors of ParseJob about ranks that do not exist, so it takes precedence.
	resized := j != nil && measured != nil && j.Ranks != measured.Ranks
	if resized && j.FixedSize() {
		return nil, fmt.Errorf("the job has %d ranks, but its subgroups or messages were measured with %d; measure it at its full size",
			j.Ranks, measured.Ranks)
	}
	return j, err
}
