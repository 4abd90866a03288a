package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/kubectl"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// hintJob is a job description and the file to patch, if the target has one.
type hintJob struct {
	*placement.Job
	given    map[string]json.RawMessage // the fields of the description
	measured *placement.Job             // or nil
	program  *jobspec.Program
	manifest *jobspec.Manifest
	script   *jobspec.Script
}

// parseFile parses the file named by a flag, unless the flag is not set.
func parseFile(flag, name string, parse func([]byte) error) error {
	if name == "" {
		return nil
	}
	text, err := os.ReadFile(name)
	if err != nil {
		return fmt.Errorf("--%s: %w", flag, err)
	}
	if err := parse(text); err != nil {
		return fmt.Errorf("--%s %s: %w", flag, name, err)
	}
	return nil
}

// loadJob reads the job's files. The result has no Job until completeJob is called.
func (o *hintOptions) loadJob(measured *placement.Job) (*hintJob, error) {
	j := &hintJob{measured: measured}
	if err := parseFile("manifest", o.manifest, j.parseManifest); err != nil {
		return nil, err
	}
	if err := parseFile("script", o.script, j.parseScript); err != nil {
		return nil, err
	}
	if err := parseFile("job", o.job, j.parseDescription); err != nil {
		return nil, err
	}
	if o.job == "" { // the measurement is the whole description
		return j, j.parseDescription([]byte("{}"))
	}
	return j, nil
}

// completeJob fills in what the description leaves open, which may depend on the cluster. It generates a
// manifest or script if the target needs one.
func (o *hintOptions) completeJob(c *cobra.Command, j *hintJob, cluster *inventory.Cluster) error {
	fields, err := j.defaultFields(c, cluster)
	if err != nil {
		return err
	}

	// Merge the defaults before parsing, so that ParseJob validates the complete job.
	for key, value := range j.given {
		fields[key] = value
	}
	j.Job, err = parseJob(fields, j.measured)
	switch {
	case err != nil && o.job != "":
		return fmt.Errorf("--job %s: %w", o.job, err)
	case err != nil:
		return err
	}

	knowsOverlap := j.Overlap > 0 || j.given["overlap"] != nil || len(j.Groups) > 0
	if o.network.Profile != nil && !knowsOverlap {
		j.Overlap = o.network.Profile.Overlap
	}

	switch {
	case j.manifest == nil && render.Lookup(o.target).Kubernetes:
		j.manifest, err = j.program.Manifest(j.Name, j.Ranks)
	case j.script == nil && o.target == "slurm":
		j.script, err = j.program.Script(j.Name, j.Ranks)
	}
	if err != nil || j.manifest == nil || j.RanksPerPod > 0 {
		return err
	}
	j.RanksPerPod, err = j.manifest.RanksPerPod(j.Ranks)
	return err
}

func (j *hintJob) parseManifest(text []byte) (err error) {
	j.manifest, err = jobspec.ParseManifest(text)
	return err
}

func (j *hintJob) parseScript(text []byte) (err error) {
	j.script, err = jobspec.ParseScript(string(text))
	return err
}

func (j *hintJob) parseDescription(text []byte) (err error) {
	if err := json.Unmarshal(text, &j.given); err != nil {
		return fmt.Errorf("parse job: %w", err)
	}
	hasFileToPatch := j.manifest != nil || j.script != nil
	if hasFileToPatch && j.given["run"] != nil {
		return errors.New(`"run" cannot be combined with --manifest or --script; remove it`)
	}

	j.program, err = jobspec.ParseProgram(j.given["run"])
	return err
}

// invalidInJobName matches the characters that are replaced in the name of a Slurm job.
var invalidInJobName = regexp.MustCompile(`[^\w.-]`)

