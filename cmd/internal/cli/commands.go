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
	c := &cobra.Command{
		Use:               name + " [flags]",
		Short:             short,
		Long:              long,
		Args:              NoArguments,
		ValidArgsFunction: NoCompletion,
		RunE:              func(c *cobra.Command, _ []string) error { return run(c) },
	}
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

// startsWithWord reports whether the command line args begins with what can only be a command name.
func startsWithWord(args []string) bool {
	return len(args) > 0 && args[0] != "" && !strings.HasPrefix(args[0], "-")
}

// unknownCommandError returns the error for a word that names no subcommand of root.
func unknownCommandError(root *cobra.Command, word string) error {
	var available []string
	guesses := Suggestions(word, commandNames(root))
	for _, sub := range root.Commands() {
		if sub.IsAvailableCommand() {
			available = append(available, sub.Name())
		}
		if slices.Contains(sub.SuggestFor, word) {
			guesses = []string{sub.Name()}
		}
	}
	return Usagef("unknown command %q%s; commands: %s (see %s -h)",
		word, DidYouMean(guesses), strings.Join(available, ", "), root.Name())
}

// commandNames returns the names of c's visible subcommands.
func commandNames(c *cobra.Command) []string {
	var names []string
	for _, sub := range c.Commands() {
		if !sub.Hidden {
			names = append(names, sub.Name())
		}
	}
	return names
}

// flagError converts a pflag error to a usage error that names the flag and suggests corrections.
func flagError(c *cobra.Command, err error, args []string) error {
	var invalidValue *pflag.InvalidValueError
	var missingValue *pflag.ValueRequiredError
	var unknown *pflag.NotExistError
	switch {
	case errors.As(err, &invalidValue):
		return invalidValueError(c, invalidValue, args)
	case errors.As(err, &missingValue):
		f := missingValue.GetFlag()
		return Usagef("%s requires a value: %s", flagName(f), f.Value.Type())
	case errors.As(err, &unknown):
		word := unknown.GetSpecifiedShortnames()
		if word == "" {
			word = unknown.GetSpecifiedName()
		}
		return unknownFlagError(c, word, args)
	}
	return Usagef("%w; see %s -h", err, c.CommandPath())
}

func invalidValueError(c *cobra.Command, err *pflag.InvalidValueError, args []string) error {
	f := err.GetFlag()

	// pflag reads -nq as -n with the value q, but it is more likely a typo for -np.
	word := f.Shorthand + err.GetValue()
	isTypo := slices.Contains(args, "-"+word) && similarFlags(c, word) != nil
	if isTypo {
		return unknownFlagError(c, word, args)
	}
	return Usagef("%s %s: %w", flagName(f), err.GetValue(), err.Unwrap())
}

// advicePrefix, followed by the name of a flag, is the key of the annotation that Advise sets.
const advicePrefix = "advice for "

// Advise makes c answer the given flags of other tools, which it does not have, with advice.
func Advise(c *cobra.Command, advice string, flags ...string) {
	if c.Annotations == nil {
		c.Annotations = map[string]string{}
	}
	for _, name := range flags {
		c.Annotations[advicePrefix+name] = advice
	}
}

// RunsAsRank makes c answer the flags of launchers. A launcher can start c, whose full name is path, as one rank
// of a job.
func RunsAsRank(c *cobra.Command, path string) {
	Advise(c, "pass it to a launcher, as in: ringo run --hosts a,b "+path, "H", "host", "hosts", "hostfile")
	Advise(c, "pass it to a launcher, as in: ringo run --nproc-per-node 4 "+path, "nproc-per-node")
}

// unknownFlagError returns the error for the flag named word, with the dashes that the user typed.
func unknownFlagError(c *cobra.Command, word string, args []string) error {
	dashes := "--"
	isShorthand := len(word) == 1 && !slices.Contains(args, "--"+word)
	if isShorthand || slices.Contains(args, "-"+word) {
		dashes = "-"
	}

	name, _, _ := strings.Cut(word, "=")
	if dashes == "-" {
		name = strings.TrimRight(name, "0123456789") // the value in -N2
	}
	if advice := c.Annotations[advicePrefix+strings.ReplaceAll(name, "_", "-")]; advice != "" {
		return Usagef("unknown flag %s%s; %s", dashes, word, advice)
	}
	return Usagef("unknown flag %s%s%s; see %s -h", dashes, word, DidYouMean(similarFlags(c, word)), c.CommandPath())
}

// similarFlags returns the long flags of c, with their dashes, whose names resemble word.
func similarFlags(c *cobra.Command, word string) []string {
	var names []string
	c.Flags().VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })

	var flags []string
	for _, name := range Suggestions(word, names) {
		flags = append(flags, LongForm(name))
	}
	return flags
}

// Configure installs the shared help, completion, check of output files and error handling on root. args
// is the command line. Call it after setting root.Args and adding all subcommands.
func Configure(root *cobra.Command, args []string) {
	root.PersistentPreRunE = CheckCommandLine
	root.SetVersionTemplate("{{.Version}}\n")
	root.AddCommand(versionCommand())
	root.SetHelpCommand(helpCommand())
	root.InitDefaultCompletionCmd()
	configureCompletion(root)
	root.SetHelpFunc(func(c *cobra.Command, _ []string) { _, _ = io.WriteString(c.OutOrStdout(), HelpText(c)) })

	// Cobra passes a command line whose first word is unknown to root, which parses the flags before
	// it checks the arguments. Either step may fail, and both must blame that word.
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if c == root && startsWithWord(args) {
			return unknownCommandError(root, args[0])
		}
		return flagError(c, err, args)
	})
	checkArguments := root.Args
	root.Args = func(c *cobra.Command, stray []string) error {
		if startsWithWord(args) {
			return unknownCommandError(root, args[0])
		}
		return checkArguments(c, stray)
	}
}

// PrintHelp is the RunE of a root command that does nothing without a subcommand.
func PrintHelp(c *cobra.Command, _ []string) error {
	return WriteErr(io.WriteString(c.OutOrStdout(), HelpText(c)))
}

// helpCommand returns the "help" subcommand.
func helpCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "help [command]",
		Short:             "show help for a command",
		ValidArgsFunction: completeHelpTopic,
		RunE:              printHelpTopic,
	}
}

func completeHelpTopic(c *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return commandNames(c.Root()), cobra.ShellCompDirectiveNoFileComp
}

func printHelpTopic(c *cobra.Command, args []string) error {
	root := c.Root()
	target, rest, err := root.Find(args)
	if err != nil || len(rest) > 0 {
		return unknownCommandError(root, strings.Join(args, " "))
	}
	return WriteErr(fmt.Fprint(c.OutOrStdout(), HelpText(target)))
}
