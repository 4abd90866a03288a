package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// Suggestions returns the names that start with word or are within a small edit distance of it.
func Suggestions(word string, names []string) []string {
	if word == "" { // a prefix of every name
		return nil
	}

	// Cobra exposes its edit-distance search only for subcommand names.
	c := &cobra.Command{}
	for _, name := range names {
		c.AddCommand(&cobra.Command{Use: name, Run: func(*cobra.Command, []string) {}})
	}

	maxDistance := 2
	if len(word) < 3 {
		maxDistance = 1
	}
	// Widen the search step by step, so that only the closest names are returned.
	for distance := 1; distance <= maxDistance; distance++ {
		c.SuggestionsMinimumDistance = distance
		if near := c.SuggestionsFor(word); len(near) > 0 {
			return near
		}
	}
	return nil
}

// DidYouMean formats suggestions for an error message. It returns "" if names is empty.
func DidYouMean(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf(" (did you mean %s?)", strings.Join(names, " or "))
}
