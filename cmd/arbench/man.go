package main

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/cpuguy83/go-md2man/v2/md2man"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// manCommand returns the "man" subcommand.
func manCommand() *cobra.Command {
	c, _ := cli.Subcommand("man", "print the man page", "Print the man page in roff format. View it with: arbench man | man -l -",
		func(c *cobra.Command) error {
			return cli.WriteErr(c.OutOrStdout().Write(md2man.Render([]byte(manPage(c.Root())))))
		})
	return c
}

// manPage generates the man page in Markdown from the help text of root and its subcommands.
func manPage(root *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%% \"ARBENCH\" \"1\" %q %q \"User Commands\"\n",
		time.Now().Format(time.DateOnly), cli.ProgramName("arbench"))
	fmt.Fprintf(&b, "# NAME\n%s - %s\n# SYNOPSIS\n**arbench** [*flags*]\n\n**arbench** *command* [*flags*]\n# "+
		"DESCRIPTION\n%s\n", root.Name(), root.Short, escaped(root.Long))
	for _, g := range cli.GroupsOf(root) {
		if g.Title != compatGroup {
			manFlags(&b, strings.ToUpper(g.Title), g)
		}
	}
	b.WriteString("# COMMANDS\n")
	for _, c := range root.Commands() {
		if c.Name() == "completion" || c.Name() == "help" || c.Name() == "nccl-tests" {
			continue
		}
		fmt.Fprintf(&b, "## %s\n%s\n\n", escaped(strings.TrimPrefix(c.UseLine(), "arbench ")), manText(c.Long))
		for _, g := range cli.GroupsOf(c) {
			manFlags(&b, "", g)
		}
	}
	for _, g := range cli.GroupsOf(root) {
		if g.Title == compatGroup {
			manFlags(&b, strings.ToUpper(g.Title), g)
		}
	}
	fmt.Fprintf(&b, "# EXIT STATUS\n```\n%s\n```\n# EXAMPLES\n```\n%s\n```\n", exitStatus, examples)
	return b.String()
}

// manFlags writes the flags of a group.
func manFlags(b *strings.Builder, title string, g cli.FlagGroup) {
	if title != "" {
		fmt.Fprintf(b, "# %s\n", title)
	}
	g.Flags.VisitAll(func(f *pflag.Flag) {
		if f.Shorthand != "" {
			fmt.Fprintf(b, "**-%s**, ", f.Shorthand)
		}
		fmt.Fprintf(b, "**%s**", cli.LongForm(f.Name))
		if f.NoOptDefVal == "" {
			fmt.Fprintf(b, " *%s*", f.Value.Type())
		}
		fmt.Fprintf(b, "\n: %s", escaped(f.Usage))
		if f.DefValue != "" && f.DefValue != "0" {
			fmt.Fprintf(b, " (default %s)", f.DefValue)
		}
		b.WriteString("\n\n")
	})
}

// escaped escapes Markdown metacharacters in text.
func escaped(text string) string {
	return strings.NewReplacer("*", `\*`, "_", `\_`, "[", `\[`, "<", `\<`, "`", "\\`", "|", `\|`).Replace(text)
}

// indentedBlock matches consecutive indented lines, such as a table in a help text.
var indentedBlock = regexp.MustCompile(`(\n  .*)+`)

// manText converts a help text to Markdown, preserving the layout of indented blocks.
func manText(text string) string {
	block := indentedBlock.FindStringIndex(text)
	if block == nil {
		return escaped(text)
	}
	return escaped(text[:block[0]]) + "\n\n```" + text[block[0]:block[1]] + "\n```\n" + manText(text[block[1]:])
}
