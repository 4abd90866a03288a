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
	section := func(title, text string) {
		if text = strings.Trim(text, "\n"); text != "" {
			fmt.Fprintf(&b, "\n%s\n%s\n", title, text)
		}
	}
	fmt.Fprintln(&b, c.Long)
	if c.Runnable() {
		usage := "  " + c.UseLine()
		if !c.HasParent() {
			usage += fmt.Sprintf("\n  %[1]s COMMAND -h\n  %[1]s --version", c.Name())
		}
		section("Usage", usage)
	}
	section("Examples", indented(c.Example))
	var commands strings.Builder
	for _, sub := range c.Commands() {
		fmt.Fprintf(&commands, "  %-*s  %s\n", c.Commands()[0].NamePadding(), sub.Name(), sub.Short)
	}
	section("Commands", commands.String())
	for _, g := range GroupsOf(c) {
		if g.Title != c.Annotations[HiddenGroup] {
			section(g.Title, usageOf(g))
		}
	}
	if shown := c.Annotations[ShowGroup]; shown != "" {
		for _, g := range GroupsOf(c.Root()) {
			if g.Title == shown {
				section(g.Title, usageOf(g))
			}
		}
	}
	if !c.HasParent() {
		section("Exit status", indented(c.Annotations[ExitStatus]))
	}
	return b.String()
}

// ranksFlag matches pflag's rendering of -np with two dashes.
var ranksFlag = regexp.MustCompile(`(?m)^      --np (\S+)`)

// usageOf formats the flags of a group.
func usageOf(g FlagGroup) string {
	return ranksFlag.ReplaceAllString(g.Flags.FlagUsagesWrapped(Columns), "  -np $1     ")
}

func indented(text string) string {
	if text == "" {
		return ""
	}
	return "  " + strings.ReplaceAll(text, "\n", "\n  ")
}
