package main

import (
	"errors"
	"io"
	"os"

	"golang.org/x/term"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/bench/chart"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// outputs holds the table and the output files. Files are checked before the run, so an unwritable
// path fails early.
type outputs struct {
	table *bench.Table
	files []output
}

// output is an output file and the function that writes it.
type output struct {
	file      *bench.OutFile // nil for standard output
	write     func(io.Writer, *bench.Report) error
	needsRows bool // skip the file if the report has no results
}

// openOutputs prepares the outputs that o requests.
func openOutputs(o *options) (*outputs, error) {
	out := &outputs{table: newTable(os.Stdout)}
	if o.json == "-" || o.csv == "-" {
		out.table = newTable(os.Stderr)
	}
	plot, _ := chart.PlotFormat(o.plot) // both formats were checked by validate
	timeline, _ := chart.TimelineFormat(o.timeline)
	for _, f := range []struct {
		path  string
		write func(io.Writer, *bench.Report) error
	}{{o.json, bench.WriteJSON}, {o.csv, bench.WriteCSV},
		{o.plot, func(w io.Writer, r *bench.Report) error { return chart.Plot(w, r, plot) }},
		{o.timeline, func(w io.Writer, r *bench.Report) error { return chart.WriteTimeline(w, r, timeline) }},
	} {
		if f.path == "" {
			continue
		}
		if err := out.add(f.path, f.write, f.path != o.json); err != nil {
			out.close()
			return nil, cli.Usagef("%w", err)
		}
	}
	return out, nil
}

// checkOutputs verifies that the output files are writable. It does not open devices or pipes.
func (o *options) checkOutputs() error {
	for _, f := range o.resultFiles() {
		if err := cli.CheckWritable(f.path); err != nil {
			return err
		}
	}
	return nil
}

// newTable returns a table that writes to f, fitted to the terminal width.
func newTable(f *os.File) *bench.Table {
	width, _, _ := term.GetSize(int(f.Fd())) // 0 if f is not a terminal
	return bench.NewTable(f, width)
}

func (out *outputs) add(path string, write func(io.Writer, *bench.Report) error, rows bool) error {
	if path == "-" {
		out.files = append(out.files, output{write: write, needsRows: rows})
		return nil
	}
	file, err := bench.CreateOutFile(path)
	if err == nil {
		out.files = append(out.files, output{file, write, rows})
	}
	return err
}

// finish writes r to all output files.
func (out *outputs) finish(r *bench.Report) error {
	var errs []error
	for _, f := range out.files {
		if f.file == nil {
			errs = append(errs, f.write(os.Stdout, r))
		} else if f.needsRows && len(r.Results) == 0 {
			continue // do not replace an existing file with an empty one
		} else {
			errs = append(errs, f.file.Finish(func(w io.Writer) error { return f.write(w, r) }))
		}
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
