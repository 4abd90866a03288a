package main

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// loadTraffic describes the jobs that have a value in the trace's traffic column.
func (sc *scenario) loadTraffic(trace *workload.Trace) error {
	loaded := map[string]*placement.Job{} // by path
	for _, a := range trace.Jobs {
		path := a.TrafficPath
		if path == "" {
			continue
		}
		if !filepath.IsAbs(path) {
			path = filepath.Join(filepath.Dir(sc.trace), path)
		}

		if loaded[path] == nil {
			traffic, err := sc.readTraffic(path)
			if err != nil {
				return fmt.Errorf("%s: line %d: traffic: %w", sc.trace, a.Line, err)
			}
			loaded[path] = traffic
		}

		traffic := loaded[path]
		if traffic.Ranks != a.GPUs && traffic.FixedSize() {
			return fmt.Errorf("%s: line %d: the job has %d GPUs, but %s describes the subgroups or messages of %d ranks; "+
				"measure it at its full size", sc.trace, a.Line, a.GPUs, path, traffic.Ranks)
		}
		a.SetTraffic(traffic)
	}
	return nil
}

// readTraffic reads a job description, or derives one from a file or directory of records.
func (sc *scenario) readTraffic(path string) (*placement.Job, error) {
	if err := sc.protect(input.FilesIn(path, observe.Extension)...); err != nil {
		return nil, err
	}

	isDescription := filepath.Ext(path) == ".json" && !strings.HasSuffix(path, observe.Extension)
	if isDescription {
		content, err := text.ReadFile(path, input.Description)
		if err != nil {
			return nil, err
		}
		return placement.ParseJob(content)
	}

	report, err := diagnose.Load(path)
	if err != nil {
		return nil, err
	}
	for _, sentence := range report.Ignored {
		notes.Add(path + ": " + sentence)
	}
	return placement.Measure(report.Records)
}
