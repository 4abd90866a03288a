package render

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/cmd/internal/inventory"
)

// slurm adds options to a batch script. Options that the script already sets take precedence.
func slurm(r *request) error {
	lines := ""
	if r.Script.NeedsTasks(r.Ranks) {
		lines = fmt.Sprintf("#SBATCH --ntasks=%d\n", r.Ranks)
	}
	for _, option := range []string{r.slurmNodes(), r.slurmSwitches(), r.slurmSegment()} {
		if option != "" {
			lines += "#SBATCH " + option + "\n"
		}
	}
	for _, pref := range r.Levels[1:] {
		if pref.Required && !r.isCluster(pref) && pref.Name != r.Fabric {
			r.unsupported("Requiring all ranks in one %s.", pref.Name)
		}
	}
	r.unsupportedMin()
	r.unsupported("Rank order. Slurm sorts nodes by name, but Ringo still orders its rings by topology. " +
		"For other programs, see ringo hint --for slurm-hosts.")
	export, ok := r.Script.Export("RINGO_HINT", r.Compact())
	if !ok {
		r.unsupported("Checking the placement at run time. RINGO_HINT can be set only in a shell script.")
	}
	r.Submissions = []Submission{{Text: r.Script.Insert(lines + r.comments("# ") + export)}}
	return nil
}

// domainsNeeded returns the fewest domains of a level that can hold the job.
func (r *request) domainsNeeded(level int) int {
	capacity := max(r.Levels[level].Capacity, 1)
	return (r.Ranks + capacity - 1) / capacity
}

// slurmNodes keeps Slurm from spreading the tasks over more nodes than the hint uses.
func (r *request) slurmNodes() string {
	nodes := max(r.domainsNeeded(0), len(r.runs()))
	if nodes == r.Ranks || r.Script.Has("nodes", "ntasks-per-node", "nodelist", "nodefile") {
		return ""
	}
	if !r.Levels[0].Required {
		r.unsupported("Falling back to more nodes. The job waits until --nodes=%d can be met.", nodes)
	}
	return fmt.Sprintf("--nodes=%d", nodes)
}

// slurmSwitches limits the number of leaf switches and sets how long to wait for them. With
// topology/block, Slurm minimizes the number of blocks by itself.
func (r *request) slurmSwitches() string {
	if len(r.Levels) == 2 || r.Cluster.Format == inventory.SlurmBlock || r.domainsNeeded(0) == 1 {
		return ""
	}
	option := fmt.Sprintf("--switches=%d", r.domainsNeeded(1))
	if s := int(math.Round(r.Levels[1].WaitS)); s > 0 {
		option += fmt.Sprintf("@%d-%02d:%02d:%02d", s/86400, s/3600%24, s/60%60, s%60)
	}
	if r.Script.Has("switches") {
		r.unsupported("%s, because the script sets that option.", option)
		return ""
	}
	r.unsupported("Waiting longer than Slurm's max_switch_wait (default 5 minutes), after which the job runs on any nodes.")
	return option
}

// slurmSegment keeps each segment within one base block.
func (r *request) slurmSegment() string {
	perNode := max(r.Levels[0].Capacity, 1)
	if r.Cluster.Format == inventory.SlurmBlock && r.levelIndex(r.SegmentIn) == 1 && r.Segment%perNode == 0 && !r.Script.Has("segment") {
		return fmt.Sprintf("--segment=%d", r.Segment/perNode)
	}
	r.unsupportedSegments()
	return ""
}
