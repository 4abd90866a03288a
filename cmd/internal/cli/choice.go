package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// Choice is the set of names that an enumerated flag accepts.
type Choice struct {
	Noun      string
	Available []string
	Aliases   map[string]string // maps alternative spellings to available names
}

// Find resolves aliases and returns the canonical name. The error lists the valid names.
func (c Choice) Find(name string) (string, error) {
	if canonical := c.Aliases[name]; canonical != "" {
		name = canonical
	}
	if slices.Contains(c.Available, name) {
		return name, nil
	}

	known := slices.Concat(c.Available, slices.Sorted(maps.Keys(c.Aliases)))
	guess := DidYouMean(Suggestions(name, known))
	return "", fmt.Errorf("unknown %s %q%s; available: %s", c.Noun, name, guess, strings.Join(c.Available, ", "))
}

// List parses a comma-separated list of names. "all" selects every name.
func (c Choice) List(text string) ([]string, error) {
	var names []string
	for word := range strings.SplitSeq(text, ",") {
		if word == "all" {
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
