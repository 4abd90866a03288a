package render

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Indexes into Hint.Levels.
const (
	nodeLevel = 0
	leafLevel = 1 // in Slurm, a leaf switch or a base block
)

// slurm adds options to a batch script. Options that the script already sets take precedence.
//
// It adds only --switches and --segment, which request nothing. They do make Slurm choose other nodes,
// so they are left out if that could change what the job is granted.
func slurm(r *request) error {
	lines := ""
	for _, option := range []string{r.slurmSwitches(), r.slurmSegment()} {
		if option != "" {
			lines += "#SBATCH " + option + "\n"
		}
	}

	if r.Script.FixedNodes() == 0 {
		r.adviseNodes()
	}
	for _, pref := range r.Levels[leafLevel:] {
		alwaysMet := r.isCluster(pref) || pref.Name == r.Fabric
		if pref.Required && !alwaysMet {
			r.unsupported("Requiring all ranks in one %s.", pref.Name)
		}
	}
	r.unsupportedMin()

	export, ok := r.Script.Export("RINGO_HINT", r.Compact())
	if !ok {
		r.unsupported("Checking the placement at run time. RINGO_HINT can be set only in a shell script.")
	}
	r.out.Text = r.Script.Insert(lines + r.comments() + export)
	return nil
}

// adviseNodes asks for a fixed number of nodes, with the most important reason.
func (r *request) adviseNodes() {
	fewest := r.Levels[nodeLevel].Domains
	advice := fmt.Sprintf("Set --nodes to one number; %d would hold the ranks.", fewest)
	switch {
	case r.needsFixedNodes != "":
		r.unsupported("%s. %s", r.needsFixedNodes, advice)
	case fewest < r.Ranks:
		r.unsupported("Using the fewest nodes. %s", advice)
	}
}

// slurmSwitches limits the number of leaf switches and sets how long to wait for them. With
// topology/block, Slurm minimizes the number of blocks by itself.
func (r *request) slurmSwitches() string {
	onlyNodesAndCluster := len(r.Levels) == 2
	if onlyNodesAndCluster || r.Script.FixedNodes() == 1 || r.Cluster.Format == inventory.SlurmBlock {
		return ""
	}

	required, known := r.Script.RequiredLeaves(r.Cluster)
	if !known {
		r.unsupported("--switches, because the nodes that the script requires are unknown. List them in --nodelist.")
		return ""
	}

	option := fmt.Sprintf("--switches=%d", max(r.leavesNeeded(), required))
	if seconds, isKnown := r.slurmWait(); isKnown {
		option += "@" + slurmDuration(seconds)
	}

	if r.Script.Has("switches") {
		r.unsupported("%s, because the script sets that option.", option)
		return ""
	}
	if reason := r.Script.VariableGrant(); reason != "" {
		r.needsFixedNodes = fmt.Sprintf("%s, because %s, so other nodes could mean other resources", option, reason)
		return ""
	}

	setting, known := r.Script.SiteGrant(r.Cluster)
	if setting != "" {
		r.needsFixedNodes = fmt.Sprintf("%s, because with Slurm's %s, other nodes could mean other resources", option, setting)
		return ""
	}
	if !known {
		r.needsFixedNodes = "Checking without slurm.conf that --switches leaves the job's resources unchanged"
	}

	const defaultMaxSwitchWaitS = 300
	if r.Levels[leafLevel].WaitS > defaultMaxSwitchWaitS {
		r.unsupported("Waiting longer than Slurm's max_switch_wait (default 5 minutes).")
	}
	return option
}

// slurmWait returns the seconds for which the job should wait for the fewest leaf switches, and reports whether that is known.
//
// Without a time, Slurm waits for as long as its max_switch_wait permits. A job that gains nothing from waiting therefore
// gets one second.
func (r *request) slurmWait() (seconds int, isKnown bool) {
	leaf, outer := r.Levels[leafLevel], r.Levels[leafLevel+1]
	if leaf.WaitS > 0 {
		return max(int(math.Round(leaf.WaitS)), 1), true
	}

	// The hint predicts only the step from one leaf switch to several, and only if it knows the link costs.
	isPredicted := leaf.Domains == 1 && !leaf.Required && outer.AllReduceS > 0

	// WaitS is also 0 if the job's duration is unknown, so ask whether any duration would justify a wait.
	anyJob := placement.Job{RemainingS: 1}
	gainsNothing := anyJob.MaxWait(outer.Slowdown-1) <= anyJob.MaxWait(leaf.Slowdown-1)
	return 1, isPredicted && gainsNothing
}

// leavesNeeded returns the fewest leaf switches for the job's ranks and nodes. The script may ask for
// more nodes than the ranks fill.
func (r *request) leavesNeeded() int {
	leaf := r.Levels[leafLevel]
	nodesPerLeaf := max(leaf.Capacity/max(r.Levels[nodeLevel].Capacity, 1), 1)
	forNodes := (r.Script.FixedNodes() + nodesPerLeaf - 1) / nodesPerLeaf
	return max(leaf.Domains, forNodes)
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

	// The option counts nodes, and must divide the job's number of them.
	nodes := r.Script.FixedNodes()
	wholeNodes := r.Segment > 0 && r.Segment%perNode == 0
	if !inBaseBlock || !wholeNodes || nodes*perNode != r.Ranks || r.Script.Has("segment") {
		r.unsupportedSegments()
		return ""
	}

	// Slurm cannot place a larger segment, or else spreads it over two base blocks.
	segmentNodes := r.Segment / perNode
	if limit := r.Cluster.BlockSize; limit > 0 && segmentNodes > limit {
		r.unsupported("Segments of %d nodes, because Slurm's base block size is %d. Use a smaller segment.", segmentNodes, limit)
		return ""
	}
	return fmt.Sprintf("--segment=%d", segmentNodes)
}
