package render

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Indexes into Hint.Levels.
const (
	nodeLevel = 0
	leafLevel = 1 // in Slurm, a leaf switch or a base block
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

	for _, pref := range r.Levels[leafLevel:] {
		alwaysMet := r.isCluster(pref) || pref.Name == r.Fabric
		if pref.Required && !alwaysMet {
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
	nodes := max(r.domainsNeeded(nodeLevel), len(r.runs()))
	oneRankPerNode := nodes == r.Ranks // the tasks cannot spread any further
	if oneRankPerNode || r.Script.Has("nodes", "ntasks-per-node", "nodelist", "nodefile") {
		return ""
	}
	if !r.Levels[nodeLevel].Required {
		r.unsupported("Falling back to more nodes. The job waits until --nodes=%d can be met.", nodes)
	}
	return fmt.Sprintf("--nodes=%d", nodes)
}

// slurmSwitches limits the number of leaf switches and sets how long to wait for them. With
// topology/block, Slurm minimizes the number of blocks by itself.
func (r *request) slurmSwitches() string {
	onlyNodesAndCluster := len(r.Levels) == 2
	fitsOneNode := r.domainsNeeded(nodeLevel) == 1
	if onlyNodesAndCluster || fitsOneNode || r.Cluster.Format == inventory.SlurmBlock {
		return ""
	}

	option := fmt.Sprintf("--switches=%d", r.domainsNeeded(leafLevel))
	if seconds := int(math.Round(r.Levels[leafLevel].WaitS)); seconds > 0 {
		option += "@" + slurmDuration(seconds)
	}

	if r.Script.Has("switches") {
		r.unsupported("%s, because the script sets that option.", option)
		return ""
	}
	r.unsupported("Waiting longer than Slurm's max_switch_wait (default 5 minutes), after which the job runs on any nodes.")
	return option
}

// slurmDuration formats a duration as DAYS-HH:MM:SS.
func slurmDuration(seconds int) string {
	minutes := seconds / 60
	hours := minutes / 60
	days := hours / 24
	return fmt.Sprintf("%d-%02d:%02d:%02d", days, hours%24, minutes%60, seconds%60)
}

// slurmSegment keeps each segment within one base block.
func (r *request) slurmSegment() string {
	perNode := max(r.Levels[nodeLevel].Capacity, 1)
	inBaseBlock := r.Cluster.Format == inventory.SlurmBlock && r.levelIndex(r.SegmentIn) == leafLevel
	wholeNodes := r.Segment%perNode == 0 // the option counts nodes
	if inBaseBlock && wholeNodes && !r.Script.Has("segment") {
		return fmt.Sprintf("--segment=%d", r.Segment/perNode)
	}
	r.unsupportedSegments()
	return ""
}
