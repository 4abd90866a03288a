package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Flags declares the flags of a command. The help text lists each flag under the Group that
// was set when it was added, in declaration order.
type Flags struct {
	Command *cobra.Command
	Group   string
}

// groupKey is the flag annotation that holds the group title.
const groupKey = "group"

// Add declares a flag. shorthand may be empty. value is the placeholder shown in help, such as
// SIZE, or empty for a boolean flag. def is the default shown in help; it is not passed to set.
// complete provides shell completion of the value.
func (f *Flags) Add(shorthand, name, value, def, usage string, set func(string) error, complete cobra.CompletionFunc) {
	v := &flagValue{placeholder: value, text: def, set: set}
	flag := f.Command.Flags().VarPF(v, name, shorthand, usage)
	flag.Annotations = map[string][]string{groupKey: {f.Group}}
	if value == "" {
		v.placeholder = "boolfunc" // pflag prints no placeholder for this type
		flag.NoOptDefVal = "true"
	}

	_ = f.Command.RegisterFlagCompletionFunc(name, complete) // fails only for an undeclared flag
}

// flagValue is a pflag.Value backed by a setter function.
type flagValue struct {
	placeholder string
	text        string // the default until Set is called
	set         func(string) error
}

// Set implements pflag.Value.
func (v *flagValue) Set(text string) error {
	v.text = text
	return v.set(text)
}

// String implements pflag.Value.
func (v *flagValue) String() string { return v.text }

// Type implements pflag.Value.
func (v *flagValue) Type() string { return v.placeholder }

// Completion functions for flags that are not enumerations.
var (
	NoCompletion = cobra.CompletionFunc(cobra.NoFileCompletions)
	Files        = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
	Dirs         = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	Images       = cobra.FixedCompletions([]string{"svg", "png"}, cobra.ShellCompDirectiveFilterFileExt)
)

// FlagGroup is a titled section of flags in the help text.
type FlagGroup struct {
	Title string
	Flags *pflag.FlagSet
}

// GroupsOf returns c's flag groups in declaration order.
func GroupsOf(c *cobra.Command) []FlagGroup {
	var groups []FlagGroup
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if len(f.Annotations[groupKey]) == 0 {
			return // -h and --version appear under Usage
		}

		title := f.Annotations[groupKey][0]
		startsGroup := len(groups) == 0 || groups[len(groups)-1].Title != title
		if startsGroup {
			set := pflag.NewFlagSet(title, pflag.ContinueOnError)
			set.SortFlags = false
			groups = append(groups, FlagGroup{title, set})
		}
		groups[len(groups)-1].Flags.AddFlag(f)
	})
	return groups
}

// FirstSet returns the first flag of c's named group that is on the command line, with its dashes, or
// "" if there is none.
func FirstSet(c *cobra.Command, group string) string {
	first := ""
	c.Flags().VisitAll(func(f *pflag.Flag) {
		inGroup := slices.Contains(f.Annotations[groupKey], group)
		if first == "" && inGroup && f.Changed {
			first = flagName(f)
		}
	})
	return first
}

// AcceptUnderscores lets the flags of root and its subcommands be spelled with underscores, as in
// nccl-tests' --warmup_iters. Call it before declaring the flags of root.
func AcceptUnderscores(root *cobra.Command) {
	root.SetGlobalNormalizationFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		return pflag.NormalizedName(strings.ReplaceAll(name, "_", "-"))
	})
}

// NormalizeDashes returns a copy of args in which single-dash long flags, such as mpirun's -np,
// have the two dashes that pflag requires. Shorthand forms such as -b8 and -b=8 are unchanged.
func NormalizeDashes(c *cobra.Command, args []string) []string {
	isLong := longFlagNames(c)
	normalized := append([]string(nil), args...)
	for i, arg := range args {
		// An argument with two dashes keeps one here, and so matches no name.
		flag, hasDash := strings.CutPrefix(arg, "-")
		name, _, _ := strings.Cut(flag, "=")
		name = strings.ReplaceAll(name, "_", "-")
		if hasDash && isLong[name] {
			normalized[i] = "-" + arg
		}
	}
	return normalized
}

// longFlagNames returns the flag names of root and its subcommands that have several letters. It includes
// those of [Advise], or pflag would read mpirun's -host as -h -o -s -t.
func longFlagNames(root *cobra.Command) map[string]bool {
	isLong := map[string]bool{}
	for _, c := range append(root.Commands(), root) {
		// Cobra would declare --help and --version only when it executes c.
		c.InitDefaultHelpFlag()
		c.InitDefaultVersionFlag()
		c.Flags().VisitAll(func(f *pflag.Flag) { isLong[f.Name] = len(f.Name) > 1 })
		for key := range c.Annotations {
			if name, ok := strings.CutPrefix(key, advicePrefix); ok {
				isLong[name] = len(name) > 1
			}
		}
	}
	return isLong
}

// flagName returns the usual spelling of f, including dashes. That is the shortest one, except for -np.
func flagName(f *pflag.Flag) string {
	if f.Shorthand != "" && f.Name != "np" {
		return "-" + f.Shorthand
	}
	return LongForm(f.Name)
}

// LongForm returns the long flag name with its dashes. np gets a single dash, as in mpirun.
func LongForm(name string) string {
	if name == "np" {
		return "-np"
	}
	return "--" + name
}
