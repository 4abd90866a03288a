package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/selflaunch"
	"github.com/ringo-ccl/ringo/cmd/internal/viewer"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/observe/view"
)

const viewHelp = `Serve a web page that runs collectives on local ranks, steps through their
algorithms, and shows their timelines and benchmark results.

Each PATH is a trace, a flight-recorder dump, a directory of either, or the JSON
output of arbench or arbench vs. Without PATH, --export records a ring AllReduce
of 4 MiB on four ranks. To inspect your own job, use ringo view.`

// viewCommand returns the "view" subcommand.
func viewCommand() *cobra.Command {
	var o viewer.Options
	c := &cobra.Command{
		Use:         "view [PATH...] [flags]",
		Short:       "run and inspect collectives in a web browser",
		Long:        viewHelp,
		Example:     "arbench view\narbench view result.json --export run.html",
		Annotations: map[string]string{cli.InputSuffix: observe.Extension},
	}
	c.RunE = func(c *cobra.Command, paths []string) error {
		return o.Show(c.OutOrStdout(), func(ctx context.Context, v *view.Viewer) error {
			v.Runner = newRunner()
			if len(paths) == 0 && o.Export != "" {
				return recordExample(ctx, v)
			}
			if err := v.Open(paths...); err != nil {
				return cli.Usagef("%w", err)
			}
			return nil
		})
	}
	o.AddFlags(&cli.Flags{Command: c, Group: "Flags"})
	return c
}

// newRunner returns the runner with which the web page starts benchmarks on this host.
func newRunner() *view.Runner {
	return &view.Runner{
		Algorithms: tuner.SingleHostAlgorithms(),
		Types:      types.Available,
		Transports: transports.Available,
		// These transports share no memory between the ranks.
		Unavailable: map[string][]string{"tcp": {tuner.Direct}, "verbs": {tuner.Direct}},
		Run:         runTraced,
	}
}

// recordExample adds to v the run that --export shows if there are no paths.
func recordExample(ctx context.Context, v *view.Viewer) error {
	request := view.RunRequest{
		Collective: "allreduce",
		Algorithm:  "ring",
		Ranks:      4,
		Bytes:      4 << 20,
		Type:       "float32",
		Transport:  "tcp",
	}
	return v.Run(ctx, request, func(view.Progress) {})
}

// runTraced implements view.Runner.Run. It benchmarks a range of sizes up to the requested one.
func runTraced(ctx context.Context, r view.RunRequest, progress func(view.Progress)) ([]byte, []*observe.Record, error) {
	launcher, err := selflaunch.Detect()
	// Detect fails if a launcher's variables are invalid, so the advice applies to that case too.
	if err != nil || launcher.Found {
		return nil, nil, errors.Join(err, errors.New("cannot start ranks under a launcher; run arbench view outside it"))
	}

	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	dir, err := os.MkdirTemp("", "arbench-view-")
	if err != nil {
		return nil, nil, err
	}
	defer os.RemoveAll(dir)

	sizes := sizesUpTo(r.Bytes)
	reportFile := filepath.Join(dir, "report.json")
	cmd := exec.CommandContext(ctx, self, "-C", r.Collective, "-a", r.Algorithm, "--np", strconv.Itoa(r.Ranks),
		"-d", r.Type, "-t", r.Transport, "--sizes", strings.Join(sizes, ","),
		"--mode", "latency", "-c", "1", "-n", "5", "-w", "1", "--repeats", "0", "-J", reportFile)
	if r.Type == "bool" { // has no sum
		cmd.Args = append(cmd.Args, "-o", "or")
	}
	cmd.Env = append(os.Environ(), "RINGO_TRACE_DIR="+dir, "RINGO_DUMP_DIR=none")
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // lets it stop its ranks
	cmd.WaitDelay = selflaunch.EndlessGrace
	if err := followTable(cmd, len(sizes), progress); err != nil {
		return nil, nil, err
	}

	report, err := os.ReadFile(reportFile)
	if err != nil {
		return nil, nil, err
	}
	records, err := observe.Load(dir)
	return report, records, err
}

// sizesUpTo returns the ascending sizes of at least 1 KiB that grow by a factor of 4 and end at largest.
func sizesUpTo(largest int) []string {
	var sizes []string
	for size := largest; size >= 1<<10; size /= 4 {
		sizes = append(sizes, strconv.Itoa(size))
	}
	slices.Reverse(sizes)
	return sizes
}

// followTable runs a benchmark whose table has the given number of rows, and reports each line.
func followTable(cmd *exec.Cmd, rows int, progress func(view.Progress)) error {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}

	rowsDone := 0
	lines := bufio.NewScanner(stdout)
	for lines.Scan() {
		line := lines.Text()
		isRow := line != "" && line[0] != '#'
		if isRow {
			rowsDone++
		}
		progress(view.Progress{Line: line, Done: float64(rowsDone) / float64(rows)})
	}

	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("the run failed (%w): %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	return nil
}
