package inventory

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/placement"
)

// Format identifies the source of a cluster's topology.
type Format int

// Topology formats.
const (
	SlurmFlat  Format = iota // node definitions without a topology
	SlurmTree                // topology/tree
	SlurmBlock               // topology/block
	Kubernetes               // node labels
	Native                   // the JSON encoding of placement.Topology
)

// String returns the name of the Slurm plugin, such as "topology/tree", or else "Kubernetes" or "Ringo".
func (f Format) String() string {
	names := []string{"topology/flat", "topology/tree", "topology/block", "Kubernetes", "Ringo"}
	if f < 0 || int(f) >= len(names) {
		return fmt.Sprintf("Format(%d)", int(f))
	}
	return names[f]
}

// ErrUnknownFormat is wrapped by the error for a file that is in none of the supported formats.
var ErrUnknownFormat = errors.New("unknown format; want the output of kubectl get nodes -o json, " +
	"Slurm's topology.conf, topology.yaml or slurm.conf, or a Ringo topology")

// Node is one machine.
type Node struct {
	Name string
	// Resources holds the allocatable resources. On Kubernetes, a missing entry means none.
	// Otherwise it means that the amount is unknown. Nodes may share the map, so do not modify it.
	Resources Resources
	// Used holds the requests of the node's pods or the allocation that scontrol reports, and what
	// [Selection.Reserve] has added.
	Used Resources
	// GPUType is the product name in the node's labels or its first type of GPU in Slurm, or empty.
	GPUType string
	// Unavailable is the reason why the node accepts no jobs, or empty.
	Unavailable string

	Labels   map[string]string // Kubernetes only
	Taints   []Taint           // Kubernetes only
	Features []string          // Slurm only; nil if unknown
	// Partitions lists the node's Slurm partitions in alphabetical order.
	Partitions []string

	domains []string // innermost first; unused on Kubernetes
	units   string   // Slurm's Topology parameter, such as "ib:spine:leaf,nvl:block1"
	nics    int
}

// Cluster is a set of nodes and their topology. It is safe for concurrent use as long as no node is
// modified, which [Selection.Reserve] and [Selection.Release] do.
type Cluster struct {
	Format Format
	Nodes  []*Node // in the order of the files, including those that are unavailable
	// Partitions lists the Slurm partitions in alphabetical order.
	Partitions []string
	// Minor is the highest minor version of the kubelets, such as 34, or 0 if it is unknown.
	Minor int
	// BlockSize is the number of nodes with which Slurm plans in each base block, or 0 if the files do not state it.
	BlockSize int
	// Warnings describes problems in the input that did not prevent loading it.
	Warnings []string
	// Ignored names the parameters in the files that affect Slurm's decisions but not those of this
	// package, such as MaxNodes and PriorityWeightAge.
	Ignored []string

	levels      []placement.Level // between node and cluster, or all levels for the Native format
	spanFabrics bool              // jobs may span nodes that have no switch in common
	network     placement.Network
	grants      grantRules
}

// Options selects among the alternatives that the files describe. The zero value is valid.
type Options struct {
	// Levels gives the name and Kubernetes label of each level between node and cluster, innermost
	// first. If it is nil, the levels are inferred from well-known labels.
	Levels []placement.Level
	// Partition is a comma-separated list of Slurm partitions. If the files define partitions, the
	// nodes of all others are unavailable. If Partition is empty, all nodes are available, unless
	// DefaultPartition is set.
	Partition string
	// DefaultPartition makes an empty Partition mean the one with Default=YES, as it does for sbatch.
	DefaultPartition bool
	// Reservation says that the job runs in a Slurm reservation. Otherwise the nodes that are reserved or under
	// maintenance are unavailable.
	Reservation bool
	// Topology names an entry of topology.yaml. The default is the partition's or the cluster's.
	Topology string
	// Network gives the link costs of each [Selection].
	Network placement.Network
}

// File is a named input.
type File struct {
	Name string // used in errors, and to find the files that slurm.conf includes
	Text []byte
}

// Load reads the named files and calls [Parse]. The name "-" means standard input.
func Load(opts Options, names ...string) (*Cluster, error) {
	files, err := Read(names, os.Stdin)
	if err != nil {
		return nil, err
	}
	return Parse(opts, files...)
}

// Read reads the named files for [Parse]. The name "-" means stdin. Each may have up to 384 MiB.
func Read(names []string, stdin io.Reader) ([]File, error) {
	files := make([]File, len(names))
	for i, name := range names {
		content, err := readFile(name, stdin)
		if err != nil {
			return nil, err
		}
		files[i] = File{Name: name, Text: content}
	}
	return files, nil
}

func readFile(name string, stdin io.Reader) ([]byte, error) {
	if name == "-" {
		return text.Read(stdin, input.Data)
	}
	return text.ReadFile(name, input.Data)
}

