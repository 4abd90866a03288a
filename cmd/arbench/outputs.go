package main

import (
	"errors"
	"io"
	"os"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/bench/chart"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/outfile"
)

// outputs holds the table and the output files. Files are checked before the run, so an unwritable
// path fails early.
type outputs struct {
	table *bench.Table
	files []output
}

// writeFunc writes a report in one format.
type writeFunc func(io.Writer, *bench.Report) error

// output is an output file and the function that writes it.
type output struct {
	file      *outfile.File // nil for standard output
	write     writeFunc
	needsRows bool // skip the file if the report has no results
}

// openOutputs prepares the outputs that o requests.
func openOutputs(o *options) (*outputs, error) {
	out := &outputs{table: newTable(os.Stdout)}
	if o.json == "-" || o.csv == "-" {
		out.table = newTable(os.Stderr)
	}

	requested := []struct {
		path  string
		write writeFunc
	}{
		{o.json, bench.WriteJSON},
		{o.csv, bench.WriteCSV},
		{o.plot, o.writePlot},
		{o.timeline, o.writeTimeline},
	}
	for _, f := range requested {
		if f.path == "" {
			continue
		}
		// The JSON report also records errors. Its path identifies it, because two outputs cannot share a file.
		needsRows := f.path != o.json
		if err := out.add(f.path, f.write, needsRows); err != nil {
			out.close()
			return nil, cli.Usagef("%w", err)
		}
	}
	return out, nil
}

func (o *options) writePlot(w io.Writer, r *bench.Report) error {
	format, _ := chart.PlotFormat(o.plot) // checked by validate
	return chart.Plot(w, r, format)
}

func (o *options) writeTimeline(w io.Writer, r *bench.Report) error {
	format, _ := chart.TimelineFormat(o.timeline) // checked by validate
	return chart.WriteTimeline(w, r, format)
}

// checkOutputs verifies that the output files are writable. It does not open devices or pipes.
func (o *options) checkOutputs() error {
	for _, path := range []string{o.json, o.csv, o.plot, o.timeline} {
		if err := cli.CheckWritable(path); err != nil {
			return err
		}
	}
	return nil
}

// newTable returns a table that writes to f, fitted to the terminal width.
func newTable(f *os.File) *bench.Table {
	return bench.NewTable(f, cli.Width(f))
}

// add creates the file at path, or selects standard output for "-".
func (out *outputs) add(path string, write writeFunc, needsRows bool) error {
	f := output{write: write, needsRows: needsRows}
	if path != "-" {
		file, err := outfile.Create(path)
		if err != nil {
			return err
		}
		f.file = file
	}
	out.files = append(out.files, f)
	return nil
}

// finish writes r to all output files, even if some of them fail.
func (out *outputs) finish(r *bench.Report) error {
	var errs []error
	for _, f := range out.files {
		err := f.finish(r)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// close discards any files that finish has not written.
func (out *outputs) close() {
	for _, f := range out.files {
		if f.file != nil {
			_ = f.file.Close() // usually already closed by finish
		}
	}
}

func (f output) finish(r *bench.Report) error {
	if f.file == nil {
		return f.write(os.Stdout, r)
	}
	if f.needsRows && len(r.Results) == 0 {
		return nil // do not replace an existing file with an empty one
	}
	return f.file.Finish(func(w io.Writer) error { return f.write(w, r) })
}
