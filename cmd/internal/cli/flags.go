package cli

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Flags declares the flags of a command, group by group: in help and in the man page
// they stand below their group's title, in the order of their declaration.
type Flags struct {
	Command *cobra.Command
	Group   string
}

// groupKey is the annotation of a flag that names its group.
const groupKey = "group"

// Add declares a flag. letter may be empty. value says what the flag takes, as in SIZE;
// it is empty for a flag that takes nothing. def is the default for help to show, and
// complete what a shell offers as values.
func (f *Flags) Add(shorthand, name, value, def, usage string, set func(string) error, complete cobra.CompletionFunc) {
	v := &flagValue{placeholder: value, text: def, set: set}
	x := f.Command.Flags().VarPF(v, name, shorthand, usage)
	x.Annotations = map[string][]string{groupKey: {f.Group}}
	if value == "" {
		v.placeholder, x.NoOptDefVal = "boolfunc", "true" // the type of which help prints nothing
	}
	_ = f.Command.RegisterFlagCompletionFunc(name, complete) // fails only for a flag that is not there
}

// flagValue is a flag's value, which a function reads.
type flagValue struct {
	placeholder string
	text        string // the default, or what was given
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

// What a shell offers as values of flags that have no list of names.
var (
	NoCompletion = cobra.CompletionFunc(cobra.NoFileCompletions)
	Files        = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault)
	Dirs         = cobra.FixedCompletions(nil, cobra.ShellCompDirectiveFilterDirs)
	Images       = cobra.FixedCompletions([]string{"svg", "png"}, cobra.ShellCompDirectiveFilterFileExt)
)

// FlagGroup is what a group of flags looks like in help.
type FlagGroup struct {
	Title string
	Flags *pflag.FlagSet
}

// GroupsOf lists the groups of c's flags.
func GroupsOf(c *cobra.Command) (groups []FlagGroup) {
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if len(f.Annotations[groupKey]) == 0 {
			return // -h and --version, which help mentions elsewhere
		}
		title := f.Annotations[groupKey][0]
		if len(groups) == 0 || groups[len(groups)-1].Title != title {
			set := pflag.NewFlagSet(title, pflag.ContinueOnError)
			set.SortFlags = false
			groups = append(groups, FlagGroup{title, set})
		}
		groups[len(groups)-1].Flags.AddFlag(f)
	})
	return groups
}

// NormalizeDashes gives long names behind one dash a second one, which pflag wants: mpirun's
// users write -np 4. What pflag reads by itself stays, as -b8 and -b=8 do.
func NormalizeDashes(c *cobra.Command, args []string) []string {
	long := map[string]bool{}
	for _, c := range append(c.Commands(), c) {
		c.InitDefaultHelpFlag()
		c.InitDefaultVersionFlag()
		c.Flags().VisitAll(func(f *pflag.Flag) { long[f.Name] = len(f.Name) > 1 })
	}
	args = append([]string(nil), args...)
	for i, arg := range args {
		name, _, _ := strings.Cut(strings.TrimPrefix(arg, "-"), "=")
		if strings.HasPrefix(arg, "-") && long[strings.ReplaceAll(name, "_", "-")] {
			args[i] = "-" + arg
		}
	}
	return args
}

// flagName writes a flag as people type it.
func flagName(f *pflag.Flag) string {
	if f.Shorthand != "" {
		return "-" + f.Shorthand
	}
	return LongForm(f.Name)
}

// LongForm writes a flag's name with its dashes: one for np, as mpirun has it.
func LongForm(name string) string {
	if name == "np" {
		return "-np"
	}
	return "--" + name
}