// Parse detects the format of each file and combines them into one cluster. It reads further files
// only for Slurm's Include directive.
//
// An error in a file names the file and the line or item. It is also an error if the files list no node
// or one node twice, or if an option is for another kind of cluster.
func Parse(opts Options, files ...File) (*Cluster, error) {
	if len(files) == 0 {
		return nil, errors.New("no files; want a Kubernetes node list, or Slurm's topology.conf or slurm.conf")
	}

	var in contents
	for _, f := range files {
		if err := in.add(f); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name, err)
		}
	}

	mixesFormats := (in.native != nil && len(files) > 1) || (in.kube != nil && in.slurm != nil)
	switch {
	case mixesFormats:
		return nil, errors.New("cannot combine Kubernetes, Slurm and Ringo topologies")
	case in.kube == nil && opts.Levels != nil:
		return nil, errors.New("topology labels require a Kubernetes node list")
	case in.slurm == nil && opts.Topology != "":
		return nil, errors.New("a topology name requires Slurm's topology.yaml")
	}

	c, err := in.cluster(opts)
	if err != nil {
		return nil, err
	}
	if err := c.checkNames(); err != nil {
		return nil, err
	}
	if opts.Partition != "" && c.Partitions == nil {
		c.warnf("the nodes of partition %s are unknown; add slurm.conf or the output of scontrol show nodes", opts.Partition)
	}

	c.network = opts.Network
	for _, n := range c.Nodes {
		if n.Used == nil {
			n.Used = Resources{}
		}
	}
	return c, nil
}

// checkNames returns an error if two nodes have the same name.
func (c *Cluster) checkNames() error {
	seen := make(map[string]bool, len(c.Nodes))
	for _, n := range c.Nodes {
		if seen[n.Name] {
			return fmt.Errorf("node %s is defined twice; pass only one file that lists it", n.Name)
		}
		seen[n.Name] = true
	}
	return nil
}

// contents accumulates what the files describe.
type contents struct {
	native *placement.Topology
	kube   []kubeObject
	slurm  *slurmConfig
}

func (in *contents) cluster(opts Options) (*Cluster, error) {
	switch {
	case in.native != nil:
		return fromNative(in.native), nil
	case in.slurm != nil:
		return in.slurm.cluster(opts)
	}
	return fromKubernetes(in.kube, opts.Levels)
}

func (in *contents) slurmConfig() *slurmConfig {
	if in.slurm == nil {
		in.slurm = newSlurmConfig()
	}
	return in.slurm
}

func (in *contents) add(f File) error {
	f.Text = input.TrimMark(f.Text) // the caller of Parse may have read the file itself
	if slurmSyntax.Match(f.Text) {
		return in.slurmConfig().parseConf(f, 0)
	}

	documents, err := toJSON(f.Text)
	if err != nil {
		return err
	}
	if len(documents) == 0 {
		return ErrUnknownFormat
	}
	for _, doc := range documents {
		if err := in.addDocument(doc); err != nil {
			return err
		}
	}
	return nil
}

// addDocument adds a JSON document, whose format it infers from the keys.
func (in *contents) addDocument(doc []byte) error {
	if doc[0] == '[' {
		return in.addArray(doc)
	}

	var keys struct{ Version, Items, Cluster, Metadata, Nodes json.RawMessage }
	if doc[0] != '{' {
		return ErrUnknownFormat
	}
	if err := input.UnmarshalJSON(doc, &keys); err != nil {
		return err
	}
	switch {
	case keys.Items != nil:
		return in.addKubernetes(keys.Items)
	case keys.Cluster != nil: // the configuration of k8s-cluster-simulator
		return in.addKubernetes(keys.Cluster)
	case keys.Metadata != nil: // a single Kubernetes object
		return in.addKubernetes(slices.Concat([]byte("["), doc, []byte("]")))
	case keys.Version != nil || hasSlots(keys.Nodes): // the version is optional
		if in.native != nil {
			return errors.New("there is a second topology; pass only one")
		}
		return json.Unmarshal(doc, &in.native)
	}
	return ErrUnknownFormat
}

// hasSlots reports whether nodes is a JSON array in which some node states its slots. The keys "levels" and
// "nodes" alone do not identify a topology, because the simulator's cluster descriptions have them too.
func hasSlots(nodes json.RawMessage) bool {
	type node struct{ Slots json.RawMessage }
	var list []node
	_ = json.Unmarshal(nodes, &list) // anything but an array leaves the list empty
	return slices.ContainsFunc(list, func(n node) bool { return n.Slots != nil })
}

// addArray adds a JSON array of Kubernetes objects, which have metadata, or of Slurm topologies.
func (in *contents) addArray(doc []byte) error {
	var entries []struct{ Metadata json.RawMessage }
	if err := json.Unmarshal(doc, &entries); err != nil || len(entries) == 0 {
		return ErrUnknownFormat
	}
	if entries[0].Metadata == nil {
		return in.slurmConfig().parseYAML(doc)
	}
	return in.addKubernetes(doc)
}

// toJSON returns the JSON encoding of each nonempty document in a JSON or YAML file.
func toJSON(content []byte) ([][]byte, error) {
	if json.Valid(content) {
		return [][]byte{bytes.TrimSpace(content)}, nil
	}

	var documents [][]byte
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	for {
		node, err := text.NextDocument(decoder)
		if errors.Is(err, io.EOF) {
			return documents, nil
		}
		if err != nil {
			return nil, err
		}

		var value any
		if err := node.Decode(&value); err != nil {
			return nil, err
		}
		if value == nil {
			continue
		}

		doc, err := json.Marshal(value)
		if err != nil {
			return nil, err
		}
		documents = append(documents, doc)
	}
}

func (c *Cluster) warnf(format string, args ...any) {
	c.Warnings = append(c.Warnings, fmt.Sprintf(format, args...))
}

// HasGPUs reports whether any node is known to have a GPU.
func (c *Cluster) HasGPUs() bool {
	return slices.ContainsFunc(c.Nodes, func(n *Node) bool { return n.Resources[GPU] > 0 })
}
