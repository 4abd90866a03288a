// Command ringsim simulates clusters, jobs and schedulers.
package main

import (
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

const (
	about = `Simulates a cluster, its jobs and its scheduler, and says what following
placement hints is worth.

How fast a job goes follows from where its ranks are: a step takes its
computation, and an AllReduce on the links that they share with others.`

	examples = `ringsim run --cluster 32x4 --generate philly --policy tiresias
ringsim run --cluster 32x4 --trace jobs.csv --policy fifo --why 17
ringsim compare --policy fifo,las --hints none,order --seeds 5`

	exitStatus = `0  the simulation has ended
1  it has failed, or jobs are left that can never run
2  the command line makes no sense`
)

func main() { os.Exit(run(os.Args[1:])) }

// run is main with an exit status.
func run(args []string) int {
	root := &cobra.Command{Use: "ringsim", Short: "simulate clusters, jobs and schedulers", Long: about, Example: examples, Version: cli.VersionLine("ringsim"),
		Annotations: map[string]string{cli.ExitStatus: exitStatus}, Args: cli.NoArguments, SilenceErrors: true, SilenceUsage: true,
		RunE: func(c *cobra.Command, _ []string) error {
			return cli.WriteErr(io.WriteString(c.OutOrStdout(), cli.HelpText(c)))
		}}
	root.AddCommand(runCommand(), compareCommand(), policiesCommand())
	cli.Configure(root, args)
	root.SetArgs(cli.NormalizeDashes(root, args))
	return cli.Finish("ringsim", root.Execute())
}
