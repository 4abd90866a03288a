package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/netflag"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/kubectl"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/internal/control/hostlist"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// hintOptions holds the flags of "ringo hint".
type hintOptions struct {
	target, job      string
	manifest, script string
	measure          measureOptions
	topology         []string
	network          netflag.Flags
	cluster          inventory.Options
	slots            int
	nodes, score     []nodeSlots
	kubectl          []string
	verify, submit   bool

	notes cli.Notes
}

// nodeSlots is a parsed NODE[:SLOTS] argument.
type nodeSlots struct {
	node  string
	slots int // or slotsOmitted
}

const slotsOmitted = -1

// hintCommand returns the "hint" subcommand.
func hintCommand() *cobra.Command {
	o := &hintOptions{kubectl: []string{"kubectl"}}
	var names []string
	description := ""
	for _, t := range render.Targets() {
		names = append(names, t.Name)
		description += fmt.Sprintf("\n  %-12s %s", t.Name, t.Description)
	}

	c, f := cli.Subcommand("hint", "generate a placement hint for a cluster scheduler",
		`Compute the preferred placement of a job's ranks and the cost of deviating from
it. With --for, add the hint to your manifest or batch script and print the
result. Otherwise print the hint as JSON. Notes follow on standard error.

The job's traffic is measured with --from, --running or --pid, or described with
--job, whose keys take precedence. Without a cluster or a target, the command
prints the resulting description, which --job accepts.

Targets:`+description,
		o.run)
	c.Example = `ringo hint --running > job.json
ringo hint --from /scratch/trace --manifest train.yaml --for kueue --submit
ringo hint --job job.json --script train.sh --topology topology.conf | sbatch
ringo hint --job job.json --topology nodes.json --score node1:8,node7:8`

	o.addFlags(f, names)
	return c
}

func (o *hintOptions) addFlags(f *cli.Flags, targets []string) {
	// The job and its scheduler.
	f.Add("", "for", "TARGET", "", "scheduler or launcher to generate output for",
		cli.Into(&o.target, cli.Choice{Noun: "target", Available: targets}.Find), cli.Choice{Available: targets}.Complete)
	o.measure.addFlags(f)
	f.Add("", "job", "FILE", "", `job description, as in {"version": 1, "ranks": 16, "bytes": 1e9, "step_s": 0.3}`,
		cli.Into(&o.job, cli.String), cli.Files)
	f.Add("", "manifest", "FILE", "", "Kubernetes manifest with the workload to patch, such as a Job, MPIJob or TrainJob",
		cli.Into(&o.manifest, cli.String), cli.Files)
	f.Add("", "script", "FILE", "", "Slurm batch script to patch", cli.Into(&o.script, cli.String), cli.Files)

	// The cluster.
	f.Add("", "topology", "FILES", "",
		"comma-separated cluster files: a Kubernetes node list (by default from kubectl); Slurm's topology.conf "+
			"or topology.yaml, and slurm.conf; or JSON; - reads stdin",
		o.addTopologyFiles, cli.Files)
	f.Add("", "topology-name", "NAME", "", "entry of topology.yaml to use instead of the default",
		cli.Into(&o.cluster.Topology, cli.String), cli.NoCompletion)
	o.network.Add(f)
	f.Add("", "slots", "N", "", "ranks per node (default based on its resources)",
		cli.Into(&o.slots, cli.Int), cli.NoCompletion)
	f.Add("", "labels", "LIST", "",
		"custom Kubernetes topology labels, innermost first, as in rack=example.com/rack,hall=example.com/hall",
		cli.Into(&o.cluster.Levels, inventory.ParseLevels), cli.NoCompletion)
	f.Add("", "nodes", "LIST", "", "use only these nodes and free slots, as in gpu[01-16],node2:4",
		cli.Into(&o.nodes, parseNodeSlots), cli.NoCompletion)

	// What to do with the hint.
	f.Add("", "score", "LIST", "",
		"instead of a hint, predict the performance with the ranks on these nodes, in order, as in n5:4,n2:4",
		cli.Into(&o.score, parseNodeSlots), cli.NoCompletion)
	f.Add("", "verify", "", "", "check with a dry run that the cluster accepts the job (requires kubectl)",
		cli.Into(&o.verify, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "submit", "", "", "submit the job, wait until it is scheduled, and check its placement",
		cli.Into(&o.submit, strconv.ParseBool), cli.NoCompletion)
	f.Add("", "kubectl", "COMMAND", "kubectl", "kubectl command, as in \"kubectl --context lab\"",
		cli.Into(&o.kubectl, parseCommand), cli.NoCompletion)
}

func (o *hintOptions) addTopologyFiles(list string) error {
	o.topology = append(o.topology, strings.Split(list, ",")...)
	return nil
}

func parseCommand(text string) ([]string, error) {
	words := strings.Fields(text)
	if len(words) == 0 {
		return nil, errors.New("command must not be empty")
	}
	return words, nil
}

// nodeSlotsEntry matches one entry of a list. A comma in brackets, as in n[1,3], does not end it.
var nodeSlotsEntry = regexp.MustCompile(`(\[[^]]*]|[^,\s])+`)

// parseNodeSlots parses HOSTLIST[:SLOTS] entries separated by commas or white space.
func parseNodeSlots(text string) ([]nodeSlots, error) {
	var list []nodeSlots
	var budget hostlist.Budget
	for _, entry := range nodeSlotsEntry.FindAllString(text, -1) {
		hosts, slots, err := cutSlots(entry)
		if err != nil {
			return nil, err
		}
		names, err := budget.Expand(hosts)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			list = append(list, nodeSlots{node: name, slots: slots})
		}
	}

	if len(list) == 0 {
		return nil, fmt.Errorf("want a list such as node1:8,node2:4")
	}
	return list, nil
}

