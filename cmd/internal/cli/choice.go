package cli

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// Choice is the set of names that an enumerated flag accepts.
type Choice struct {
	Noun      string
	Available []string

	// The keys of both maps are folded; see [Choice.Find].
	Aliases map[string]string // maps other words for the same thing to available names
	Advice  map[string]string // says what to use instead of a name that only other tools have
}

// Find returns the available name that the user means. It ignores case, separators, and the prefixes and
// suffixes of other libraries, so that all_reduce, ncclAllReduce and MPI_Allreduce are all allreduce. The
// error lists the valid names.
func (c Choice) Find(name string) (string, error) {
	if slices.Contains(c.Available, name) {
		return name, nil
	}

	// The whole name comes first, because a library may have its own meaning for a word.
	bare := fold(libraryAffixes.ReplaceAllString(name, ""))
	for _, word := range []string{fold(name), bare} {
		word = cmp.Or(fold(c.Aliases[word]), word)
		if i := slices.IndexFunc(c.Available, func(a string) bool { return fold(a) == word }); i >= 0 {
			return c.Available[i], nil
		}
	}

	hint := DidYouMean(c.similar(name, bare))
	if advice := c.Advice[bare]; advice != "" {
		hint = " (" + advice + ")"
	}
	return "", fmt.Errorf("unknown %s %q%s; available: %s", c.Noun, name, hint, c.Help())
}

// libraryAffixes matches what PyTorch, NCCL, nccl-tests and MPI add to a name, as in dist.ReduceOp.SUM, ncclSum,
// all_reduce_perf and MPI_INT32_T.
var libraryAffixes = regexp.MustCompile(`(?i)^((torch|dist|distributed|reduceop)\.)+|^(nccl|mpi_)|_(perf|t)$`)

// separator matches an underscore or a dash after a word, and so not the sign of a number.
var separator = regexp.MustCompile(`([a-z0-9])[_-]`)

// fold returns name in lower case and without separators.
func fold(name string) string { return separator.ReplaceAllString(strings.ToLower(name), "$1") }

// similar returns the available names that resemble name or, if there are none, also the aliases that resemble
// its bare form.
func (c Choice) similar(name, bare string) []string {
	if names := Suggestions(name, c.Available); names != nil {
		return names
	}

	known := slices.Clone(c.Available)
	for _, alias := range slices.Sorted(maps.Keys(c.Aliases)) {
		if slices.Contains(c.Available, c.Aliases[alias]) {
			known = append(known, alias)
		}
	}
	return Suggestions(bare, known)
}

// List parses a comma-separated list of names. "all" selects every name.
func (c Choice) List(text string) ([]string, error) {
	var names []string
	for word := range strings.SplitSeq(text, ",") {
		if fold(word) == "all" {
			return c.Available, nil
		}
		name, err := c.Find(word)
		if err != nil {
			return nil, err
		}
		names = append(names, name)
	}
	return names, nil
}

// Help returns the names for use in a flag's usage text.
func (c Choice) Help() string { return strings.Join(c.Available, ", ") }

// Complete is the shell completion function for a single name.
func (c Choice) Complete(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return c.Available, cobra.ShellCompDirectiveNoFileComp
}

// CompleteList is the shell completion function for a comma-separated list of names.
func (c Choice) CompleteList(_ *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
	// A completion replaces the whole word, so it must repeat the list up to the last comma.
	earlierNames := typed[:strings.LastIndexByte(typed, ',')+1]

	var completions []string
	for _, name := range append(slices.Clone(c.Available), "all") {
		completions = append(completions, earlierNames+name)
	}
	return completions, cobra.ShellCompDirectiveNoFileComp
}