// defaultFields returns the fields of a job description that follow from the manifest or script. If
// the description has no number of ranks, it reports how they were counted.
func (j *hintJob) defaultFields(c *cobra.Command, cluster *inventory.Cluster) (map[string]any, error) {
	var file, name string
	var count jobspec.RankCount
	switch {
	case j.manifest != nil:
		file = "manifest"
		name = j.manifest.Name
		count = j.manifest.CountRanks()
	case j.script != nil:
		file = "script"
		name = invalidInJobName.ReplaceAllString(j.script.Options["job-name"], "_")
		count = j.script.CountRanks(cluster)
	case j.given["ranks"] == nil && j.measured == nil:
		return nil, errors.New(`the number of ranks is unknown; set "ranks" in the job description, or add --manifest or --script`)
	default:
		return map[string]any{}, nil
	}

	switch {
	case j.given["ranks"] == nil && count.Ranks == 0:
		return nil, fmt.Errorf(`the %s does not determine the number of ranks, because %s; set "ranks" in the job description`,
			file, count.Basis)
	case j.given["ranks"] == nil:
		c.PrintErrf("counted %d ranks in the %s (%s); set \"ranks\" if that is wrong\n", count.Ranks, file, count.Basis)
	case j.script != nil && !j.script.HasSize():
		c.PrintErrln("warning: the script has no --ntasks, --nodes or --gpus, and a hint adds none; " +
			"Slurm allocates one node unless you pass one of them to sbatch")
	case count.Ranks > 0 && string(j.given["ranks"]) != strconv.Itoa(count.Ranks): // as when a smaller run was measured
		c.PrintErrf("warning: the hint is for %s ranks, but the %s seems to have %d (%s); remove \"ranks\" to use that number\n",
			j.given["ranks"], file, count.Ranks, count.Basis)
	}
	return map[string]any{"name": name, "ranks": count.Ranks}, nil
}

// demand returns what the job needs from a node, and the constraints that this omits.
func (j *hintJob) demand(cluster *inventory.Cluster) (d inventory.Demand, unmodeled []string, err error) {
	switch {
	case j.manifest != nil:
		d, err = j.manifest.Demand(j.Ranks)
		unmodeled = j.manifest.Unmodeled()
		if cluster.Format != inventory.Kubernetes {
			d.Reject = nil
			unmodeled = append(unmodeled, "taints and selectors, which require a node list")
		}
	case j.script != nil:
		d, err = j.script.Demand(j.Ranks)
		unmodeled = j.script.Unmodeled()
	default:
		d = j.program.Demand(cluster.HasGPUs())
	}
	return d, unmodeled, err
}

// loadCluster reads the files of --topology, or else queries Kubernetes.
func (o *hintOptions) loadCluster(c *cobra.Command, client *kubectl.Client, j *hintJob) (*inventory.Cluster, error) {
	opts := o.cluster
	opts.Network = o.network.Network
	if o.topology == nil {
		cluster, err := client.Cluster(c.Context(), opts)
		if err != nil {
			return nil, fmt.Errorf("query the cluster, since there is no --topology: %w", err)
		}
		return cluster, nil
	}

	if !render.Lookup(o.target).Kubernetes {
		opts.Partition = j.program.Queue
	}
	if j.script != nil {
		opts.Partition = j.script.Options["partition"]
		opts.DefaultPartition = true
	}

	files, err := inventory.Read(o.topology, c.InOrStdin())
	if err != nil {
		return nil, cli.Usagef("--topology: %w", err)
	}
	cluster, err := inventory.Parse(opts, files...)
	if err != nil {
		return nil, cli.Usagef("--topology: %w", err)
	}
	return cluster, nil
}

// selectNodes returns the nodes that can run j. It reports assumptions and excluded nodes, and
// confines j to one fabric.
func (o *hintOptions) selectNodes(c *cobra.Command, cluster *inventory.Cluster, j *hintJob) (*inventory.Selection, error) {
	d, unmodeled, err := j.demand(cluster)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	d.Slots = o.slots
	for _, warning := range cluster.Warnings {
		c.PrintErrln("warning:", warning)
	}
	for _, name := range unmodeled {
		c.PrintErrln("warning: the hint does not account for", name)
	}

	nodes, err := cluster.Select(d)
	if err != nil {
		return nil, err
	}
	if len(nodes.Excluded) > 0 {
		c.PrintErrln("excluded nodes:", nodes.Excluded)
	}
	wantsGPUs := d.Resources.GPUs() > 0 || d.Resources[inventory.GPU] > 0 // of one vendor, or of any
	if wantsGPUs && !cluster.HasGPUs() && o.nodes == nil {
		c.PrintErrln("warning: the topology does not say which nodes have GPUs; add slurm.conf to --topology, or use --nodes")
	}

	confined := nodes.Confine(j.Job)
	if confined.Require != j.Require {
		c.PrintErrf("the switches form separate fabrics, so the job must fit in one %s\n", confined.Require)
	}
	j.Job = confined

	for _, note := range o.network.Notes(nodes.Topology, nodes.Assumptions) {
		c.PrintErrln(note)
	}
	return nodes, nil
}
