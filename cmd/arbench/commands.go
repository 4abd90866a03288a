package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// newRoot is the command arbench, which measures, with all others below it. args are the
// command line: the ranks are started with the same one.
func newRoot(args []string) *cobra.Command {
	root, o := measureCommand()
	root.RunE = func(c *cobra.Command, _ []string) error {
		if err := o.complete(c.Flags().Changed); err != nil {
			return err
		}
		if s := runBenchmark(o, args); s != cli.OK {
			return cli.Status(s)
		}
		return nil
	}
	root.Args = func(c *cobra.Command, stray []string) error {
		if list := suggestList(c, args, stray); list != "" {
			return cli.Usagef("several values are separated by commas: %s", list)
		}
		return cli.NoArguments(c, stray)
	}
	root.AddCommand(execCommand(args), planCommand(), explainCommand(), hintCommand(), devicesCommand(), tuneCommand(), compareCommand(), versusCommand(), manCommand(),
		&cobra.Command{Use: "nccl-tests", Short: "which of nccl-tests' command lines run, and how", Long: ncclTestsHelp, Annotations: map[string]string{cli.ShowGroup: compatGroup}})
	cli.Configure(root, args)
	return root
}

// measureCommand is arbench without its subcommands, and the options that its flags fill.
func measureCommand() (*cobra.Command, *options) {
	c := &cobra.Command{
		Use:         "arbench [flags]",
		Short:       "measure collectives and check every element of their results",
		Long:        arbenchHelp,
		Example:     examples,
		Annotations: map[string]string{cli.ExitStatus: exitStatus, cli.HiddenGroup: compatGroup},
		Version:     cli.VersionLine("arbench"),
		Args:        cli.NoArguments, ValidArgsFunction: cli.NoCompletion, SilenceErrors: true, SilenceUsage: true,
	}
	c.SetGlobalNormalizationFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName { // nccl-tests has --warmup_iters
		return pflag.NormalizedName(strings.ReplaceAll(name, "_", "-"))
	})
	c.Flags().SortFlags = false
	o := defaults()
	o.declare(&cli.Flags{Command: c})
	return c, o
}

// suggestList writes -d half float as -d half,float, if stray arguments are among args because
// somebody wrote a flag's values like that.
func suggestList(c *cobra.Command, args, stray []string) string {
	if len(stray) == 0 {
		return ""
	}
	first := slices.Index(args, stray[0])
	if first < 2 {
		return ""
	}
	flag, values := args[first-2], args[first-1:]
	if end := slices.IndexFunc(values, func(v string) bool { return strings.HasPrefix(v, "-") }); end >= 0 {
		values = values[:end]
	}
	name := strings.TrimLeft(flag, "-")
	f := c.Flags().Lookup(name)
	if len(name) == 1 {
		f = c.Flags().ShorthandLookup(name)
	}
	if f == nil || f.Value.Type() != "LIST" || !strings.HasPrefix(flag, "-") {
		return ""
	}
	return flag + " " + strings.Join(values, ",")
}
