package cli

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/cpuguy83/go-md2man/v2/md2man"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// ManCommand returns the "man" subcommand of program.
func ManCommand(program string) *cobra.Command {
	help := "Print the man page in roff format. View it with: " + program + " man | man -l -"
	c, _ := Subcommand("man", "print the man page", help, func(c *cobra.Command) error {
		roff := md2man.Render([]byte(manPage(c.Root())))
		return WriteErr(c.OutOrStdout().Write(roff))
	})
	return c
}

// manPage generates the man page in Markdown from the help text of root and its subcommands.
func manPage(root *cobra.Command) string {
	var b strings.Builder
	name := root.Name()
	groups := GroupsOf(root)

	today := time.Now().Format(time.DateOnly)
	fmt.Fprintf(&b, "%% %q \"1\" %q %q \"User Commands\"\n", strings.ToUpper(name), today, ProgramName(name))
	fmt.Fprintf(&b, "# NAME\n%s - %s\n", name, root.Short)
	b.WriteString("# SYNOPSIS\n")
	if len(groups) > 0 {
		fmt.Fprintf(&b, "**%s** [*flags*]\n\n", name)
	}
	fmt.Fprintf(&b, "**%s** *command* [*flags*]\n", name)
	fmt.Fprintf(&b, "# DESCRIPTION\n%s\n", escaped(root.Long))

	// The flags that the help text hides matter least, so they come after the commands.
	hidden := root.Annotations[HiddenGroup]
	for _, g := range groups {
		if g.Title != hidden {
			manFlags(&b, strings.ToUpper(g.Title), g)
		}
	}
	manCommands(&b, root)
	for _, g := range groups {
		if g.Title == hidden {
			manFlags(&b, strings.ToUpper(g.Title), g)
		}
	}

	fmt.Fprintf(&b, "# EXIT STATUS\n```\n%s\n```\n", root.Annotations[ExitStatus])
	fmt.Fprintf(&b, "# EXAMPLES\n```\n%s\n```\n", root.Example)
	return b.String()
}

// manCommands writes the subcommands of root, except for cobra's own and for help topics.
func manCommands(b *strings.Builder, root *cobra.Command) {
	b.WriteString("# COMMANDS\n")
	for _, c := range root.Commands() {
		if c.Name() == "completion" || c.Name() == "help" || c.IsAdditionalHelpTopicCommand() {
			continue
		}
		usage := strings.TrimPrefix(c.UseLine(), root.Name()+" ")
		fmt.Fprintf(b, "## %s\n%s\n\n", escaped(usage), manText(c.Long))
		for _, g := range GroupsOf(c) {
			manFlags(b, "", g)
		}
	}
}

// manFlags writes the flags of a group.
func manFlags(b *strings.Builder, title string, g FlagGroup) {
	if title != "" {
		fmt.Fprintf(b, "# %s\n", title)
	}

	g.Flags.VisitAll(func(f *pflag.Flag) {
		if f.Shorthand != "" {
			fmt.Fprintf(b, "**-%s**, ", f.Shorthand)
		}
		fmt.Fprintf(b, "**%s**", LongForm(f.Name))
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

	before := text[:block[0]]
	verbatim := text[block[0]:block[1]]
	after := text[block[1]:]
	return escaped(before) + "\n\n```" + verbatim + "\n```\n" + manText(after)
}
