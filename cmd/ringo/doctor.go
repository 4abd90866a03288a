package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/gpuflag"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/doctor"
)

// doctorOptions holds the flags of "ringo doctor".
type doctorOptions struct {
	ranks   int
	gpu     gpuflag.Selection
	bytes   int
	timeout time.Duration
	json    string
	from    string

	full      bool
	calls     int
	ncclTests string
	plot      string
	progress  *doctorProgress
}

// fullFlags is the title of the flags that need --full.
const fullFlags = "Qualification"

// fullBytes is the default of --maxbytes with --full.
const fullBytes = 256 << 20

// doctorCommand returns the "doctor" subcommand. args is passed on to the ranks that it launches.
func doctorCommand(args []string) *cobra.Command {
	d := &doctorOptions{
		gpu:     gpuflag.Selection{Enabled: true, Index: gpuflag.ByLocalRank},
		bytes:   4 << 20,
		timeout: time.Minute,
		json:    "ringo-doctor.json",
		calls:   250,
		plot:    "ringo-doctor.svg",
	}
	c, f := cli.Subcommand("doctor", "check a host or cluster and explain its problems",
		`Check versions, limits, MTUs, topology and each rank's NIC and data path, and
validate every collective on host and GPU memory. Print each problem with its
fix, and write one JSON file.

--full qualifies the hardware, which takes a few minutes. It validates thousands
of calls on every available data path and measures their bandwidth. Its JSON
file has no host names, user names, addresses or UUIDs, so you can share it.

Start it like your job, with the same launcher and environment. Without a
launcher it checks this host. The exit status is 1 if there is a problem.`,
		func(c *cobra.Command) error { return d.run(c, args) })
	c.PersistentPreRunE = func(c *cobra.Command, paths []string) error {
		if d.from != "" { // writes nothing, and usually reads the default of -J
			return nil
		}
		return cli.CheckCommandLine(c, paths)
	}
	cli.RunsAsRank(c, "ringo doctor")

	f.Add("", "np", "N", "", "number of ranks without a launcher (default one per GPU, and at least 2)",
		cli.Into(&d.ranks, cli.Int), cli.NoCompletion)
	f.Add("", "device", "DEVICE", "", "cpu skips the GPUs; cuda or cuda:N requires one (default GPUs if present)",
		cli.Into(&d.gpu, gpuflag.Parse), gpuflag.Kinds.Complete)
	f.Add("e", "maxbytes", "SIZE", "", "size of the largest collectives (default 4M, or 256M with --full)",
		cli.Into(&d.bytes, bench.ParseSize), cli.NoCompletion)
	f.Add("T", "timeout", "TIME", "1m", "timeout for each step, such as joining", cli.Into(&d.timeout, cli.Duration), cli.NoCompletion)
	f.AddOutput("J", "output-file", "write JSON to FILE; - writes it to stdout and the text to stderr",
		&d.json, cli.Files)
	f.Add("", "from", "FILE", "", "diagnose a saved JSON file instead of running the checks", cli.Into(&d.from, cli.String), cli.Files)

	f.Group = fullFlags
	f.Add("", "full", "", "", "test every data path, and write a report that can be shared",
		cli.Into(&d.full, strconv.ParseBool), cli.NoCompletion)
	f.Add("n", "iters", "N", strconv.Itoa(d.calls), "validated AllReduces and messages of each size up to 1M",
		cli.Into(&d.calls, cli.Int), cli.NoCompletion)
	f.Add("", "nccl-tests", "FILE", "", "compare with a program such as all_reduce_perf, or with its saved output",
		cli.Into(&d.ncclTests, cli.String), cli.Files)
	f.AddOutput("", "plot", "draw that comparison in FILE, as SVG", &d.plot, cli.Files)
	return c
}

// checkFlags returns a usage error for invalid flags.
func (d *doctorOptions) checkFlags(c *cobra.Command) error {
	needsFull := cli.FirstSet(c, fullFlags)
	switch {
	case d.from != "" && c.Flags().NFlag() > 1:
		return cli.Usagef("--from cannot be combined with other flags")
	case c.Flags().Changed("np") && (d.ranks < 1 || d.ranks > ranks.Max):
		return cli.Usagef("-np %d: want 1 to %d", d.ranks, ranks.Max)
	case d.timeout <= 0:
		return cli.Usagef("--timeout %v: want a positive duration", d.timeout)
	case !d.full && needsFull == "-n":
		return cli.Usagef("-n requires --full; the number of ranks is -np")
	case !d.full && needsFull != "" && needsFull != "--full":
		return cli.Usagef("%s requires --full", needsFull)
	case d.full && d.bytes < 1<<10:
		return cli.Usagef("--maxbytes %d: want at least 1K", d.bytes)
	case d.calls < 1:
		return cli.Usagef("--iters %d: want at least 1", d.calls)
	case c.Flags().Changed("plot") && d.ncclTests == "":
		return cli.Usagef("--plot requires --nccl-tests")
	case !strings.EqualFold(filepath.Ext(d.plot), ".svg"):
		return cli.Usagef("--plot %s: want a name that ends in .svg", d.plot)
	}
	return nil
}

