package main

import (
	"errors"
	"io"
	"os"

	"golang.org/x/term"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// outputs is where results go. All files are opened before the run, so that a
// path that cannot be written costs no time.
type outputs struct {
	table *bench.Table
	files []output
}

// output is one result file and what fills it.
type output struct {
	file      *bench.OutFile // nil for standard output
	write     func(io.Writer, *bench.Report) error
	needsRows bool // it says nothing of a run that failed before its first row
}

// openOutputs opens what o asks for.
func openOutputs(o *options) (*outputs, error) {
	out := &outputs{table: newTable(os.Stdout)}
	if o.json == "-" || o.csv == "-" {
		out.table = newTable(os.Stderr)
	}
	plot, _ := bench.PlotFormat(o.plot) // validate has looked at both
	timeline, _ := bench.TimelineFormat(o.timeline)
	for _, f := range []struct {
		path  string
		write func(io.Writer, *bench.Report) error
	}{{o.json, bench.WriteJSON}, {o.csv, bench.WriteCSV},
		{o.plot, func(w io.Writer, r *bench.Report) error { return bench.Plot(w, r, plot) }},
		{o.timeline, func(w io.Writer, r *bench.Report) error { return bench.WriteTimeline(w, r, timeline) }},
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

// checkOutputs finds out whether o's files can be written, on the host that will write them. Devices and pipes are left alone.
func (o *options) checkOutputs() error {
	for _, f := range o.resultFiles() {
		if info, err := os.Stat(f.path); f.path == "-" || err == nil && !info.IsDir() && !info.Mode().IsRegular() {
			continue
		}
		if _, err := bench.CreateOutFile(f.path); err != nil {
			return cli.Usagef("%w", err)
		}
	}
	return nil
}

// newTable prints to f, as wide as f's terminal if it is one.
func newTable(f *os.File) *bench.Table {
	width, _, _ := term.GetSize(int(f.Fd())) // 0 where it is none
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

// finish writes r everywhere.
func (out *outputs) finish(r *bench.Report) error {
	var errs []error
	for _, f := range out.files {
		if f.file == nil {
			errs = append(errs, f.write(os.Stdout, r))
		} else if f.needsRows && len(r.Results) == 0 {
			continue // an empty picture would only replace an earlier one
		} else {
			errs = append(errs, f.file.Finish(func(w io.Writer) error { return f.write(w, r) }))
		}
	}
	return errors.Join(errs...)
}

// close gives up the files that were not finished.
func (out *outputs) close() {
	for _, f := range out.files {
		if f.file != nil {
			_ = f.file.Close() // finish has closed it, mostly
		}
	}
}
