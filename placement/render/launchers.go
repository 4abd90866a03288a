package render

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// slurm renders an sbatch script. Its --switches option limits the number of leaf switches that the
// job spans and sets how long to wait for such an allocation.
func slurm(r *request) error {
	if len(r.Command) == 0 {
		return fmt.Errorf(`render: the job has no command; set one, for example "run": {"command": ["./train"]}`)
	}
	leaf := r.Levels[1]
	if len(r.Levels) == 2 || leaf.Capacity == 0 {
		leaf.Capacity = r.Ranks // all nodes share one switch
	}
	switches := (r.Ranks + leaf.Capacity - 1) / leaf.Capacity
	wait := time.Duration(leaf.WaitS * float64(time.Second)).Round(time.Second)
	var options strings.Builder
	option := func(format string, args ...any) { fmt.Fprintf(&options, "#SBATCH "+format+"\n", args...) }
	option("--job-name=%s", shellQuote(r.Name))
	option("--ntasks=%d", r.Ranks)
	if r.Queue != "" {
		option("--partition=%s", shellQuote(r.Queue))
	}
	for name, count := range r.Resources {
		if strings.HasSuffix(name, "/gpu") {
			option("--gpus-per-task=%s", shellQuote(count))
		}
	}
	switch next := r.Levels[min(2, len(r.Levels)-1)]; {
	case wait > 0:
		option("--switches=%d@%s", switches, slurmTime(wait))
	case switches > 1 || next.Slowdown > leaf.Slowdown: // no wait time is known
		option("--switches=%d", switches)
	}
	for _, pref := range r.Levels {
		if pref.Required && !r.isCluster(pref) {
			r.unsupported("Requiring all ranks in one %s.", pref.Name)
		}
	}
	r.unsupported("Waiting longer than Slurm's max_switch_wait (default 5 minutes), after which the job runs on any nodes.")
	if r.Segment > 1 {
		r.unsupported("Segments of %d ranks in one %s. With topology/block, use --segment.", r.Segment, r.SegmentIn)
	}
	r.unsupportedMin()
	r.unsupported("Rank order. Slurm sorts nodes by name, but Ringo still orders its rings by topology. " +
		"For other programs, see arbench hint --for slurm-hosts.")
	text := "#!/bin/sh\n" + options.String() + r.comments("# ") +
		fmt.Sprintf("export RINGO_HINT=%s\nexec srun %s\n", shellQuote(r.Compact()), shellCommand(r.Command))
	r.Submissions = []Submission{{Level: leaf.Name, Text: text}}
	return nil
}

// slurmTime formats d as days-hours:minutes:seconds.
func slurmTime(d time.Duration) string {
	s := int(math.Ceil(d.Seconds()))
	return fmt.Sprintf("%d-%02d:%02d:%02d", s/86400, s/3600%24, s/60%60, s%60)
}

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

func (r *request) runs() (runs []nodeRun) {
	for _, n := range r.Nodes {
		if len(runs) == 0 || runs[len(runs)-1].Node != n {
			runs = append(runs, nodeRun{Node: n})
		}
		runs[len(runs)-1].Ranks++
	}
	return runs
}

func mpich(r *request) error {
	text := fmt.Sprintf("# mpiexec -f FILE -n %d %s\n", len(r.Nodes), commandComment(r.Command)) + r.comments("# ")
	for _, run := range r.runs() {
		text += fmt.Sprintf("%s:%d\n", run.Node, run.Ranks)
	}
	r.Submissions = []Submission{{Text: text}}
	return nil
}

func torchrun(r *request) error {
	runs := r.runs()
	for _, run := range runs {
		if run.Ranks != runs[0].Ranks {
			return fmt.Errorf("render: torchrun requires the same number of ranks on every node, but %s has %d and %s has %d",
				runs[0].Node, runs[0].Ranks, run.Node, run.Ranks)
		}
	}
	r.unsupported("Node order with --rdzv-backend=c10d, which sorts nodes by name. These commands set --node-rank instead.")
	text := r.comments("# ")
	for i, run := range runs {
		command := fmt.Sprintf("torchrun --nnodes=%d --node-rank=%d --nproc-per-node=%d --master-addr=%s --master-port=29500 %s",
			len(runs), i, run.Ranks, runs[0].Node, shellCommand(r.Command))
		// Quote again for the remote shell.
		text += fmt.Sprintf("ssh %s %s &\n", run.Node, shellQuote(command))
	}
	text += "wait\n"
	r.Submissions = []Submission{{Text: text}}
	return nil
}

// shellQuote quotes word for a POSIX shell if necessary.
func shellQuote(word string) string {
	if word != "" && strings.Trim(word, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-./:=@%+,") == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// commandComment formats a command for a single-line comment.
func commandComment(words []string) string {
	return strings.ReplaceAll(shellCommand(words), "\n", "; ")
}

func shellCommand(words []string) string {
	if len(words) == 0 {
		return "PROGRAM"
	}
	var all []string
	for _, w := range words {
		all = append(all, shellQuote(w))
	}
	return strings.Join(all, " ")
}
