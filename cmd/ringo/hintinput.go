package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/kubectl"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/internal/report/fileversion"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// hintJob is a job description and the file to patch, if the target has one.
type hintJob struct {
	*placement.Job
	given    map[string]json.RawMessage // the fields of the description, by their keys in lower case
	measured *placement.Job             // or nil
	manifest *jobspec.Manifest
	script   *jobspec.Script
}

// parseFile parses the file named by a flag, unless the flag is not set.
func parseFile(flag, name string, parse func([]byte) error) error {
	if name == "" {
		return nil
	}
	content, err := text.ReadFile(name, input.Description)
	if err != nil {
		return fmt.Errorf("--%s: %w", flag, err)
	}
	if err := parse(content); err != nil {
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
	return j, nil
}

// completeJob fills in what the description leaves open, which may depend on the cluster.
func (o *hintOptions) completeJob(j *hintJob, cluster *inventory.Cluster) error {
	fields, err := o.defaultFields(j, cluster)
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

	if j.manifest == nil || j.RanksPerPod > 0 {
		return nil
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

func (j *hintJob) parseDescription(text []byte) error {
	if err := fileversion.CheckJSON("job", text, placement.Version); err != nil {
		return err
	}

	// Only the type Job shows which keys set the same field.
	var fields map[string]json.RawMessage
	if err := cmp.Or(input.DecodeJSON(text, &fields), input.DecodeJSON(text, new(placement.Job))); err != nil {
		return fmt.Errorf("parse job: %w", err)
	}

	j.given = map[string]json.RawMessage{}
	for key, value := range fields {
		j.given[input.FoldKey(key)] = value
	}
	return nil
}

// invalidInJobName matches the characters that are replaced in the name of a Slurm job.
var invalidInJobName = regexp.MustCompile(`[^\w.-]`)

// defaultFields returns the fields of a job description that follow from the manifest or script. If
// the number of ranks is neither given nor measured, it notes how they were counted.
func (o *hintOptions) defaultFields(j *hintJob, cluster *inventory.Cluster) (map[string]any, error) {
	known := string(j.given["ranks"])
	if known == "" && j.measured != nil {
		known = strconv.Itoa(j.measured.Ranks)
	}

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
	case known == "":
		return nil, errors.New(`the number of ranks is unknown; set "ranks" in the job description, or add --manifest or --script`)
	default:
		return map[string]any{}, nil
	}

	fields := map[string]any{"name": name}
	switch {
	case known == "" && count.Ranks == 0:
		return nil, fmt.Errorf(`the %s does not determine the number of ranks, because %s; set "ranks" in the job description`,
			file, count.Basis)
	case known == "":
		fields["ranks"] = count.Ranks
		o.notes.Addf("counted %d ranks in the %s (%s); set \"ranks\" if that is wrong", count.Ranks, file, count.Basis)
	case j.script != nil && !j.script.HasSize():
		o.notes.Add("warning: the script has no --ntasks, --nodes or --gpus, and a hint adds none; " +
			"Slurm allocates one node unless you pass one of them to sbatch")
	case count.Ranks > 0 && known != strconv.Itoa(count.Ranks): // as when a smaller run was measured
		o.notes.Addf("warning: the hint is for %s ranks, but the %s seems to have %d (%s); set \"ranks\" to the size of the job",
			known, file, count.Ranks, count.Basis)
	}
	return fields, nil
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
		d = new(inventory.Pod).Demand() // which avoids tainted nodes
		d.Resources[rankResource(cluster)] = 1
	}
	return d, unmodeled, err
}

// rankResource returns the resource of which a rank takes one unit if there is no manifest or script.
func rankResource(cluster *inventory.Cluster) string {
	if cluster.HasGPUs() {
		return inventory.GPU
	}
	return inventory.CPU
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

	if j.script != nil {
		opts.Partition = j.script.Options["partition"]
		opts.DefaultPartition = true
		opts.Reservation = j.script.Has("reservation")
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

// selectNodes returns the nodes that can run j. It notes the excluded nodes, and
// confines j to one fabric.
func (o *hintOptions) selectNodes(cluster *inventory.Cluster, j *hintJob) (*inventory.Selection, error) {
	d, unmodeled, err := j.demand(cluster)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	d.Slots = o.slots
	for _, warning := range cluster.Warnings {
		o.notes.Addf("warning: %s", warning)
	}
	for _, name := range unmodeled {
		o.notes.AddItem("warning: the hint does not account for ", name, "")
	}

	nodes, err := cluster.Select(d)
	if err != nil {
		return nil, err
	}
	if len(nodes.Excluded) > 0 {
		o.notes.Addf("excluded nodes: %s", nodes.Excluded)
	}
	wantsGPUs := d.Resources.GPUs() > 0 || d.Resources[inventory.GPU] > 0 // of one vendor, or of any
	if wantsGPUs && !cluster.HasGPUs() && o.nodes == nil {
		o.notes.Add("warning: the topology does not say which nodes have GPUs; add slurm.conf to --topology, or use --nodes")
	}

	confined := nodes.Confine(j.Job)
	if confined.Require != j.Require {
		o.notes.Addf("the switches form separate fabrics, so the job must fit in one %s", confined.Require)
	}
	j.Job = confined
	return nodes, nil
}
