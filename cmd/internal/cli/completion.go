package cli

import (
	"io"
	"strings"

	"github.com/spf13/cobra"
)

// bashFunctions defines fallbacks for the bash-completion functions that cobra's script calls. Most
// containers do not have that package.
const bashFunctions = `
declare -F _get_comp_words_by_ref >/dev/null || _get_comp_words_by_ref() {
    read -ra words <<<"${COMP_LINE:0:COMP_POINT}x" # the x keeps an empty last word
    cword=$((${#words[@]} - 1))
    words[cword]=${words[cword]%x}
    cur=${words[cword]} prev=${words[cword-1]}
}
declare -F _filedir >/dev/null || _filedir() {
    compopt -o filenames
    mapfile -t COMPREPLY < <(compgen -f -- "$cur") # ignores extension filters
}
`

const bashHelp = `Generate the bash completion script for commands, flags and values.

source <(PROGRAM completion bash)                          # current shell
PROGRAM completion bash > /etc/bash_completion.d/PROGRAM   # all new shells

Installing the script for all shells requires the bash-completion package.`

// configureCompletion makes cobra's bash completion work without the bash-completion package.
func configureCompletion(root *cobra.Command) {
	completion, _, err := root.Find([]string{"completion"})
	if err != nil {
		return
	}
	completion.Short = "generate a shell completion script"

	for _, shell := range completion.Commands() {
		if shell.Name() == "bash" {
			shell.Long = strings.ReplaceAll(bashHelp, "PROGRAM", root.Name())
			appendBashFunctions(shell)
		}
	}
}

// appendBashFunctions makes the command "completion bash" print bashFunctions after its script.
func appendBashFunctions(bash *cobra.Command) {
	printScript := bash.RunE
	bash.RunE = func(c *cobra.Command, args []string) error {
		if err := printScript(c, args); err != nil {
			return err
		}
		return WriteErr(io.WriteString(c.OutOrStdout(), bashFunctions))
	}
}
