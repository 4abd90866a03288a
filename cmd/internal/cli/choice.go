package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// Choice is what a flag takes whose value is one of a few names, or several of them.
type Choice struct {
	Noun      string
	Available []string
	Aliases   map[string]string // other programs' names for available ones
}

// Find returns the available name that is meant, or says what there is.
func (c Choice) Find(name string) (string, error) {
	if other := c.Aliases[name]; other != "" {
		name = other
	}
	if slices.Contains(c.Available, name) {
		return name, nil
	}
	known := slices.Concat(c.Available, slices.Sorted(maps.Keys(c.Aliases)))
	return "", fmt.Errorf("there is no %s %q%s; available: %s", c.Noun, name, DidYouMean(Suggestions(name, known)), strings.Join(c.Available, ", "))
}

// List reads names separated by commas; all stands for every one.
func (c Choice) List(text string) (names []string, err error) {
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

// Help lists the names for the usage of a flag.
func (c Choice) Help() string { return strings.Join(c.Available, " ") }

// Complete offers the names.
func (c Choice) Complete(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return c.Available, cobra.ShellCompDirectiveNoFileComp
}

// CompleteList offers the names behind those that are there already.
func (c Choice) CompleteList(_ *cobra.Command, _ []string, typed string) (completions []string, _ cobra.ShellCompDirective) {
	before := typed[:strings.LastIndexByte(typed, ',')+1]
	for _, name := range append(slices.Clone(c.Available), "all") {
		completions = append(completions, before+name)
	}
	return completions, cobra.ShellCompDirectiveNoFileComp
}
