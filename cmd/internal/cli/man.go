package cli

import (
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	"github.com/spf13/pflag"
)

// ManCommand returns the "man" subcommand of program.
func ManCommand(program string) *cobra.Command {
	return &cobra.Command{
		Use:               "man DIR",
		Short:             "write the man pages",
		Long:              "Write a man page for each command to DIR, which is created if necessary.",
		Example:           program + " man ~/.local/share/man/man1",
		ValidArgsFunction: Dirs,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) != 1 {
				return Usagef("man needs one directory, as in: %s", c.Example)
			}
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}

			prepareManPages(c.Root())
			header := &doc.GenManHeader{Source: ProgramName(program), Manual: "User Commands"}
			return doc.GenManTree(c.Root(), header, args[0])
		},
	}
}

// prepareManPages rewrites the texts of c and its subcommands for cobra/doc, which reads them as
// Markdown and shows a flag's default where the help text has its placeholder.
func prepareManPages(c *cobra.Command) {
	c.DisableAutoGenTag = true
	c.Long = Markdown(c.Long)
	if status := c.Annotations[ExitStatus]; status != "" {
		c.Long += "\n\n# EXIT STATUS\n```\n" + status + "\n```"
	}

	for _, group := range GroupsOf(c) {
		group.Flags.VisitAll(func(f *pflag.Flag) {
			f.Usage = Markdown(FlagUsage(f))
			f.DefValue = f.NoOptDefVal
			if f.NoOptDefVal == "" {
				f.DefValue = f.Value.Type()
			}
		})
	}
	for _, sub := range c.Commands() {
		prepareManPages(sub)
	}
}

// FlagUsage returns the description of f with its default.
func FlagUsage(f *pflag.Flag) string {
	if f.DefValue == "" || f.DefValue == "0" {
		return f.Usage
	}
	return f.Usage + " (default " + f.DefValue + ")"
}

var markdownEscapes = strings.NewReplacer("*", `\*`, "_", `\_`, "[", `\[`, "<", `\<`, "`", "\\`")

// Markdown converts a help text to Markdown. Paragraphs that are indented or aligned keep their layout.
func Markdown(text string) string {
	paragraphs := strings.Split(text, "\n\n")
	for i, paragraph := range paragraphs {
		if strings.Contains(paragraph, "  ") {
			paragraphs[i] = "```text\n" + paragraph + "\n```"
		} else {
			paragraphs[i] = markdownEscapes.Replace(paragraph)
		}
	}
	return strings.Join(paragraphs, "\n\n")
}
