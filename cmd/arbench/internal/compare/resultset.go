package compare

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
)

// ResultSet holds the reports of one or more runs of the same benchmark.
type ResultSet struct {
	Name string          `json:"name"` // the path passed to Read
	Runs []*bench.Report `json:"-"`
}

// Read loads a file written by arbench -J, or all *.json files in a directory. A file may contain
// several concatenated reports.
func Read(path string) (ResultSet, error) {
	s := ResultSet{Name: path}
	files, err := reportFiles(path)
	if err != nil {
		return s, err
	}

	for _, file := range files {
		if err := s.read(file); err != nil {
			return s, fmt.Errorf("%s: %w", file, err)
		}
	}
	if len(s.Runs) == 0 {
		return s, fmt.Errorf("%s contains no reports; create one with arbench -J FILE", path)
	}
	return s, nil
}

// reportFiles returns the *.json files in the directory at path, or path itself if it is a file.
func reportFiles(path string) ([]string, error) {
	if _, err := os.Stat(path); err != nil {
		return nil, err
	}
	return input.FilesIn(path, ".json"), nil
}

// read appends the reports in file to s.
func (s *ResultSet) read(file string) error {
	content, err := text.ReadFile(file, input.Data)
	if err != nil {
		return err
	}

	decoder := json.NewDecoder(bytes.NewReader(content))
	for {
		r := new(bench.Report)
		err := decoder.Decode(r)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err := fileversion.Check("the report", r.SchemaVersion, bench.SchemaVersion); err != nil {
			return err
		}
		if err != nil {
			return fmt.Errorf("not a report from arbench -J: %w", err)
		}

		if err := validate(r); err != nil {
			return err
		}
		s.Runs = append(s.Runs, r)
	}
}

// validate returns an error if r cannot be used in a comparison.
func validate(r *bench.Report) error {
	switch {
	case r.SchemaVersion == 0: // valid JSON from another program
		return errors.New("not a report from arbench -J")
	case r.SchemaVersion < bench.SchemaVersion:
		return fmt.Errorf("schema_version is %d, want %d; rerun the benchmark with this version of arbench",
			r.SchemaVersion, bench.SchemaVersion)
	case len(r.Errors) > 0:
		return fmt.Errorf("the run failed: %s", r.Errors[0])
	case len(r.Results) == 0:
		return errors.New("report has no results")
	case r.OutOfBounds.Count > 0:
		return fmt.Errorf("the run failed validation with %d wrong elements", r.OutOfBounds.Count)
	}

	for _, row := range r.Results {
		if row.Repeats == nil || len(row.Repeats.InPlace) == 0 || len(row.Repeats.OutOfPlace) == 0 {
			return errors.New("report has no repeated samples; rerun the benchmark without --repeats 0")
		}
	}
	return nil
}
