package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/gpuflag"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/doctor"
	"github.com/ringo-ccl/ringo/cuda"
)

// doctorOptions holds the flags of "ringo doctor".
type doctorOptions struct {
	ranks   int
	gpu     gpuflag.Selection
	bytes   int
	timeout time.Duration
	json    string
	from    string
}

// doctorCommand returns the "doctor" subcommand. args is passed on to the ranks that it launches.
func doctorCommand(args []string) *cobra.Command {
	d := &doctorOptions{
		gpu:     gpuflag.Selection{Enabled: true, Index: gpuflag.ByLocalRank},
		bytes:   4 << 20,
		timeout: time.Minute,
		json:    "ringo-doctor.json",
	}
	c, f := cli.Subcommand("doctor", "check a host or cluster and explain its problems",
		`Check versions, limits, MTUs, topology and each rank's NIC and data path, and
validate every collective on host and GPU memory. Print each problem with its
fix, and write one JSON file that can be attached to a bug report.

Start it like your job, with the same launcher and environment. Without a
launcher it checks this host. The exit status is 1 if there is a problem.`,
		func(c *cobra.Command) error { return d.run(c, args) })
	c.Annotations = map[string]string{cli.RunsAsRank: "true"}

	f.Add("", "np", "N", "", "number of ranks without a launcher (default one per GPU, and at least 2)",
		cli.Into(&d.ranks, cli.Int), cli.NoCompletion)
	f.Add("", "device", "DEVICE", "", "cpu skips the GPUs; cuda or cuda:N requires one (default GPUs if present)",
		cli.Into(&d.gpu, gpuflag.Parse), gpuflag.Kinds.Complete)
	f.Add("e", "maxbytes", "SIZE", "4M", "size of the largest collectives", cli.Into(&d.bytes, bench.ParseSize), cli.NoCompletion)
	f.Add("T", "timeout", "TIME", "1m", "timeout for each step, such as joining", cli.Into(&d.timeout, cli.Duration), cli.NoCompletion)
	f.Add("J", "output-file", "FILE", d.json, "write JSON to FILE; - writes it to stdout and the text to stderr",
		cli.Into(&d.json, cli.String), cli.Files)
	f.Add("", "from", "FILE", "", "diagnose a saved JSON file instead of running the checks", cli.Into(&d.from, cli.String), cli.Files)
	return c
}

func (d *doctorOptions) run(c *cobra.Command, args []string) error {
	ranksSet := c.Flags().Changed("np")
	switch {
	case d.from != "" && c.Flags().NFlag() > 1:
		return cli.Usagef("--from cannot be combined with other flags")
	case d.from != "":
		return diagnoseFile(d.from, c.OutOrStdout())
	case ranksSet && (d.ranks < 1 || d.ranks > ranks.Max):
		return cli.Usagef("-np %d: want 1 to %d", d.ranks, ranks.Max)
	case d.timeout <= 0:
		return cli.Usagef("--timeout %v: want a positive duration", d.timeout)
	}

	ctx, stop := cli.InterruptContext()
	defer stop()

	// If the launcher's variables are invalid, this process continues as a rank, so that doctor.Run
	// puts that problem in the report.
	launcher, err := selflaunch.Detect()
	if err == nil && !launcher.Found {
		return d.launch(ctx, args)
	}

	if ranksSet {
		launcher.WarnIgnoredRanks("ringo", d.ranks)
	}
	config := doctor.Config{Timeout: d.timeout, Bytes: d.bytes, Write: d.write}
	if d.gpu.Enabled {
		config.OpenGPU = d.gpu.Open
		config.RequireGPU = c.Flags().Changed("device")
	}
	status := launcher.RunRank("ringo", func() error { return doctor.Run(ctx, config) })
	return cli.Status(status)
}

// launch checks this host by running the command line args on local ranks.
func (d *doctorOptions) launch(ctx context.Context, args []string) error {
	if err := cli.CheckWritable(d.json); err != nil {
		return err
	}

	job := selflaunch.Job{Program: "ringo", Args: args, Ranks: d.ranks}
	if job.Ranks == 0 {
		job.Ranks = max(d.countGPUs(ctx), 2)
	}
	return cli.Status(job.Run(ctx))
}

// countGPUs returns the number of GPUs to check. If the driver fails or hangs, it returns 0 and leaves
// the diagnosis to the ranks.
func (d *doctorOptions) countGPUs(ctx context.Context) int {
	if !d.gpu.Enabled {
		return 0
	}

	count := make(chan int, 1)
	go func() {
		n, _ := cuda.Count()
		count <- n
	}()
	select {
	case n := <-count:
		return n
	case <-ctx.Done():
		return 0
	case <-time.After(d.timeout):
		return 0
	}
}

// write prints a report. Only rank 0 writes the file, since the ranks may share a directory.
func (d *doctorOptions) write(r *doctor.Report) error {
	// A rank that cannot reach rank 0 makes a report of its own, which lacks that rank.
	if r.Ranks[0].Rank != 0 {
		return writeText(r, os.Stderr)
	}

	// The text is printed even if the JSON cannot be written.
	jsonErr := d.writeJSON(r)
	if d.json == "-" { // the JSON has taken standard output
		return errors.Join(jsonErr, writeText(r, os.Stderr))
	}
	textErr := writeText(r, os.Stdout)
	if err := errors.Join(jsonErr, textErr); err != nil {
		return err
	}

	if d.json == "" {
		return nil
	}
	return cli.WriteErr(fmt.Println("Wrote", d.json))
}

// writeText writes r to out, fitted to its width if it is a terminal.
func writeText(r *doctor.Report, out io.Writer) error { return r.WriteText(out, cli.Width(out)) }

func (d *doctorOptions) writeJSON(r *doctor.Report) error {
	var files cli.OutputFiles
	defer files.Close()
	files.Add(d.json, r.WriteJSON)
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
