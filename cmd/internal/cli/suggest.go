package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// Suggestions lists those of names that word is a misspelling or the beginning of.
func Suggestions(word string, names []string) []string {
	if word == "" { // the beginning of all
		return nil
	}
	// cobra compares spellings, but only with those of its commands.
	c := &cobra.Command{}
	for _, name := range names {
		c.AddCommand(&cobra.Command{Use: name, Run: func(*cobra.Command, []string) {}})
	}
	maxDistance := 2
	if len(word) < 3 {
		maxDistance = 1
	}
	for c.SuggestionsMinimumDistance = 1; c.SuggestionsMinimumDistance <= maxDistance; c.SuggestionsMinimumDistance++ {
		if near := c.SuggestionsFor(word); len(near) > 0 {
			return near
		}
	}
	return nil
}

// DidYouMean asks whether one of names was meant; without names it is empty.
func DidYouMean(names []string) string {
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf(" (did you mean %s?)", strings.Join(names, " or "))
}
