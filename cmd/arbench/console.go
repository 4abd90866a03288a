package main

import (
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// console is the Watcher of the rank that prints: it prints the table, collects
// the report and shows progress.
type console struct {
	options  *options
	table    *bench.Table
	report   *bench.Report
	progress *cli.Progress
	warned   string // the collective whose algorithm is another than was asked for
	complete int    // rows at the head of the report that are a whole cycle's
}

// newConsole prints the header of the run on g, whose ranks run on devices.
func newConsole(o *options, g *allreduce.Group, devices []bench.Device, table *bench.Table) *console {
	setup := setupOf(o, g)
	setup.Devices = devices
	c := &console{options: o, table: table, report: bench.NewReport(setup)}
	table.Header(c.report.Config)
	c.progress = cli.StartProgress(os.Stderr, "measuring", o.cycles*o.bench.Work(g.Size()))
	return c
}

// setupOf describes the run on g.
func setupOf(o *options, g *allreduce.Group) bench.Setup {
	i, b := g.Info(), &o.bench
	return bench.Setup{
		Program: cli.ProgramName("arbench"), Library: i.Version, Go: cli.GoVersion(),
		Ranks: g.Size(), Transport: i.Transport, Reason: i.Reason, Interface: i.Network, Algorithm: i.Algorithm,
		SubChunk: i.SubChunk, Depth: i.Depth, Conns: i.Conns, Mode: b.Mode,
		MinBytes: b.Sizes.First, MaxBytes: b.Sizes.Last, Factor: b.Sizes.Factor, StepBytes: b.Sizes.Step,
		Iterations: b.Iterations, WarmUp: b.WarmUp, Exact: b.Exact, Check: b.Check, Seed: b.Seed, Percentiles: b.Percentiles, Units: bench.ReportUnits,
	}
}

// Begin implements bench.Watcher.
func (c *console) Begin(name bench.Collective) {
	c.progress.Suspend(func() { c.table.Title(name) })
}

// Iteration implements bench.Watcher.
func (c *console) Iteration(work int) { c.progress.Add(work) }

// Row implements bench.Watcher.
func (c *console) Row(r bench.Result) {
	r.Transport = c.report.Config.Transport
	if c.options.transport == "inproc" {
		r.CPU /= float64(r.Ranks) // each rank counted the whole process
	}
	if asked := c.options.algorithm; asked != "auto" && r.Algorithm != "" && r.Algorithm != asked && r.Collective != c.warned {
		c.warned = r.Collective
		c.progress.Suspend(func() {
			fmt.Fprintf(os.Stderr, "arbench: -a %s cannot do this %s here, so %s is measured; arbench explain-choice -a %s says why\n", asked, r.Collective, r.Algorithm, asked)
		})
	}
	c.report.Add(r)
	c.progress.Suspend(func() { c.table.Row(r) })
}

// endCycle makes the cycle that has ended the one whose rows the files hold.
func (c *console) endCycle() {
	r := c.report
	r.Results = r.Results[c.complete:]
	c.complete = len(r.Results)
}

// end prints the sums, or notes the error that ended the run.
func (c *console) end(err error) {
	c.progress.Stop()
	if c.complete > 0 {
		c.report.Results = c.report.Results[:c.complete]
	}
	c.report.End(err)
	c.table.Network(c.report.Network)
	if err != nil {
		return
	}
	if want := c.options.minBusBW; want > 0 {
		c.report.Require(bench.Bandwidth(want))
	}
	c.table.Footer(c.report)
}
