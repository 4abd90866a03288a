package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Subcommand returns a command without positional arguments, and the Flags for declaring its flags.
func Subcommand(name, short, long string, run func(c *cobra.Command) error) (*cobra.Command, *Flags) {
	c := &cobra.Command{Use: name + " [flags]", Short: short, Long: long, Args: NoArguments, ValidArgsFunction: NoCompletion,
		RunE: func(c *cobra.Command, _ []string) error { return run(c) }}
	c.Flags().SortFlags = false
	return c, &Flags{Command: c, Group: "Flags"}
}

// NoArguments rejects positional arguments. On the root command it suggests similar subcommands.
func NoArguments(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var guess string
	if !c.HasParent() {
		guess = DidYouMean(Suggestions(args[0], commandNames(c)))
	}
	return Usagef("unexpected argument %q%s; flags begin with a dash and lists are comma-separated (see %s -h)",
		args[0], guess, c.CommandPath())
}

// commandNames returns the names of c's visible subcommands.
func commandNames(c *cobra.Command) (names []string) {
	for _, c := range c.Commands() {
		if !c.Hidden {
			names = append(names, c.Name())
		}
	}
	return names
}

// flagError converts a pflag error to a usage error that names the flag and suggests corrections.
func flagError(c *cobra.Command, err error, args []string) error {
	similar := func(word string) (flags []string) {
		var names []string
		c.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
		for _, name := range Suggestions(word, names) {
			flags = append(flags, LongForm(name))
		}
		return flags
	}
	unknown := func(word string) error {
		dashes := "--"
		if len(word) == 1 || slices.Contains(args, "-"+word) {
			dashes = "-"
		}
		return Usagef("unknown flag %s%s%s; see %s -h", dashes, word, DidYouMean(similar(word)), c.CommandPath())
	}
	var value *pflag.InvalidValueError
	var none *pflag.ValueRequiredError
	var other *pflag.NotExistError
	switch {
	case errors.As(err, &value):
		f := value.GetFlag()
		if word := f.Shorthand + value.GetValue(); slices.Contains(args, "-"+word) && similar(word) != nil {
			return unknown(word) // treat -nq as a typo for -np, not as -n q
		}
		return Usagef("%s %s: %w", flagName(f), value.GetValue(), value.Unwrap())
	case errors.As(err, &none):
		return Usagef("%s requires a value: %s", flagName(none.GetFlag()), none.GetFlag().Value.Type())
	case errors.As(err, &other) && other.GetSpecifiedShortnames() != "":
		return unknown(other.GetSpecifiedShortnames())
	case errors.As(err, &other):
		return unknown(other.GetSpecifiedName())
	}
	return Usagef("%w; see %s -h", err, c.CommandPath())
}

// Configure installs the shared help, completion and error handling on root. args is the command
// line. Call it after adding all subcommands.
func Configure(root *cobra.Command, args []string) {
	root.SetVersionTemplate("{{.Version}}\n")
	root.SetHelpCommand(helpCommand())
	root.InitDefaultCompletionCmd()
	configureCompletion(root)
	root.SetHelpFunc(func(c *cobra.Command, _ []string) { _, _ = io.WriteString(c.OutOrStdout(), HelpText(c)) })
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error { return flagError(c, err, args) })
}

// PrintHelp is the RunE of a root command that does nothing without a subcommand.
func PrintHelp(c *cobra.Command, _ []string) error {
	return WriteErr(io.WriteString(c.OutOrStdout(), HelpText(c)))
}

// helpCommand returns the "help" subcommand.
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use: "help [command]", Short: "show help for a command",
		ValidArgsFunction: func(c *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return commandNames(c.Root()), cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(c *cobra.Command, args []string) error {
			target, rest, err := c.Root().Find(args)
			if err != nil || len(rest) > 0 {
				return Usagef("unknown command %q%s; see %s help",
					strings.Join(args, " "), DidYouMean(Suggestions(args[0], commandNames(c.Root()))), c.Root().Name())
			}
			return WriteErr(fmt.Fprint(c.OutOrStdout(), HelpText(target)))
		},
	}
}
