package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/ringsim/internal/experiment"
)

const reproduceHelp = `Runs a published experiment on generated workloads and prints the published
figures next to the simulated ones, with the assumptions that the source leaves
open. NAME is one of the following, "blox" for all of Blox's, or "all":
`

func reproduceCommand() *cobra.Command {
	help := reproduceHelp
	names := cli.Choice{Noun: "experiment", Available: []string{"all", "blox"}}
	for _, e := range experiment.All {
		help += fmt.Sprintf("\n  %-17s %s", e.Name, e.Title)
		names.Available = append(names.Available, e.Name)
	}

	seeds := 0 // zero selects the default of each experiment
	c, f := cli.Subcommand("reproduce", "repeat a published experiment", help, func(c *cobra.Command) error {
		if c.Flags().NArg() != 1 {
			return cli.Usagef("reproduce needs the name of one experiment; available: %s", names.Help())
		}
		name, err := names.Find(c.Flags().Arg(0))
		if err != nil {
			return cli.Usagef("%w", err)
		}
		tooFew := c.Flags().Changed("seeds") && seeds < 1
		if tooFew || seeds > maxSeeds {
			return cli.Usagef("--seeds %d: want 1 to %d", seeds, maxSeeds)
		}
		return reproduce(c.OutOrStdout(), name, seeds)
	})

	c.Use = "reproduce NAME [flags]"
	c.Args = cobra.ArbitraryArgs
	c.ValidArgsFunction = names.Complete
	f.Add("", "seeds", "N", "", "number of random workloads; the default depends on the experiment",
		cli.Into(&seeds, cli.Int), cli.NoCompletion)
	return c
}

// reproduce runs the experiments that name selects: one, those of Blox, or all.
func reproduce(w io.Writer, name string, seeds int) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()

	for _, e := range experiment.All {
		inBloxGroup := name == "blox" && strings.HasPrefix(e.Name, name)
		selected := name == "all" || inBloxGroup || e.Name == name
		if !selected {
			continue
		}

		if seeds > 1 && e.Seeds == 1 {
			notes.AddItem("ignoring --seeds: there is only one workload in ", e.Name, "")
		}

		trials := cmp.Or(seeds, e.Seeds)
		progress := cli.StartProgress(os.Stderr, e.Name, trials)
		figures, err := e.Run(ctx, trials, func() { progress.Add(1) })
		progress.Stop()
		if err != nil {
			return err
		}
		if err := e.Write(w, figures); err != nil {
			return err
		}
	}
	return nil
}
