package render

import (
	"errors"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
)

// openMPI renders a host file for the sequential mapper, which assigns ranks in file order.
func openMPI(r *request) error {
	if len(r.Nodes) == 0 {
		return errors.New("cannot assign hosts: not enough free slots")
	}

	command := "PROGRAM"
	if len(r.Command) > 0 {
		command = strings.ReplaceAll(jobspec.ShellQuote(r.Command...), "\n", "; ") // a comment has one line
	}
	usage := "# mpirun --hostfile FILE --map-by seq " + command + "\n"
	r.out.Text = usage + r.comments() + strings.Join(r.Nodes, "\n") + "\n"
	return nil
}
