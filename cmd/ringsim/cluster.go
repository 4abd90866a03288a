package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/netflag"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/describe"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// assumedGPUs is the number of GPUs per node if neither the files nor --gpus-per-node give one.
const assumedGPUs = 8

// clusterFiles loads the cluster of --cluster. It does so once for all runs of a comparison.
type clusterFiles struct {
	options     inventory.Options
	gpusPerNode int
	network     netflag.Flags
	cpusAsGPUs  bool // see workload.Trace.CPUsAsGPUs

	once          sync.Once
	cluster       *sim.Cluster
	changes       []sim.Change
	networkNotes  []string                   // relevant only if jobs communicate
	listed        map[string]*inventory.Node // by name; nil unless the cluster was imported
	hasPartitions bool
	hasBlocks     bool // the files describe Slurm's topology/block
	err           error
}

func (cf *clusterFiles) addFlags(f *cli.Flags) {
	f.Add("", "gpus-per-node", "N", "", "GPUs per node, instead of those that Kubernetes or Slurm files list",
		cli.Into(&cf.gpusPerNode, cli.Int), cli.NoCompletion)
	f.Add("", "partition", "LIST", "", "simulate only the nodes and jobs of these Slurm partitions",
		cli.Into(&cf.options.Partition, cli.String), cli.NoCompletion)
	f.Add("", "topology-name", "NAME", "", "entry of topology.yaml to use instead of the default",
		cli.Into(&cf.options.Topology, cli.String), cli.NoCompletion)
	f.Add("", "labels", "LIST", "", "custom Kubernetes topology labels, innermost first, as in rack=example.com/rack",
		cli.Into(&cf.options.Levels, inventory.ParseLevels), cli.NoCompletion)
	cf.network.Add(f)
}

// rejectFlags returns an error if a flag was given that only applies to imported clusters.
func (cf *clusterFiles) rejectFlags() error {
	importOnlyFlagGiven := cf.gpusPerNode != 0 || cf.options.Topology != "" || cf.options.Levels != nil
	if importOnlyFlagGiven {
		return errors.New("--gpus-per-node, --topology-name and --labels require Kubernetes or Slurm files in --cluster")
	}
	return nil
}

// load returns the cluster that a size or a comma-separated list of files describes.
// If cpusAsGPUs is set, each CPU of a node becomes a GPU.
func (cf *clusterFiles) load(spec string, cpusAsGPUs bool) (*sim.Cluster, []sim.Change, error) {
	cf.once.Do(func() {
		cf.cpusAsGPUs = cpusAsGPUs
		if err := cf.parse(spec); err != nil {
			cf.err = fmt.Errorf("--cluster %s: %w", spec, err)
		}
	})
	return cf.cluster, slices.Clone(cf.changes), cf.err
}

// parse sets the results of load.
func (cf *clusterFiles) parse(spec string) error {
	if nodes, gpus, isSize := describe.ParseSize(spec); isSize {
		d, err := describe.Uniform(nodes, gpus)
		if err != nil {
			return err
		}
		return cf.build(d)
	}

	files, err := inventory.Read(strings.Split(spec, ","), os.Stdin)
	if err != nil {
		return fmt.Errorf("want a size such as 32x4 or a readable file: %w", err)
	}
	cf.options.Network = cf.network.Network
	imported, err := inventory.Parse(cf.options, files...)
	if len(files) == 1 && isDescription(files[0].Text, imported, err) {
		d, err := describe.Decode(files[0].Text)
		if err != nil {
			return err
		}
		return cf.build(d)
	}
	if err != nil {
		return err
	}
	return cf.convert(imported)
}

// isDescription reports whether text is the simulator's own YAML description, given the results of
// inventory.Parse for it.
func isDescription(text []byte, imported *inventory.Cluster, err error) bool {
	if errors.Is(err, inventory.ErrUnknownFormat) {
		return true
	}
	if err == nil && imported.Format != inventory.Native {
		return false
	}

	// Parse takes any file with a version for a topology. But the nodes of a topology have slots, and those of a
	// description have GPUs or CPUs.
	type node struct{ Slots, GPUs, CPUs any }
	var file struct{ Nodes []node }
	_ = yaml.Unmarshal(text, &file) // other formats have no such nodes
	return slices.ContainsFunc(file.Nodes, func(n node) bool { return n.Slots == nil && (n.GPUs != nil || n.CPUs != nil) })
}

// build creates the cluster from a size or from the simulator's own description.
func (cf *clusterFiles) build(d *describe.Description) error {
	if err := cf.rejectFlags(); err != nil {
		return err
	}
	if cf.cpusAsGPUs {
		replaceGPUsWithCPUs(d.Nodes)
	}
	cluster, assumptions, err := d.Cluster(cf.network.Network)
	if err != nil {
		return err
	}

	cf.cluster = cluster
	cf.changes = d.Changes
	cf.networkNotes = cf.network.Notes(cluster.Topology, assumptions)
	return nil
}

// replaceGPUsWithCPUs gives each node that states its CPUs one GPU for each.
func replaceGPUsWithCPUs(nodes []sim.Node) {
	replaced := 0
	for i := range nodes {
		if n := &nodes[i]; n.CPUs >= 1 {
			n.GPUs = int(n.CPUs)
			n.Links = nil
			replaced++
		}
	}
	notes.Addf("the jobs use only CPUs; counting those of %d nodes, and the GPUs of %d nodes that state none",
		replaced, len(nodes)-replaced)
}

