package cli

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
)

// Columns is how wide help is: that of a terminal that nobody has resized.
const Columns = 80

// Annotations of commands that help reads.
const (
	ExitStatus  = "exit status" // of the root: what the exit status means
	HiddenGroup = "elsewhere"   // of the root: a group of flags that help shows with another command
	ShowGroup   = "shows"       // of that command: the group
)

// HelpText is what help prints about c.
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

// ranksFlag finds -np in help, where pflag gives it two dashes.
var ranksFlag = regexp.MustCompile(`(?m)^      --np (\S+)`)

// usageOf lists the flags of a group.
func usageOf(g FlagGroup) string {
	return ranksFlag.ReplaceAllString(g.Flags.FlagUsagesWrapped(Columns), "  -np $1     ")
}

func indented(text string) string {
	if text == "" {
		return ""
	}
	return "  " + strings.ReplaceAll(text, "\n", "\n  ")
}
