// Package view serves a web page that shows the timeline of a job, steps through collective algorithms, and
// shows benchmark results and simulated clusters. It implements the view subcommands. A program shows its own
// job by calling [Attach]. See docs/guides/observability.md.
package view

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
	"github.com/ringo-ccl/ringo/observe"
)

// A Viewer holds the contents of the page. The zero value shows only the algorithms. Its methods are
// safe for concurrent use, but its fields must not change after the first call.
type Viewer struct {
	// Runner, if not nil, lets the page run collectives.
	Runner *Runner
	// Cluster, if not nil, is a simulation to show.
	Cluster *Cluster

	snapshot func(context.Context) (*diagnose.Report, error) // of a live job, or nil

	mu      sync.Mutex
	sources []*source // newest first
	closed  int       // number of sources dropped because of maxSources
	lastID  int       // of a trace
	runs    int
}

// maxSources is the number of files, runs and snapshots that a Viewer keeps.
const maxSources = 32

// Open adds traces, flight-recorder dumps, directories of either, and the JSON output of arbench or
// "arbench vs". The files that ranks write form one trace together. Of those, and of a directory, the page
// shows the latest run, and lists what is older or unreadable. The Viewer keeps the latest 32 additions.
func (v *Viewer) Open(paths ...string) error {
	var ofRanks []string
	for _, path := range paths {
		if strings.HasSuffix(path, observe.Extension) {
			ofRanks = append(ofRanks, path)
		} else if err := v.openOne(path); err != nil {
			return err
		}
	}

	if len(ofRanks) == 0 {
		return nil
	}
	report, err := diagnose.Load(ofRanks...)
	if err != nil {
		return err
	}
	v.addRankFiles(report)
	return nil
}

// addRankFiles adds the report on files that ranks have written. It is named after its run, because the dumps of
// all jobs have the same file names.
func (v *Viewer) addRankFiles(report *diagnose.Report) {
	v.add(newDiagnosedSource(runName(report), report))
}

// openOne adds a file or directory that is a source by itself.
func (v *Viewer) openOne(path string) error {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		report, err := diagnose.Load(path)
		if err != nil {
			return err
		}
		v.add(newDiagnosedSource(path, report))
		return nil
	}

	data, err := input.Data.ReadFile(path)
	if err != nil {
		return err
	}
	return v.addFile(path, data)
}

// AddRecords adds records, such as those of an [observe.Trace], and takes ownership of them. They
// replace earlier data with the same name.
func (v *Viewer) AddRecords(name string, records []*observe.Record) {
	s := newDiagnosedSource(name, diagnose.FromRecords(records))

	v.mu.Lock()
	defer v.mu.Unlock()
	v.sources = slices.DeleteFunc(v.sources, named(name))
	v.insert(s)
}

// addFile adds the contents of a trace or of a result file.
func (v *Viewer) addFile(name string, data []byte) error {
	data = input.TrimMark(data)
	records, traceErr := observe.Read(bytes.NewReader(data))
	if len(records) > 0 {
		report := diagnose.FromRecords(records)
		v.add(newDiagnosedSource(name+", "+runName(report), report))
		return nil
	}
	if traceErr == nil {
		return fmt.Errorf("%s is empty", name)
	}
	if errors.Is(traceErr, observe.ErrPerfetto) {
		return fmt.Errorf("%s: %w", name, traceErr)
	}

	parsed, err := parseResults(data)
	switch {
	case errors.Is(err, fileversion.ErrNewer):
		return fmt.Errorf("%s: %w", name, err)
	case err != nil && errors.Is(traceErr, fileversion.ErrNewer):
		return fmt.Errorf("%s: %w", name, traceErr)
	case err != nil:
		return fmt.Errorf("%s is neither a trace (%w) nor benchmark results (%w)", name, traceErr, err)
	}
	v.add(&source{Name: name, Results: parsed})
	return nil
}

// add makes s the newest source. If its name is taken, it gets a number. A browser does not tell the directory
// of a file, so different files often have the same name.
func (v *Viewer) add(s *source) {
	v.mu.Lock()
	defer v.mu.Unlock()

	name := s.Name
	for n := 2; slices.ContainsFunc(v.sources, named(s.Name)); n++ {
		s.Name = fmt.Sprintf("%s (%d)", name, n)
	}
	v.insert(s)
}

func named(name string) func(*source) bool {
	return func(s *source) bool { return s.Name == name }
}

// insert numbers the traces of s and makes it the newest source. The caller holds v.mu.
func (v *Viewer) insert(s *source) {
	for _, t := range s.Traces {
		v.lastID++
		t.ID = v.lastID
	}

	v.sources = slices.Insert(v.sources, 0, s)
	if len(v.sources) > maxSources {
		v.sources = slices.Delete(v.sources, maxSources, len(v.sources))
		v.closed++
	}
}

// allSources returns a copy of the list, which is not nil.
func (v *Viewer) allSources() []*source {
	v.mu.Lock()
	defer v.mu.Unlock()
	return append([]*source{}, v.sources...)
}

// state is the first resource that the page loads. web/src/api.ts mirrors it and the other JSON types.
type state struct {
	Algorithms []algorithms `json:"algorithms"`
	Sources    []*source    `json:"sources"`
	Closed     int          `json:"closed,omitempty"`
	Runner     *runForm     `json:"runner,omitempty"`
	Cluster    *Cluster     `json:"cluster,omitempty"`
	Live       bool         `json:"live"`
}

func (v *Viewer) state() state {
	v.mu.Lock()
	closed := v.closed
	v.mu.Unlock()

	return state{
		Algorithms: listAlgorithms(),
		Sources:    v.allSources(),
		Closed:     closed,
		Runner:     v.Runner.form(),
		Cluster:    v.Cluster,
		Live:       v.snapshot != nil,
	}
}
