package cli

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
)

// Columns is the width of the help text.
const Columns = 80

// Command annotations used by HelpText.
const (
	ExitStatus  = "exit status"  // on the root: text of the "Exit status" section
	HiddenGroup = "hidden group" // on the root: flag group to omit from its help
	ShowGroup   = "show group"   // on a help topic: flag group of the root to show
)

// HelpText returns the help text of c.
func HelpText(c *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintln(&b, c.Long)
	if c.Runnable() {
		writeSection(&b, "Usage", usageLines(c))
	}
	writeSection(&b, "Examples", indented(c.Example))
	writeSection(&b, "Commands", commandList(c))
	for _, g := range shownGroups(c) {
		writeSection(&b, g.Title, usageOf(g))
	}
	if !c.HasParent() {
		writeSection(&b, "Exit status", indented(c.Annotations[ExitStatus]))
	}
	return b.String()
}

// writeSection writes a section of a help text, unless it is empty.
func writeSection(b *strings.Builder, title, text string) {
	text = strings.Trim(text, "\n")
	if text != "" {
		fmt.Fprintf(b, "\n%s\n%s\n", title, text)
	}
}

func usageLines(c *cobra.Command) string {
	usage := "  " + c.UseLine()
	if !c.HasParent() {
		usage += fmt.Sprintf("\n  %[1]s COMMAND -h\n  %[1]s --version", c.Name())
	}
	return usage
}

// commandList returns one line for each subcommand of c.
func commandList(c *cobra.Command) string {
	var b strings.Builder
	for _, sub := range c.Commands() {
		fmt.Fprintf(&b, "  %-*s  %s\n", sub.NamePadding(), sub.Name(), sub.Short)
	}
	return b.String()
}

// shownGroups returns the flag groups in the help text of c; see HiddenGroup and ShowGroup.
func shownGroups(c *cobra.Command) []FlagGroup {
	var groups []FlagGroup
	for _, g := range GroupsOf(c) {
		if g.Title != c.Annotations[HiddenGroup] {
			groups = append(groups, g)
		}
	}

	if title := c.Annotations[ShowGroup]; title != "" {
		for _, g := range GroupsOf(c.Root()) {
			if g.Title == title {
				groups = append(groups, g)
			}
		}
	}
	return groups
}

// ranksFlag matches pflag's rendering of -np with two dashes.
var ranksFlag = regexp.MustCompile(`(?m)^  (?:    |(-n, ))--np (\S+)`)

// usageOf formats the flags of a group. It spells -np with one dash, and pads it so that its
// description stays in the same column.
func usageOf(g FlagGroup) string {
	return ranksFlag.ReplaceAllStringFunc(g.Flags.FlagUsagesWrapped(Columns), func(flag string) string {
		return fmt.Sprintf("%-*s", len(flag), ranksFlag.ReplaceAllString(flag, "  ${1}-np $2"))
	})
}

func indented(text string) string {
	if text == "" {
		return ""
	}
	return "  " + strings.ReplaceAll(text, "\n", "\n  ")
}