func (d *doctorOptions) config(c *cobra.Command, args []string) doctor.Config {
	config := doctor.Config{
		Timeout: d.timeout,
		Bytes:   d.bytes,
		Write:   d.write,
		Full:    d.full,
		Calls:   d.calls,
		Args:    args,
		Save:    d.save,
	}
	if d.full && !c.Flags().Changed("maxbytes") {
		config.Bytes = fullBytes
	}
	if d.gpu.Enabled {
		config.OpenGPU = d.gpu.Open
		config.RequireGPU = c.Flags().Changed("device")
	}
	return config
}

func (d *doctorOptions) run(c *cobra.Command, args []string) error {
	if err := d.checkFlags(c); err != nil {
		return err
	}
	if d.from != "" {
		return diagnoseFile(d.from, c.OutOrStdout())
	}

	config := d.config(c, args)
	if doctor.IsWorker() {
		return doctor.RunWorker(config) // its parent shows the progress
	}

	d.progress = startDoctorProgress(os.Stderr)
	defer d.progress.stop()
	config.Begin = d.progress.begin
	config.Progress = d.progress.show

	ctx, stop := cli.InterruptContext()
	defer stop()

	// If the launcher's variables are invalid, this process continues as a rank, so that doctor.Run
	// puts that problem in the report.
	launcher, err := selflaunch.Detect()
	if err == nil && !launcher.Found {
		return d.launch(ctx, config)
	}
	if err := launcher.AwaitRank(ctx, config.Timeout); err != nil {
		return err
	}

	if c.Flags().Changed("np") {
		launcher.WarnIgnoredRanks("ringo", d.ranks)
	}
	status := launcher.RunRank("ringo", func() error {
		if d.full && launcher.Rank == 0 {
			if err := d.openFiles(&config); err != nil {
				return err
			}
		}
		return doctor.Run(ctx, config)
	})
	return cli.Status(status)
}

// openFiles checks the files of a full run before it starts, and sets config.NCCL.
func (d *doctorOptions) openFiles(config *doctor.Config) error {
	if err := cli.CheckWritable(d.json); err != nil || d.ncclTests == "" {
		return err
	}

	var err error
	if config.NCCL, err = doctor.OpenNCCLTests(d.ncclTests, config.Bytes); err != nil {
		return cli.Usagef("--nccl-tests %s: %w", d.ncclTests, err)
	}
	return cli.CheckWritable(d.plot)
}

// launch checks this host by running the command line on local ranks.
func (d *doctorOptions) launch(ctx context.Context, config doctor.Config) error {
	if err := cli.CheckWritable(d.json); err != nil {
		return err
	}

	job := selflaunch.Job{Program: "ringo", Args: config.Args, Ranks: d.ranks}
	if job.Ranks == 0 {
		job.Ranks = max(doctor.CountGPUs(ctx, config), 2)
	}
	return cli.Status(job.Run(ctx))
}

// save writes an unfinished report, unless the JSON goes to a stream, where the final one could not replace it.
func (d *doctorOptions) save(r *doctor.Report) {
	info, err := os.Stat(d.json)
	isStream := d.json == "-" || (err == nil && !info.Mode().IsRegular())
	if !isStream {
		_ = d.writeFiles(r) // the final write reports a lasting error
	}
}

// write prints a report. Only rank 0 writes the file, since the ranks may share a directory.
func (d *doctorOptions) write(r *doctor.Report) error {
	d.progress.stop()

	// A rank that cannot reach rank 0 makes a report of its own, which lacks that rank.
	if r.Ranks[0].Rank != 0 {
		return writeText(r, os.Stderr)
	}

	// The text is printed even if the JSON cannot be written.
	jsonErr := d.writeFiles(r)
	if d.json == "-" { // the JSON has taken standard output
		return errors.Join(jsonErr, writeText(r, os.Stderr))
	}
	textErr := writeText(r, os.Stdout)
	if err := errors.Join(jsonErr, textErr); err != nil {
		return err
	}

	var written strings.Builder
	if r.HasPlot() {
		fmt.Fprintln(&written, "Wrote", d.plot)
	}
	switch {
	case d.json == "":
	case d.full:
		fmt.Fprintf(&written, "Wrote %s, without host names, user names, addresses or UUIDs\n", d.json)
	default:
		fmt.Fprintln(&written, "Wrote", d.json)
	}
	return cli.WriteErr(fmt.Print(written.String()))
}

// writeText writes r to out, fitted to its width if it is a terminal.
func writeText(r *doctor.Report, out io.Writer) error { return r.WriteText(out, cli.Width(out)) }

func (d *doctorOptions) writeFiles(r *doctor.Report) (err error) {
	if d.full {
		if r, err = r.Anonymize(); err != nil {
			return err
		}
	}

	var files cli.OutputFiles
	defer files.Close()
	files.Add(d.json, r.WriteJSON)
	if r.HasPlot() {
		files.Add(d.plot, r.WritePlot)
	}
	if err := files.Err(); err != nil {
		return err
	}
	return files.Finish()
}

func diagnoseFile(path string, out io.Writer) error {
	f, err := os.Open(path)
	if err != nil {
		return cli.Usagef("--from: %w", err)
	}
	defer f.Close()

	r, err := doctor.Load(f)
	if err != nil {
		return cli.Usagef("--from %s: %w", path, err)
	}
	if err := writeText(r, out); err != nil {
		return err
	}
	return r.Err()
}
