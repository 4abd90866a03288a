package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/netflag"
	"github.com/ringo-ccl/ringo/internal/report/plural"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// hintNotes names the inputs of "ringo hint" that have no effect, and the defaults that have one.
type hintNotes struct {
	*hintOptions
	command *cobra.Command
	job     *hintJob
	cluster *inventory.Cluster
	nodes   *inventory.Selection
}

// noteInputs adds the notes for a hint or a score.
func (o *hintOptions) noteInputs(c *cobra.Command, j *hintJob, cluster *inventory.Cluster, nodes *inventory.Selection) {
	n := hintNotes{hintOptions: o, command: c, job: j, cluster: cluster, nodes: nodes}
	n.noteFlags()
	n.noteCluster()
	n.noteNetwork()

	// Without the rate of the NICs there are no times, which is all that the other inputs affect.
	if !nodes.Topology.NIC().Assumed {
		n.noteTraffic()
		n.noteWait()
	}
}

// noteClusterFlags names the flags that describe a cluster, for a command that only measures a job.
func (o *hintOptions) noteClusterFlags(c *cobra.Command) {
	n := hintNotes{hintOptions: o, command: c}
	for _, flag := range slices.Concat(netflag.Names, []string{"topology-name", "slots", "labels", "kubectl"}) {
		n.ignore("--"+flag, c.Flags().Changed(flag), "without --topology or --for, the output is only the job's description")
	}
}

// ignore notes the name of an input if it was given.
func (n hintNotes) ignore(name string, given bool, reason string) {
	if given {
		n.notes.Ignore(name, reason)
	}
}

func (n hintNotes) assume(format string, args ...any) {
	n.notes.Assume(fmt.Sprintf(format, args...))
}

func (n hintNotes) noteFlags() {
	given := n.command.Flags().Changed
	if n.score != nil {
		n.ignore("--nodes", given("nodes"), "--score names the nodes")
		n.ignore("--for", given("for"), "--score prints only a prediction")
	}
	if n.topology != nil && !n.verify && !n.submit {
		n.ignore("--kubectl", given("kubectl"), "with --topology, only --verify and --submit access the cluster")
	}
}

func (n hintNotes) noteCluster() {
	n.ignore("Slurm's "+strings.Join(n.cluster.Ignored, ", "), n.cluster.Ignored != nil, "a hint does not account for them")

	hasNVLink := slices.ContainsFunc(n.nodes.Topology.Levels(), func(l placement.Level) bool { return l.NVLink })
	n.ignore(`"multi_node_nvlink"`, n.job.MultiNodeNVLink && !hasNVLink, "the topology has no NVLink domains")

	if n.slots > 0 || n.cluster.Format == inventory.Native {
		return
	}
	statesNoResources := n.job.manifest == nil && n.job.script == nil
	switch {
	case n.job.script != nil && n.job.script.FixedNodes() > 0:
		// The script determines the ranks per node.
	case len(n.nodes.Nodes[0].Resources) == 0:
		n.assume("%s per node (--slots)", plural.Count(n.nodes.Topology.Nodes()[0].Slots, "rank"))
	case statesNoResources:
		n.assume("one %s per rank (--slots)", strings.ToUpper(rankResource(n.cluster)))
	}
}

// noteNetwork names the missing link costs. Assumed rates only rank the placements, so their values
// are not shown.
func (n hintNotes) noteNetwork() {
	topology := n.nodes.Topology
	assumptions := n.nodes.Assumptions
	if slices.ContainsFunc(topology.Levels(), func(l placement.Level) bool { return l.Assumed }) {
		for _, a := range assumptions {
			n.notes.AddItem("to predict all times and waits, pass --profile from arbench tune, or ", netflag.FlagFor(a), "")
		}
		assumptions = nil
	}

	for _, note := range n.network.Notes(topology, assumptions) {
		n.notes.Add(note)
	}
}

func (n hintNotes) noteTraffic() {
	j := n.job
	switch {
	case j.BytesPerStep() == 0:
		n.assume(`that only latency matters ("bytes")`)
	case j.StepS == 0:
		n.assume(`that the job does nothing but communicate ("step_s")`)
	case j.given["overlap"] != nil || len(j.Groups) > 0:
		// The overlap is known.
	case j.Overlap > 0:
		n.assume(`the profile's overlap of %.2g ("overlap")`, j.Overlap)
	default:
		n.assume(`no overlap with computation ("overlap")`)
	}
}

// noteWait covers the fields that determine how long the job waits for a better placement.
func (n hintNotes) noteWait() {
	var reason string
	switch {
	case n.score != nil:
		reason = "--score computes no wait"
	case n.job.RemainingS == 0:
		reason = `there is no wait without "remaining_s"`
	}

	switch {
	case reason != "":
		n.ignore(`"remaining_s"`, n.job.RemainingS > 0, reason)
		n.ignore(`"cluster_load"`, n.job.ClusterLoad > 0, reason)
	case n.job.StrictQueue:
		n.ignore(`"cluster_load"`, n.job.ClusterLoad > 0, "it does not affect the wait in a strict queue")
	case n.job.ClusterLoad == 0:
		n.assume(`a cluster load of %g ("cluster_load")`, placement.DefaultClusterLoad)
	}
}
