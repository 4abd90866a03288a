package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/viewer"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/observe/view"
)

const viewHelp = `Serve a web page that shows the timelines of a job's collectives, and which
ranks waited for which.

Each PATH is a trace, a flight-recorder dump, or a directory of either. A job
writes traces if RINGO_TRACE_DIR names a directory.`

// viewCommand returns the "view" subcommand.
func viewCommand() *cobra.Command {
	var o viewer.Options
	c := &cobra.Command{
		Use:         "view PATH... [flags]",
		Short:       "inspect a job's traces in a web browser",
		Long:        viewHelp,
		Example:     "ringo view /scratch/trace\nringo view /scratch/trace --export job.html",
		Annotations: map[string]string{cli.InputSuffix: observe.Extension},
	}
	c.RunE = func(c *cobra.Command, paths []string) error {
		if len(paths) == 0 {
			return cli.Usagef("missing traces or dumps, as in: ringo view /scratch/trace")
		}
		return o.Show(c.OutOrStdout(), func(_ context.Context, v *view.Viewer) error {
			if err := v.Open(paths...); err != nil {
				return cli.Usagef("%w", err)
			}
			return nil
		})
	}
	o.AddFlags(&cli.Flags{Command: c, Group: "Flags"})
	return c
}
