package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// newRoot returns the root command with all subcommands. args is the command line, which is passed
// on to the ranks that arbench launches.
func newRoot(args []string) *cobra.Command {
	root, o := measureCommand()
	root.RunE = func(c *cobra.Command, _ []string) error {
		if err := o.complete(c.Flags().Changed); err != nil {
			return err
		}
		status := runBenchmark(o, args)
		if status != cli.OK {
			return cli.Status(status)
		}
		return nil
	}
	root.Args = func(c *cobra.Command, stray []string) error {
		return rejectStray(c, args, stray)
	}

	ncclTestsTopic := &cobra.Command{
		Use:         "nccl-tests",
		Short:       "compatibility with nccl-tests command lines",
		Long:        ncclTestsHelp,
		Annotations: map[string]string{cli.ShowGroup: compatGroup},
	}
	root.AddCommand(planCommand(), tuneCommand(), compareCommand(), versusCommand(), viewCommand(),
		cli.ManCommand("arbench"), ncclTestsTopic)
	cli.Configure(root, args)
	adviseOnCollectiveAsCommand(root, args)
	return root
}

// adviseOnCollectiveAsCommand answers "arbench all_reduce_perf", since nccl-tests has a program for each collective.
func adviseOnCollectiveAsCommand(root *cobra.Command, args []string) {
	if len(args) == 0 {
		return
	}
	if name, err := collectives.Find(args[0]); err == nil {
		root.Args = func(*cobra.Command, []string) error {
			return cli.Usagef("unknown command %q; select a collective with -C, as in: arbench -C %s", args[0], name)
		}
	}
}

// measureCommand returns the root command without subcommands, and the options its flags set.
func measureCommand() (*cobra.Command, *options) {
	c := &cobra.Command{
		Use:               "arbench [flags]",
		Short:             "benchmark and validate collective operations",
		Long:              arbenchHelp,
		Example:           examples,
		Annotations:       map[string]string{cli.ExitStatus: exitStatus, cli.HiddenGroup: compatGroup},
		Version:           cli.VersionLine("arbench"),
		Args:              cli.NoArguments,
		ValidArgsFunction: cli.NoCompletion,
		SilenceErrors:     true,
		SilenceUsage:      true,
	}
	cli.RunsAsRank(c, "arbench")
	cli.AcceptUnderscores(c)
	c.Flags().SortFlags = false

	o := defaults()
	o.declare(&cli.Flags{Command: c})
	return c, o
}

// rejectStray returns a usage error if the command line args has positional arguments, which stray
// lists. The error suggests what the user probably meant.
func rejectStray(c *cobra.Command, args, stray []string) error {
	if list := suggestList(c, args, stray); list != "" {
		return cli.Usagef("multiple values must be separated by commas: %s", list)
	}
	return cli.NoArguments(c, stray)
}

// suggestList returns the corrected flag if the stray arguments look like a space-separated list,
// for example "-d half,float" for "-d half float". Otherwise it returns "".
func suggestList(c *cobra.Command, args, stray []string) string {
	if len(stray) == 0 {
		return ""
	}

	// The flag has consumed the first value, so the first stray argument is the second value.
	second := slices.Index(args, stray[0])
	if second < 2 {
		return ""
	}
	flag := args[second-2]
	if !isListFlag(c, flag) {
		return ""
	}

	values := args[second-1:]
	if end := slices.IndexFunc(values, isFlag); end >= 0 {
		values = values[:end]
	}
	return flag + " " + strings.Join(values, ",")
}

func isFlag(arg string) bool { return strings.HasPrefix(arg, "-") }

// isListFlag reports whether arg, such as "-d", is a flag of c that takes a comma-separated list.
func isListFlag(c *cobra.Command, arg string) bool {
	if !isFlag(arg) {
		return false
	}

	name := strings.TrimLeft(arg, "-")
	flag := c.Flags().Lookup(name)
	if len(name) == 1 {
		flag = c.Flags().ShorthandLookup(name)
	}
	return flag != nil && flag.Value.Type() == "LIST"
}

// Text shared by the help output and the man page.
const (
	arbenchHelp = `Benchmark collective operations and validate every element of their results.

By default arbench launches -np ranks on this host. Under ringo run, torchrun,
mpirun, srun or a Kubernetes indexed Job it runs as a single rank.

For each size it reports the out-of-place and in-place time, algorithm bandwidth
(algbw), bus bandwidth (busbw) and number of wrong elements, like nccl-tests.
The time is the mean per iteration on the slowest rank, and algbw is the size
divided by it, in 10^9 bytes per second. On P ranks, busbw is algbw times
2(P-1)/P for allreduce, 1 for broadcast, reduce, scan and sends, and (P-1)/P
for the other collectives.

To launch or diagnose your own programs, use the ringo command.`

	examples = `arbench -np 8 -b 4 -e 1G -f 2 -d bfloat16      # 8 local ranks
arbench -C allgather,broadcast -J result.json --plot busbw.svg
arbench -np 2 -C sendrecv,pingpong -b 4        # point-to-point
mpirun -np 4 arbench -b 1M -e 256M             # one rank per process
ringo run --hosts a,b,c arbench                # 3 hosts, over ssh`

	exitStatus = `0  success
1  a rank failed, validation failed, or bus bandwidth was below --min-busbw
2  invalid command line or environment`
)