// convert creates the cluster from the usable nodes of an imported one.
func (cf *clusterFiles) convert(imported *inventory.Cluster) error {
	selected, err := cf.selectNodes(imported)
	if err != nil {
		return err
	}

	reportIgnored(imported, selected)

	cf.hasPartitions = imported.Partitions != nil
	cf.hasBlocks = imported.Format == inventory.SlurmBlock
	cf.listed = map[string]*inventory.Node{}
	for _, n := range selected.Nodes {
		cf.listed[n.Name] = n
	}

	nodes := simulatedNodes(selected)
	if selected.Fabric != "" {
		nodes = largestFabric(nodes)
		notes.Addf("the switches form separate fabrics; simulating the largest, with %d of %d nodes", len(nodes), len(selected.Nodes))
	}

	// The selection has applied the flags already.
	d := describe.Description{Levels: selected.Topology.Levels(), Nodes: nodes}
	cf.cluster, _, err = d.Cluster(placement.Network{})
	cf.networkNotes = cf.network.Notes(selected.Topology, selected.Assumptions)
	return err
}

// reportIgnored names what the files state but the simulation does not apply.
func reportIgnored(imported *inventory.Cluster, selected *inventory.Selection) {
	if imported.Ignored != nil {
		notes.Addf("ignoring Slurm's %s; \"ringsim policies\" lists the options of --policy slurm", strings.Join(imported.Ignored, ", "))
	}
	if slices.ContainsFunc(selected.Nodes, func(n *inventory.Node) bool { return len(n.Taints) > 0 }) {
		notes.Add("ignoring the nodes' taints")
	}
	if slices.ContainsFunc(selected.Nodes, func(n *inventory.Node) bool { return n.Used[inventory.CPU]+n.Used[inventory.GPU] > 0 }) {
		notes.Add("ignoring the resources in use; the simulation starts with an idle cluster")
	}
}

// simulatedNodes combines each selected node's place in the topology with its resources.
func simulatedNodes(selected *inventory.Selection) []sim.Node {
	const bytesPerGB = 1 << 30

	nodes := make([]sim.Node, len(selected.Nodes))
	for i, placed := range selected.Topology.Nodes() {
		listed := selected.Nodes[i]
		nodes[i] = sim.Node{
			Name:     placed.Name,
			Location: placed.Location,
			GPUs:     placed.Slots,
			NICs:     placed.NICs,
			Type:     listed.GPUType,
			CPUs:     listed.Resources[inventory.CPU],
			MemoryGB: listed.Resources[inventory.Memory] / bytesPerGB,
		}
	}
	return nodes
}

// selectNodes returns the available nodes with GPUs, or with CPUs for jobs that use those. Simulated
// jobs tolerate all taints.
func (cf *clusterFiles) selectNodes(c *inventory.Cluster) (*inventory.Selection, error) {
	for _, warning := range c.Warnings {
		notes.Add(warning)
	}

	hasCPUs := slices.ContainsFunc(c.Nodes, func(n *inventory.Node) bool { return n.Resources[inventory.CPU] > 0 })
	demand := inventory.Demand{Slots: cf.gpusPerNode}
	switch {
	case cf.gpusPerNode < 0:
		return nil, errors.New("--gpus-per-node must be positive")
	case cf.cpusAsGPUs && hasCPUs:
		demand.Resources = inventory.Resources{inventory.CPU: 1}
	case c.HasGPUs():
		demand.Resources = inventory.Resources{inventory.GPU: 1}
	case cf.gpusPerNode == 0 && c.Format == inventory.Kubernetes:
		return nil, errors.New("no node has an allocatable GPU; set --gpus-per-node to assume some")
	case cf.gpusPerNode == 0:
		demand.Slots = assumedGPUs
		notes.Addf("the files list no %s; assuming %d per node (add slurm.conf or set --gpus-per-node)", cf.slotName(), assumedGPUs)
	}

	selected, err := c.Select(demand)
	if err != nil {
		return nil, err
	}
	if len(selected.Excluded) > 0 {
		notes.Addf("excluded nodes: %v", selected.Excluded)
	}
	return selected, nil
}

// slotName returns what the GPUs of the simulation stand for.
func (cf *clusterFiles) slotName() string {
	if cf.cpusAsGPUs {
		return "CPUs"
	}
	return "GPUs"
}

// largestFabric returns the nodes of the outermost domain that has the most GPUs.
func largestFabric(nodes []sim.Node) []sim.Node {
	gpus := map[string]int{} // by fabric
	for _, n := range nodes {
		gpus[fabricOf(n)] += n.GPUs
	}

	fabrics := slices.Sorted(maps.Keys(gpus)) // so that the name breaks ties
	largest := slices.MaxFunc(fabrics, func(a, b string) int { return gpus[a] - gpus[b] })
	return slices.DeleteFunc(nodes, func(n sim.Node) bool { return fabricOf(n) != largest })
}

// fabricOf returns the outermost domain of n.
func fabricOf(n sim.Node) string {
	name, _, _ := strings.Cut(n.Location, "/")
	return name
}

// checkChanges returns an error if a change refers to a job that is not in the trace.
func checkChanges(changes []sim.Change, trace *workload.Trace) error {
	for i, change := range changes {
		if change.Job == "" {
			continue
		}
		exists := slices.ContainsFunc(trace.Jobs, func(a workload.Arrival) bool { return a.Label() == change.Job })
		if !exists {
			return fmt.Errorf("change %d: the workload has no job %s", i+1, change.Job)
		}
	}
	return nil
}
