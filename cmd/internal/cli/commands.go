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

// Subcommand is a command that takes no arguments besides the flags that declare adds.
func Subcommand(name, short, long string, run func(c *cobra.Command) error) (*cobra.Command, *Flags) {
	c := &cobra.Command{Use: name + " [flags]", Short: short, Long: long, Args: NoArguments, ValidArgsFunction: NoCompletion,
		RunE: func(c *cobra.Command, _ []string) error { return run(c) }}
	c.Flags().SortFlags = false
	return c, &Flags{Command: c, Group: "Flags"}
}

// NoArguments refuses what is no flag, and guesses what was meant.
func NoArguments(c *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var guess string
	if !c.HasParent() {
		guess = DidYouMean(Suggestions(args[0], commandNames(c)))
	}
	return Usagef("unexpected argument %q%s; flags begin with a dash, several values are separated by commas, and %s -h lists all", args[0], guess, c.CommandPath())
}

// commandNames are the names of c's subcommands.
func commandNames(c *cobra.Command) (names []string) {
	for _, c := range c.Commands() {
		if !c.Hidden {
			names = append(names, c.Name())
		}
	}
	return names
}

// flagError says which flag or value of args is wrong, and what may have been meant.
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
		return Usagef("there is no flag %s%s%s; %s -h lists the flags", dashes, word, DidYouMean(similar(word)), c.CommandPath())
	}
	var value *pflag.InvalidValueError
	var none *pflag.ValueRequiredError
	var other *pflag.NotExistError
	switch {
	case errors.As(err, &value):
		f := value.GetFlag()
		if word := f.Shorthand + value.GetValue(); slices.Contains(args, "-"+word) && similar(word) != nil {
			return unknown(word) // -nq 4 is no -n with the value q
		}
		return Usagef("%s %s: %w", flagName(f), value.GetValue(), value.Unwrap())
	case errors.As(err, &none):
		return Usagef("%s needs a value: %s", flagName(none.GetFlag()), none.GetFlag().Value.Type())
	case errors.As(err, &other) && other.GetSpecifiedShortnames() != "":
		return unknown(other.GetSpecifiedShortnames())
	case errors.As(err, &other):
		return unknown(other.GetSpecifiedName())
	}
	return Usagef("%w; %s -h lists the flags", err, c.CommandPath())
}

// Configure gives a program's root command the help, the completion and the errors that all have. args are its command line. Add its subcommands
// before.
func Configure(root *cobra.Command, args []string) {
	root.SetVersionTemplate("{{.Version}}\n")
	root.SetHelpCommand(helpCommand())
	root.InitDefaultCompletionCmd()
	configureCompletion(root)
	root.SetHelpFunc(func(c *cobra.Command, _ []string) { _, _ = io.WriteString(c.OutOrStdout(), HelpText(c)) })
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error { return flagError(c, err, args) })
}

// helpCommand is "help".
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use: "help [command]", Short: "explain a command",
		ValidArgsFunction: func(c *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return commandNames(c.Root()), cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(c *cobra.Command, args []string) error {
			target, rest, err := c.Root().Find(args)
			if err != nil || len(rest) > 0 {
				return Usagef("there is no command %q%s; %s help lists them", strings.Join(args, " "), DidYouMean(Suggestions(args[0], commandNames(c.Root()))), c.Root().Name())
			}
			return WriteErr(fmt.Fprint(c.OutOrStdout(), HelpText(target)))
		},
	}
}
