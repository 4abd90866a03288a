package compare

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/ringo-ccl/ringo/bench"
)

// ResultSet is one side of a comparison.
type ResultSet struct {
	Name string          `json:"name"` // as it was given to Read
	Runs []*bench.Report `json:"-"`
}

// Read reads a file that arbench -J wrote, or all files of a folder whose names end in
// .json: several runs of the same. A file may hold several results, one after the other.
func Read(path string) (ResultSet, error) {
	s := ResultSet{Name: path}
	files := []string{path}
	if info, err := os.Stat(path); err != nil {
		return s, err
	} else if info.IsDir() {
		if files, err = filepath.Glob(filepath.Join(path, "*.json")); err != nil {
			return s, err
		}
	}
	for _, file := range files {
		if err := s.read(file); err != nil {
			return s, fmt.Errorf("%s: %w", file, err)
		}
	}
	if len(s.Runs) == 0 {
		return s, fmt.Errorf("%s holds no results; arbench -J FILE writes them", path)
	}
	return s, nil
}

func (s *ResultSet) read(file string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	for d := json.NewDecoder(f); ; {
		r := new(bench.Report)
		switch err := d.Decode(r); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("this is no result of arbench -J: %w", err)
		}
		if err := validate(r); err != nil {
			return err
		}
		s.Runs = append(s.Runs, r)
	}
}

// validate says why the times of r mean nothing, if so.
func validate(r *bench.Report) error {
	switch {
	case r.SchemaVersion == 0: // JSON, but another program's
		return errors.New("this is no result of arbench -J")
	case r.SchemaVersion != bench.SchemaVersion:
		return fmt.Errorf("its schema_version is %d, and this program reads %d; measure again with this version of arbench", r.SchemaVersion, bench.SchemaVersion)
	case len(r.Errors) > 0:
		return fmt.Errorf("the run failed: %s", r.Errors[0])
	case len(r.Results) == 0:
		return errors.New("it has no results")
	case r.OutOfBounds.Count > 0:
		return fmt.Errorf("%d elements of the results were wrong, so their times mean nothing", r.OutOfBounds.Count)
	}
	for _, row := range r.Results {
		if row.Repeats == nil || len(row.Repeats.InPlace) == 0 || len(row.Repeats.OutOfPlace) == 0 {
			return errors.New("its rows were measured only once, which does not tell a change from chance; measure without --repeats 0")
		}
	}
	return nil
}
