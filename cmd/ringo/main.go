// Command ringo operates the jobs of programs that use Ringo. It launches their ranks, serves their
// rendezvous store, diagnoses them, checks the cluster, and asks its scheduler for nearby nodes.
//
//	ringo run -np 4 --restarts 3 ./train
//	ringo status --watch
//	srun -N 4 --ntasks-per-node 8 ringo doctor
//
// Run ringo -h for details. The benchmark is a separate command, arbench, so that a production job does not
// need it.
package main

import (
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/launch"
)

// Text shared by the help output and the man page.
const (
	about = `Launch, diagnose and place jobs that use the Ringo library.

To measure collectives, use arbench. To simulate schedulers, use ringsim.`

	examples = `ringo run -np 4 --restarts 3 ./train        # 4 ranks on this host
ringo run --hosts a,b,c ./train             # a rank on each of 3 hosts
ringo status --watch                        # why a job is slow or stuck
srun -N 4 --ntasks-per-node 8 ringo doctor  # check a cluster`

	exitStatus = `0  success
1  the command failed, or status or doctor found a problem
2  invalid command line or environment
ringo run exits with the status of the rank that caused the job to fail.`
)

func main() {
	args := os.Args[1:]
	if status, isChild := launch.RunChild(args); isChild {
		os.Exit(status)
	}
	slog.SetDefault(slog.New(slog.NewTextHandler(os.Stderr, nil)))

	root := newRoot(args)
	root.SetArgs(cli.NormalizeDashes(root, args))
	os.Exit(cli.Finish("ringo", root.Execute()))
}

// newRoot returns the root command with all subcommands. args is the command line, from which run and
// doctor take the arguments of the ranks that they launch.
func newRoot(args []string) *cobra.Command {
	root := &cobra.Command{
		Use:           "ringo",
		Short:         "operate jobs that use collective communication",
		Long:          about,
		Example:       examples,
		Version:       cli.VersionLine("ringo"),
		Annotations:   map[string]string{cli.ExitStatus: exitStatus},
		Args:          cli.NoArguments,
		RunE:          cli.PrintHelp,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	cli.Advise(root, "to launch a program, use ringo run", "n", "np", "nproc-per-node", "H", "host", "hosts", "hostfile")
	cli.AcceptUnderscores(root)
	root.AddCommand(
		launch.Command(args),
		storeCommand(),
		statusCommand(),
		viewCommand(),
		doctorCommand(args),
		devicesCommand(),
		hintCommand(),
		cli.ManCommand("ringo"),
	)
	cli.Configure(root, args)
	return root
}