// cutSlots splits one HOSTLIST[:SLOTS] entry.
func cutSlots(entry string) (hosts string, slots int, err error) {
	hosts, count, found := strings.Cut(entry, ":")
	if !found {
		return hosts, slotsOmitted, nil
	}
	if hosts == "" {
		return "", 0, fmt.Errorf("missing node name in %q", entry)
	}

	slots, err = strconv.Atoi(count)
	if err != nil || slots < 0 {
		return "", 0, fmt.Errorf("invalid slot count in %q: want a list such as node1:8,node2:4", entry)
	}
	return hosts, slots, nil
}

// check validates the combination of flags and derives the default target.
func (o *hintOptions) check() error {
	if o.manifest != "" {
		o.target = cmp.Or(o.target, "kubernetes")
	} else if o.script != "" {
		o.target = cmp.Or(o.target, "slurm")
	}

	kubernetes := render.Lookup(o.target).Kubernetes
	hasTopology := o.topology != nil || kubernetes // kubectl can provide it
	needsKubernetes := o.submit || o.verify || o.manifest != ""
	switch {
	case o.job == "" && !o.measure.selected():
		return cli.Usagef("--job is required unless --from, --running or --pid selects a job to measure; see ringo hint -h")
	case !hasTopology && !o.printsJob():
		return cli.Usagef("--topology is required, except for Kubernetes; see ringo hint -h for examples")
	case needsKubernetes && !kubernetes:
		return cli.Usagef("--manifest, --submit and --verify require a Kubernetes target; add --for kubernetes or see --help")
	case o.script != "" && kubernetes:
		return cli.Usagef("--script cannot be combined with --manifest or a Kubernetes target")
	case o.score == nil && kubernetes && o.manifest == "":
		return cli.Usagef("--for %s adds the hint to your manifest; name it with --manifest", o.target)
	case o.score == nil && o.target == "slurm" && o.script == "":
		return cli.Usagef("--for slurm adds the hint to your batch script; name it with --script")
	case o.score != nil && (o.submit || o.verify):
		return cli.Usagef("--score only predicts; it cannot be combined with --submit or --verify")
	case o.slots < 0:
		return cli.Usagef("--slots %d: want a positive number", o.slots)
	}
	return nil
}

// printsJob reports whether the flags ask only for the description of a measured job.
func (o *hintOptions) printsJob() bool {
	return o.measure.selected() && o.target == "" && o.topology == nil && o.score == nil && o.nodes == nil
}

