package launch

import (
	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// adviseOnOtherLaunchers makes c name its equivalents of the common flags of mpirun, mpiexec, srun and torchrun.
func adviseOnOtherLaunchers(c *cobra.Command) {
	cli.Advise(c, "use -np", "ntasks")
	cli.Advise(c, "use --nproc-per-node", "npernode", "ppn", "ntasks-per-node", "map-by")
	cli.Advise(c, "use --hosts", "host", "w", "nodelist")
	cli.Advise(c, "use --hostfile", "f", "machinefile", "nodefile")
	cli.Advise(c, "use -x NAME=VALUE", "env", "genv")
	cli.Advise(c, "use --restarts, which restarts only the failed rank", "max-restarts")

	// -N counts the nodes for srun, but the ranks of each for mpirun.
	cli.Advise(c, "name the nodes with --hosts, and count the ranks of each with --nproc-per-node", "N", "nodes", "nnodes")
	cli.Advise(c, "run ringo once, with --hosts, and it starts the ranks and the store of all nodes",
		"node-rank", "master-addr", "master-port", "rdzv-backend", "rdzv-endpoint", "rdzv-id")

	cli.Advise(c, "omit it, since that is the default",
		"standalone", "no-python", "oversubscribe", "allow-run-as-root", "tag-output", "prepend-rank", "l")
	cli.Advise(c, "omit it, since ringo run binds no rank to CPUs or GPUs",
		"bind-to", "cpu-bind", "cpus-per-task", "gpus", "gpus-per-node", "gpus-per-task", "gres")
	cli.Advise(c, "pass settings as RINGO_* variables, as in: -x RINGO_TRANSPORT=tcp", "mca")
}
