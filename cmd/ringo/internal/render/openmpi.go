package render

import (
	"errors"
	"strings"
)

// openMPI renders a host file for the sequential mapper, which assigns ranks in file order.
func openMPI(r *request) error {
	if len(r.Nodes) == 0 {
		return errors.New("cannot assign hosts: not enough free slots")
	}

	const usage = "# mpirun --hostfile FILE --map-by seq PROGRAM\n"
	r.out.Text = usage + r.comments() + strings.Join(r.Nodes, "\n") + "\n"
	return nil
}