func (o *hintOptions) run(c *cobra.Command) error {
	if err := o.check(); err != nil {
		return err
	}

	// The notes may also explain an error.
	defer o.notes.Flush(c.ErrOrStderr())

	measured, err := o.measure.measure(c.Context(), &o.notes)
	if err != nil {
		return err
	}
	if o.printsJob() {
		o.noteClusterFlags(c)
		return o.printJob(c, measured)
	}
	if measured != nil {
		o.notes.Addf("measured %d ranks; a step communicates %.4g MB per rank, and otherwise takes %.4g s",
			measured.Ranks, measured.BytesPerStep()/1e6, measured.StepS)
	}

	j, err := o.loadJob(measured)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	client := &kubectl.Client{Command: o.kubectl, Log: c.ErrOrStderr()}
	cluster, err := o.loadCluster(c, client, j)
	if err != nil {
		return err
	}

	if err := o.completeJob(j, cluster); err != nil {
		return cli.Usagef("%w", err)
	}
	if j.manifest != nil {
		client.Namespace = j.manifest.Namespace
	}

	nodes, err := o.selectNodes(cluster, j)
	if err != nil {
		return err
	}
	o.noteInputs(c, j, cluster, nodes)
	if o.score != nil {
		return o.predict(nodes.Topology, j.Job, nodes.Fabric, c.OutOrStdout(), c.ErrOrStderr())
	}

	free, err := freeSlots(nodes, o.nodes)
	if err != nil {
		return cli.Usagef("--nodes: %w", err)
	}
	hint, err := placement.Advise(nodes.Topology, free, j.Job)
	if err != nil {
		return err
	}

	if o.target == "" {
		return printJSON(c.OutOrStdout(), hint)
	}
	return o.deliver(c, client, render.Input{
		Hint:     hint,
		Cluster:  cluster,
		Fabric:   nodes.Fabric,
		Manifest: j.manifest,
		Script:   j.script,
	})
}

// printJob prints the description of a measured job, with the keys of --job in place of its own.
func (o *hintOptions) printJob(c *cobra.Command, measured *placement.Job) error {
	j, err := o.loadJob(measured)
	if err != nil {
		return cli.Usagef("%w", err)
	}
	if err := o.completeJob(j, nil); err != nil { // only a script needs the cluster
		return cli.Usagef("%w", err)
	}

	return printJSON(c.OutOrStdout(), j.Job)
}

// deliver renders the hint and prints or submits the result.
func (o *hintOptions) deliver(c *cobra.Command, client *kubectl.Client, in render.Input) error {
	target, err := o.supportedTarget(c, client, in)
	if err != nil {
		return err
	}

	// The output usually goes to a pipe, where nobody would read this in a comment.
	if len(in.Nodes) == 0 {
		o.notes.Add("warning: " + in.Reasons[0])
		in.Reasons = in.Reasons[1:]
	} else if in.Manifest != nil && in.FitsIn == "" {
		o.notes.Add("warning: the free nodes cannot hold all ranks now")
	}

	s, err := render.Lookup(target).Render(in)
	if err != nil {
		return cli.Usagef("--for %s: %w", o.target, err)
	}
	for _, feature := range s.Unsupported {
		o.notes.Add("not covered by this hint: " + feature)
	}

	if o.submit {
		o.notes.Flush(c.ErrOrStderr()) // the wait for the scheduler may be long
		return client.Submit(c.Context(), in.Hint, s)
	}
	if o.verify {
		if err := client.Verify(c.Context(), s); err != nil {
			return err
		}
	}
	return cli.WriteErr(io.WriteString(c.OutOrStdout(), s.Text))
}

// supportedTarget chooses between a PodGroup and pod affinity. Other targets are returned unchanged.
func (o *hintOptions) supportedTarget(c *cobra.Command, client *kubectl.Client, in render.Input) (string, error) {
	if o.target != "kubernetes" && o.target != "podgroup" {
		return o.target, nil
	}

	// The schema of a custom resource may be too old for its pods to name a PodGroup.
	if o.target == "kubernetes" && in.Manifest.Kind != "Job" {
		return o.target, nil
	}
	podGroups, err := o.canUsePodGroups(c, client, in.Cluster)
	if err != nil {
		return "", err
	}

	switch {
	case podGroups:
		return "podgroup", nil
	case o.target == "podgroup":
		return "", fmt.Errorf("%w; use --for kubernetes, which falls back to pod affinity", kubectl.ErrNoPodGroups)
	}
	return "kubernetes", nil
}

