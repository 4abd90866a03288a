package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/netflag"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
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

// printNotes prints the notes on standard error.
func (o *hintOptions) printNotes(c *cobra.Command, j *hintJob, cluster *inventory.Cluster, nodes *inventory.Selection) {
	n := hintNotes{hintOptions: o, command: c, job: j, cluster: cluster, nodes: nodes}
	n.noteFlags()
	n.noteCluster()
	n.noteProgram()
	n.noteTraffic()
	n.noteWait()
}

// noteClusterFlags names the flags that describe a cluster, for a command that only measures a job.
func noteClusterFlags(c *cobra.Command) {
	n := hintNotes{command: c}
	for _, flag := range slices.Concat(netflag.Names, []string{"topology-name", "slots", "labels", "kubectl"}) {
		n.ignore("--"+flag, c.Flags().Changed(flag), "without --topology or --for, the output is only the job's description")
	}
}

// ignore prints the name of an input if it was given.
func (n hintNotes) ignore(name string, given bool, reason string) {
	if given {
		n.command.PrintErrf("ignoring %s: %s\n", name, reason)
	}
}

func (n hintNotes) assume(format string, args ...any) {
	n.command.PrintErrln("assuming " + fmt.Sprintf(format, args...))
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
	statesNoResources := n.job.manifest == nil && n.job.script == nil && n.job.program.Resources == nil
	switch {
	case len(n.nodes.Nodes[0].Resources) == 0:
		n.assume("%d ranks per node, since the topology lists no resources (--slots)", n.nodes.Topology.Nodes()[0].Slots)
	case statesNoResources && n.cluster.HasGPUs():
		n.assume(`one GPU per rank ("resources" in "run", or --slots)`)
	case statesNoResources:
		n.assume(`one CPU per rank ("resources" in "run", or --slots)`)
	}
}

// noteProgram covers the field "run".
func (n hintNotes) noteProgram() {
	p := n.job.program
	if !render.Lookup(n.target).Kubernetes {
		n.ignore(`"image"`, p.Image != "", "the target is not Kubernetes")
		n.ignore(`"namespace"`, p.Namespace != "", "the target is not Kubernetes")
	} else if n.target != "kueue" && n.target != "volcano" {
		n.ignore(`"queue"`, p.Queue != "", "only Kueue, Volcano and Slurm have queues")
	}
	n.ignore(`"command"`, p.Command != nil && n.target == "", "there is no --for")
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
		n.assume(`that communication does not overlap with computation ("overlap")`)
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
	case n.nodes.Topology.NIC().Assumed:
		reason = "no wait is derived from assumed link costs"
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
