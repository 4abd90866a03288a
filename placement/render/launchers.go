package render

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// slurm writes a script for sbatch. Slurm knows how many leaf switches a job may span, and how long it waits for that.
func slurm(r *request) error {
	if len(r.Command) == 0 {
		return fmt.Errorf(`render: the job has no command; give one, as in "run": {"command": ["./train"]}`)
	}
	leaf := r.Levels[1]
	if len(r.Levels) == 2 || leaf.Capacity == 0 {
		leaf.Capacity = r.Ranks // one switch above all nodes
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
	case switches > 1 || next.Slowdown > leaf.Slowdown: // nobody says how long the job runs
		option("--switches=%d", switches)
	}
	for _, w := range r.Levels {
		if w.Required && !r.isCluster(w) {
			r.unsupported("That all ranks must be in one %s.", w.Name)
		}
	}
	r.unsupported("Slurm waits no longer for switches than its max_switch_wait says (5 minutes, if nothing else is configured), and then takes any nodes.")
	if r.Segment > 1 {
		r.unsupported("Segments of %d ranks in one %s; clusters with topology/block have --segment for it.", r.Segment, r.SegmentIn)
	}
	r.unsupportedMin()
	r.unsupported("The order of the ranks: Slurm orders nodes by name. Ringo's rings follow the switches all the same; for other programs see arbench hint --for slurm-hosts.")
	text := "#!/bin/sh\n" + options.String() + r.comments("# ") + fmt.Sprintf("export RINGO_HINT=%s\nexec srun %s\n", shellQuote(r.Compact()), shellCommand(r.Command))
	r.Submissions = []Submission{{Level: leaf.Name, Text: text}}
	return nil
}

// slurmTime writes days-hours:minutes:seconds.
func slurmTime(d time.Duration) string {
	s := int(math.Ceil(d.Seconds()))
	return fmt.Sprintf("%d-%02d:%02d:%02d", s/86400, s/3600%24, s/60%60, s%60)
}

// hosts lists the host of each rank.
func hosts(r *request) error {
	r.Submissions = []Submission{{Text: strings.Join(r.Nodes, "\n") + "\n"}}
	return nil
}

// openMPI lists the host of each rank, for the mapper that takes them as they stand: a host file alone is no order.
func openMPI(r *request) error {
	r.Submissions = []Submission{{Text: "# mpirun --hostfile FILE --map-by seq " + commandComment(r.Command) + "\n" + r.comments("# ") + strings.Join(r.Nodes, "\n") + "\n"}}
	return nil
}

// nodeRun is ranks that follow one another on a node.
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
			return fmt.Errorf("render: torchrun starts as many ranks on every node, and here %s has %d and %s has %d", runs[0].Node, runs[0].Ranks, run.Node, run.Ranks)
		}
	}
	r.unsupported("The order of the nodes, if torchrun is told to find them itself (--rdzv-backend=c10d): it sorts them by name. So each gets its number.")
	text := r.comments("# ")
	for i, run := range runs {
		command := fmt.Sprintf("torchrun --nnodes=%d --node-rank=%d --nproc-per-node=%d --master-addr=%s --master-port=29500 %s",
			len(runs), i, run.Ranks, runs[0].Node, shellCommand(r.Command))
		text += fmt.Sprintf("ssh %s %s &\n", run.Node, shellQuote(command)) // whose shell reads it once more
	}
	text += "wait\n"
	r.Submissions = []Submission{{Text: text}}
	return nil
}

// shellQuote is a word for the shell.
func shellQuote(word string) string {
	if word != "" && strings.Trim(word, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-./:=@%+,") == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// commandComment is a command in a comment.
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