// canUsePodGroups asks the API server if the command accesses it anyway. Otherwise it uses PodGroups
// only if the target asks for them and the kubelet versions in the node list do not rule them out.
func (o *hintOptions) canUsePodGroups(c *cobra.Command, client *kubectl.Client, cluster *inventory.Cluster) (bool, error) {
	usesAPIServer := o.verify || o.submit || o.topology == nil
	if usesAPIServer {
		return client.HasPodGroups(c.Context())
	}

	const firstMinorWithPodGroups = 37
	tooOld := cluster.Minor != 0 && cluster.Minor < firstMinorWithPodGroups
	return o.target != "kubernetes" && !tooOld, nil
}

// freeSlots returns the free slots of each node. If only is not nil, all other nodes have none.
func freeSlots(nodes *inventory.Selection, only []nodeSlots) ([]int, error) {
	if only == nil {
		return nodes.Free, nil
	}

	free := make([]int, len(nodes.Free))
	for _, s := range only {
		n, err := nodeIndex(nodes.Topology, s.node)
		if err != nil {
			return nil, err
		}
		if slots := nodes.Topology.Nodes()[n].Slots; s.slots > slots {
			return nil, fmt.Errorf("node %s has %d slots, not %d; see --slots", s.node, slots, s.slots)
		}
		if s.slots == slotsOmitted {
			free[n] = nodes.Free[n]
		} else {
			free[n] = s.slots
		}
	}
	return free, nil
}

func nodeIndex(t *placement.Topology, name string) (int, error) {
	for i, n := range t.Nodes() {
		if n.Name == name {
			return i, nil
		}
	}
	return 0, fmt.Errorf("the topology has no node %s that can run the job", name)
}

// predict prints the predicted performance of the placement given by --score.
func (o *hintOptions) predict(t *placement.Topology, j *placement.Job, fabric string, out, summary io.Writer) error {
	p, err := placeRanks(t, o.score)
	if err != nil {
		return cli.Usagef("--score: %w", err)
	}
	minRanks := cmp.Or(j.Min, j.Ranks)
	if len(p) < minRanks || len(p) > j.Ranks {
		return cli.Usagef("--score: the placement has %d ranks, but the job has %d; give each node's ranks as NODE:N",
			len(p), j.Ranks)
	}

	fabricLevel, err := t.Level(fabric)
	hasSeparateFabrics := err == nil // otherwise fabric is "", which names no level
	if hasSeparateFabrics && t.CommonLevel(p) > fabricLevel {
		return cli.Usagef("--score: no switch connects all of these nodes")
	}

	prediction, err := placement.Score(t, p, j)
	if err != nil {
		return err
	}
	text, err := placement.Explain(t, p, j)
	if err != nil {
		return err
	}

	if prediction.Assumed { // the times would be made up
		prediction.AllReduceS = 0
		prediction.StepS = 0
		prediction.Slowdown = 0
	} else {
		fmt.Fprintln(summary, text)
	}
	return printJSON(out, prediction)
}

// placeRanks assigns consecutive ranks to the listed nodes, one to each node without a slot count.
func placeRanks(t *placement.Topology, list []nodeSlots) (placement.Placement, error) {
	var p placement.Placement
	used := make([]int, len(t.Nodes()))
	for _, s := range list {
		n, err := nodeIndex(t, s.node)
		if err != nil {
			return nil, err
		}
		ranks := s.slots
		if ranks == slotsOmitted {
			ranks = 1
		}

		if slots := t.Nodes()[n].Slots; ranks > slots-used[n] {
			return nil, fmt.Errorf("%d ranks on node %s, which has %d slots", used[n]+ranks, s.node, slots)
		}
		used[n] += ranks
		p = append(p, slices.Repeat([]int{n}, ranks)...)
	}
	return p, nil
}

func printJSON(out io.Writer, v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return cli.WriteErr(fmt.Fprintf(out, "%s\n", text))
}
