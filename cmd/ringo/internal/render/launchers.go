package render

import (
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
)

// hosts renders a host file with one line per rank.
func hosts(r *request) error {
	r.Submissions = []Submission{{Text: strings.Join(r.Nodes, "\n") + "\n"}}
	return nil
}

// openMPI renders a host file for the sequential mapper, which assigns ranks in file order.
func openMPI(r *request) error {
	usage := "# mpirun --hostfile FILE --map-by seq " + commandComment(r.Command) + "\n"
	r.Submissions = []Submission{{Text: usage + r.comments("# ") + strings.Join(r.Nodes, "\n") + "\n"}}
	return nil
}

// nodeRun is a run of consecutive ranks on one node.
type nodeRun struct {
	Node  string
	Ranks int
}

// runs returns the hinted nodes in rank order, each with its number of consecutive ranks.
func (r *request) runs() (runs []nodeRun) {
	for _, n := range r.Nodes {
		startsRun := len(runs) == 0 || runs[len(runs)-1].Node != n
		if startsRun {
			runs = append(runs, nodeRun{Node: n})
		}
		runs[len(runs)-1].Ranks++
	}
	return runs
}

// mpich renders a host file with one NODE:RANKS line per run.
func mpich(r *request) error {
	text := fmt.Sprintf("# mpiexec -f FILE -n %d %s\n", len(r.Nodes), commandComment(r.Command)) + r.comments("# ")
	for _, run := range r.runs() {
		text += fmt.Sprintf("%s:%d\n", run.Node, run.Ranks)
	}
	r.Submissions = []Submission{{Text: text}}
	return nil
}

// torchrun renders a shell script that starts torchrun on each node through ssh.
func torchrun(r *request) error {
	runs := r.runs()
	for _, run := range runs {
		if run.Ranks != runs[0].Ranks {
			return fmt.Errorf("torchrun requires the same number of ranks on every node, but %s has %d and %s has %d",
				runs[0].Node, runs[0].Ranks, run.Node, run.Ranks)
		}
	}
	r.unsupported("Node order with --rdzv-backend=c10d, which sorts nodes by name. These commands set --node-rank instead.")

	text := r.comments("# ")
	for i, run := range runs {
		command := fmt.Sprintf("torchrun --nnodes=%d --node-rank=%d --nproc-per-node=%d --master-addr=%s --master-port=29500 %s",
			len(runs), i, run.Ranks, runs[0].Node, shellCommand(r.Command))
		// Quote again for the remote shell.
		text += fmt.Sprintf("ssh %s %s &\n", run.Node, jobspec.ShellQuote(command))
	}
	text += "wait\n"
	r.Submissions = []Submission{{Text: text}}
	return nil
}

// commandComment formats a command for a single-line comment.
func commandComment(words []string) string {
	return strings.ReplaceAll(shellCommand(words), "\n", "; ")
}

func shellCommand(words []string) string {
	if len(words) == 0 {
		return "PROGRAM"
	}
	return jobspec.ShellQuote(words...)
}
