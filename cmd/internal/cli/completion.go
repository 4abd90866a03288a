package cli

import (
	"io"
	"strings"

	"github.com/spf13/cobra"
)

// bashFunctions do for cobra's script what it wants of the package bash-completion, where a
// machine has no such package, as most containers have none.
const bashFunctions = `
declare -F _get_comp_words_by_ref >/dev/null || _get_comp_words_by_ref() {
    read -ra words <<<"${COMP_LINE:0:COMP_POINT}x" # the x keeps an empty last word
    cword=$((${#words[@]} - 1))
    words[cword]=${words[cword]%x}
    cur=${words[cword]} prev=${words[cword-1]}
}
declare -F _filedir >/dev/null || _filedir() {
    compopt -o filenames
    mapfile -t COMPREPLY < <(compgen -f -- "$cur") # whatever their extension
}
`

// configureCompletion makes cobra's command "completion" of root work in bash without another package.
func configureCompletion(root *cobra.Command) {
	completion, _, err := root.Find([]string{"completion"})
	if err != nil {
		return
	}
	completion.Short = "write what a shell needs to complete flags and values"
	for _, shell := range completion.Commands() {
		if shell.Name() != "bash" {
			continue
		}
		shell.Long = strings.ReplaceAll(`Writes what bash needs to complete commands, flags and values.

source <(PROGRAM completion bash)                          # in this shell
PROGRAM completion bash > /etc/bash_completion.d/PROGRAM   # in all new ones,
                                  # where the package bash-completion is there`, "PROGRAM", root.Name())
		write := shell.RunE
		shell.RunE = func(c *cobra.Command, args []string) error {
			if err := write(c, args); err != nil {
				return err
			}
			return WriteErr(io.WriteString(c.OutOrStdout(), bashFunctions))
		}
	}
}
