// Command ringsim simulates GPU cluster schedulers. See docs/guides/simulator.md.
package main

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/launch"
)

const (
	about = `Simulates a GPU cluster scheduler on a job trace or a synthetic workload.

A job's speed depends on its placement: each training step consists of
computation and a ring AllReduce over links shared with other jobs.`

	examples = `ringsim run --cluster 32x4 --generate philly --policy tiresias
ringsim run --cluster 32x4 --trace jobs.csv --policy fifo --why 17
ringsim compare --policy fifo,las --hints none,wait --seeds 5`

	exitStatus = `0  success
1  the simulation failed, some jobs can never be scheduled, or a real job failed
2  invalid arguments or input files`
)

// notes holds the caveats of all simulations of this process, which are printed after the results.
var notes cli.Notes

func main() {
	args := os.Args[1:]
	if status, isChild := launch.RunChild(args); isChild {
		os.Exit(status)
	}
	os.Exit(run(args))
}

// run executes the command and returns its exit status.
func run(args []string) int {
	root := newRoot(args)
	root.SetArgs(cli.NormalizeDashes(root, args))

	err := root.Execute()
	notes.Flush(os.Stderr)
	return cli.Finish("ringsim", err)
}

// newRoot returns the root command with all subcommands. args is the command line.
func newRoot(args []string) *cobra.Command {
	root := &cobra.Command{
		Use:           "ringsim",
		Short:         "simulate GPU cluster schedulers",
		Long:          about,
		Example:       examples,
		Version:       cli.VersionLine("ringsim"),
		Annotations:   map[string]string{cli.ExitStatus: exitStatus},
		Args:          cli.NoArguments,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE:          cli.PrintHelp,
	}
	root.AddCommand(runCommand(), compareCommand(), viewCommand(), deployCommand(), policiesCommand(), reproduceCommand(),
		cli.ManCommand("ringsim"))

	cli.Configure(root, args)
	return root
}
