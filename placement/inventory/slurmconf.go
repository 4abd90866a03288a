package inventory

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/internal/input/text"
)

const (
	maxNodes        = 1 << 18
	maxStatement    = 1 << 21 // in bytes
	maxIncludes     = 1 << 12
	maxIncludeDepth = 4

	// Limits on the numbers in a NodeName statement, far above those of any real node.
	numberBits   = 40
	gpuCountBits = 20
)

var (
	// slurmSyntax matches a file whose first statement is a parameter or an Include directive.
	slurmSyntax    = regexp.MustCompile(`(?i)\A(\s|#.*\n)*(\w+[ \t]*=|include[ \t])`)
	slurmInclude   = regexp.MustCompile(`(?i)^\s*include\s+(\S+)\s*$`)
	slurmField     = regexp.MustCompile(`(?:^|\s)(\w+)=("[^"]*"|\S*)`)
	spacedName     = regexp.MustCompile(`\s+=`)
	spacedValue    = regexp.MustCompile(`=\s+([^\s=]+)(\s|$)`) // as opposed to an empty value
	scontrolOutput = regexp.MustCompile(`(?m)^[^#\n]* (CPUTot|TotalCPUs)=`)
	parenthesized  = regexp.MustCompile(`\([^)]*\)`)
)

var errTooManyNodes = fmt.Errorf("the cluster has more than %d nodes", maxNodes)

// record maps the lowercase parameter names of one statement to their values.
type record map[string]string

// slurmConfig holds the contents of slurm.conf, topology.conf and topology.yaml, and of the
// equivalent output of scontrol show.
type slurmConfig struct {
	nodes       []*Node
	memberOf    map[string][]string // partitions by node, from scontrol
	states      map[string][]string // by node, from NodeName and DownNodes
	partitions  []record
	nodeSets    map[string]record
	defaults    map[string]record // by statement
	conf        slurmTopology     // from topology.conf
	topologies  []slurmTopology   // from topology.yaml
	plugin      string            // TopologyPlugin
	global      record            // the parameters of the whole cluster
	threads     int               // see grantRules
	spanFabrics bool
	ignored     map[string]bool // see Cluster.Ignored
	warnings    []string
	unknownGPUs []string // the nodes whose jobs may use any of their GPUs
	names       hostlist.Budget
	includes    int // directives so far
}

func newSlurmConfig() *slurmConfig {
	return &slurmConfig{
		global:   record{},
		ignored:  map[string]bool{},
		memberOf: map[string][]string{},
		states:   map[string][]string{},
		nodeSets: map[string]record{},
		defaults: map[string]record{},
	}
}

// expand expands a host list, which may be empty.
func (s *slurmConfig) expand(list string) ([]string, error) {
	parts := strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
	if len(parts) == 0 || list == "(null)" {
		return nil, nil
	}
	if strings.Contains(list, "{") {
		return nil, fmt.Errorf("host list functions such as %s are not supported; use the output of scontrol show nodes", list)
	}

	names, err := s.names.Expand(strings.Join(parts, ","))
	if len(names) > maxNodes {
		return nil, errTooManyNodes
	}
	return names, err
}

type statement struct {
	line int
	text string
}

// statements removes comments and joins continued lines.
func statements(text string) []statement {
	// The output of scontrol has no comments, and prints # in kernel versions. It indents the further
	// lines of a node or partition.
	fromScontrol := scontrolOutput.MatchString(text)

	var all []statement
	afterBackslash := false
	for i, line := range strings.Split(text, "\n") {
		if !fromScontrol {
			line, _, _ = strings.Cut(line, "#")
		}
		line = strings.TrimRight(line, " \t\r")
		content, endsInBackslash := strings.CutSuffix(line, `\`)

		isContinuation := afterBackslash || (fromScontrol && strings.HasPrefix(content, " "))
		if isContinuation && len(all) > 0 {
			all[len(all)-1].text += content
		} else if content != "" {
			all = append(all, statement{line: i + 1, text: content})
		}
		afterBackslash = endsInBackslash
	}
	return all
}

// parseConf adds a file in the syntax of slurm.conf. depth counts the Include directives that led to it.
func (s *slurmConfig) parseConf(f File, depth int) error {
	for _, st := range statements(string(f.Text)) {
		if len(st.text) > maxStatement {
			return fmt.Errorf("line %d: the statement has more than %d MiB", st.line, maxStatement>>20)
		}

		var err error
		if m := slurmInclude.FindStringSubmatch(st.text); m != nil {
			err = s.include(filepath.Dir(f.Name), m[1], depth)
		} else {
			err = s.parseStatement(st.text)
		}
		if err != nil {
			return fmt.Errorf("line %d: %w", st.line, err)
		}
	}
	return nil
}

func (s *slurmConfig) include(dir, name string, depth int) error {
	if depth == maxIncludeDepth {
		return fmt.Errorf("more than %d nested includes", maxIncludeDepth)
	}
	s.includes++
	if s.includes > maxIncludes {
		return fmt.Errorf("more than %d includes", maxIncludes)
	}
	if !filepath.IsAbs(name) {
		name = filepath.Join(dir, name)
	}

	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		s.warnings = append(s.warnings, "included file "+name+" was not found; any nodes that it defines are missing")
		return nil
	}

	content, err := text.ReadFile(name, input.Data)
	if err != nil {
		return err
	}
	if err := s.parseConf(File{name, content}, depth+1); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// parseStatement adds a statement such as "NodeName=n[1-4] CPUs=8". Its first parameter gives its kind.
func (s *slurmConfig) parseStatement(text string) error {
	// Remove the spaces around each equals sign.
	text = spacedName.ReplaceAllString(text, "=")
	text = spacedValue.ReplaceAllString(text, "=$1$2")
	fields := slurmField.FindAllStringSubmatch(text, -1)
	if fields == nil {
		return fmt.Errorf("want NAME=VALUE, got %q", text)
	}

	firstName := fields[0][1]
	kind := strings.ToLower(firstName)
	r := record{}
	maps.Copy(r, s.defaults[kind])

	// The first value wins in the output of scontrol, which ends with free text such as "Reason=state=bad".
	if strings.Contains(text, " CPUTot=") || strings.Contains(text, " TotalCPUs=") {
		slices.Reverse(fields)
	}
	for _, field := range fields {
		name, value := field[1], field[2]
		r[strings.ToLower(name)] = strings.Trim(value, `"`)
	}

	hasDefaults := kind == "nodename" || kind == "partitionname"
	if hasDefaults && strings.EqualFold(r[kind], "DEFAULT") {
		s.defaults[kind] = r
		return nil
	}

	s.noteIgnored(kind, r)
	switch kind {
	case "topologyplugin":
		s.plugin = strings.ToLower(r[kind])
	case "nodename":
		return s.addNodes(r)
	case "downnodes":
		return s.addDownNodes(r)
	case "partitionname":
		s.partitions = append(s.partitions, r)
	case "topologyparam":
		s.spanFabrics = strings.Contains(strings.ToLower(r[kind]), "topooptional")
	case "nodeset":
		s.nodeSets[r[kind]] = r
	case "switchname", "blockname", "blocksizes":
		if extra := strings.TrimSpace(slurmField.ReplaceAllString(text, "")); extra != "" {
			return fmt.Errorf("unexpected %q; values must not contain spaces", extra)
		}
		return s.addTopology(kind, r)
	default:
		// slurm.conf has many other parameters. Reject only what looks like a misspelled topology.
		listsMembers := r["nodes"] != "" || r["switches"] != ""
		if listsMembers && kind != "aggregatedblock" {
			return fmt.Errorf("unsupported parameter %s; want SwitchName or BlockName", firstName)
		}
		maps.Copy(s.global, r)
	}
	return nil
}

// addNodes adds a NodeName statement.
func (s *slurmConfig) addNodes(r record) error {
	resources, err := cpusAndMemory(r)
	if err != nil {
		return err
	}
	names, err := s.expand(r["nodename"])
	if err != nil {
		return err
	}

	if len(s.nodes)+len(names) > maxNodes {
		return errTooManyNodes
	}

	s.threads = max(s.threads, cpusPerCore(r, resources[CPU]))
	gpus, gpuType := ParseGRES(r["gres"])
	maps.Copy(resources, gpus)
	features := splitList(cmp.Or(r["features"], r["feature"], r["availablefeatures"]))
	used, knowsGPUs, err := usedResources(r, resources[CPU])
	if err != nil {
		return err
	}

	if !knowsGPUs && gpus[GPU] > 0 {
		s.unknownGPUs = append(s.unknownGPUs, names...)
		maps.Copy(used, gpus)
	}

	for _, name := range names {
		n := &Node{
			Name:      name,
			Resources: resources,
			Used:      maps.Clone(used),
			GPUType:   gpuType,
			Features:  features,
			units:     r["topology"],
		}
		s.states[name] = append(s.states[name], r["state"])
		s.memberOf[name] = splitList(r["partitions"])
		s.nodes = append(s.nodes, n)
	}
	return nil
}

// isTrue reports whether Slurm reads a value as true.
func isTrue(value string) bool {
	return slices.Contains([]string{"YES", "UP", "TRUE", "1"}, strings.ToUpper(value))
}

// splitList splits a comma-separated list. The result is not nil.
func splitList(list string) []string {
	if list == "" || list == "(null)" {
		return []string{}
	}
	return strings.Split(list, ",")
}

// cpusAndMemory returns these resources of a NodeName statement. If it does not give the number of
// CPUs, each hardware thread is one.
func cpusAndMemory(r record) (Resources, error) {
	p := numberParser{record: r}
	sockets := p.number("sockets")
	boards := p.count("boards")
	socketsPerBoard := p.count("socketsperboard")
	coresPerSocket := p.count("corespersocket")
	threadsPerCore := p.count("threadspercore")
	cpus := p.number("cpus", "cputot", "procs")
	mebibytes := p.number("realmemory")
	if p.err != nil {
		return nil, p.err
	}

	if sockets == 0 {
		sockets = boards * socketsPerBoard
	}
	if cpus == 0 {
		cpus = sockets * coresPerSocket * threadsPerCore
	}
	resources := Resources{CPU: cpus}
	if mebibytes > 1 { // 1 is the default
		resources[Memory] = mebibytes * (1 << 20)
	}
	return resources, nil
}

// numberParser reads the numeric parameters of a record, and keeps the last error.
type numberParser struct {
	record record
	err    error
}

// number returns the value of the first of keys that is set, or 0.
func (p *numberParser) number(keys ...string) float64 {
	for _, key := range keys {
		text := p.record[key]
		if text == "" {
			continue
		}
		n, err := strconv.ParseUint(text, 10, numberBits)
		if err != nil {
			p.err = fmt.Errorf("%s=%s: want a number", key, text)
		}
		return float64(n)
	}
	return 0
}

// count is like number for a parameter that is at least 1.
func (p *numberParser) count(key string) float64 {
	return max(p.number(key), 1)
}

// ParseGRES returns the GPUs in a list of Slurm generic resources, such as "gpu:a100:4(S:0-1),nic:2",
// and the first GPU type. The total is named [GPU], and the count of each type "gpu:TYPE".
func ParseGRES(list string) (gpus Resources, firstType string) {
	gpus = Resources{GPU: 0}
	list = parenthesized.ReplaceAllString(list, "") // socket lists may contain commas and colons
	for entry := range strings.SplitSeq(list, ",") {
		// An entry is NAME[:TYPE][:no_consume][:COUNT].
		parts := strings.Split(strings.TrimPrefix(entry, "gres/"), ":")
		if parts[0] != "gpu" {
			continue
		}

		count := 1.0
		last := len(parts) - 1
		if n, err := strconv.ParseUint(parts[last], 10, gpuCountBits); err == nil {
			count = float64(n)
			parts = parts[:last]
		}
		gpus[GPU] += count

		if len(parts) > 1 && parts[1] != "no_consume" && parts[1] != "" { // scontrol prints a missing type as (null)
			gpuType := parts[1]
			gpus[GPU+":"+strings.ToLower(gpuType)] += count
			if firstType == "" {
				firstType = gpuType
			}
		}
	}
	return gpus, firstType
}

// addDownNodes adds a DownNodes statement.
func (s *slurmConfig) addDownNodes(r record) error {
	names, err := s.expand(r["downnodes"])
	if err != nil {
		return err
	}
	for _, name := range names {
		name = memberName(name)
		s.states[name] = append(s.states[name], cmp.Or(r["state"], "DOWN"))
	}
	return nil
}

// cluster combines the statements of all files.
func (s *slurmConfig) cluster(opts Options) (*Cluster, error) {
	c := &Cluster{
		Nodes:       s.nodes,
		Partitions:  s.partitionNames(),
		Warnings:    s.warnings,
		Ignored:     slices.Sorted(maps.Keys(s.ignored)),
		spanFabrics: s.spanFabrics,
	}
	if !c.HasGPUs() { // GPUs, if any, are not configured as generic resources
		for _, n := range c.Nodes {
			delete(n.Resources, GPU)
		}
	}

	partition, topology := s.choosePartition(opts)
	c.grants = s.grantRules(partition)
	if err := s.applyTopology(c, topology); err != nil {
		return nil, err
	}

	// Without NodeName statements, the nodes come from the topology. They are complete only now.
	if len(c.Nodes) == 0 {
		return nil, errors.New("the Slurm configuration lists no nodes; add slurm.conf or the output of scontrol show nodes")
	}

	s.applyStates(c, opts.Reservation)
	s.checkPlugin(c)
	if len(s.unknownGPUs) > 0 {
		c.warnf("the files do not tell which GPUs are in use on nodes with jobs, such as %s, so all of them count as used; "+
			"unless they are shared as shards, use the output of scontrol -d show nodes", s.unknownGPUs[0])
	}

	if err := s.assignPartitions(c); err != nil {
		return nil, err
	}
	return c, c.restrict(partition)
}

// choosePartition returns the list of partitions and the topology that opts selects. Either may be empty.
func (s *slurmConfig) choosePartition(opts Options) (partition, topology string) {
	partition = opts.Partition
	topology = opts.Topology
	useDefault := opts.Partition == "" && opts.DefaultPartition
	for _, p := range s.partitions {
		if useDefault && isTrue(p["default"]) {
			partition = p["partitionname"]
		}
		if topology == "" && p["partitionname"] == partition {
			topology = p["topology"]
		}
	}
	return partition, topology
}

// assignPartitions sets the partitions of each node. A partition may list its nodes, and in the output
// of scontrol, a node lists its partitions.
func (s *slurmConfig) assignPartitions(c *Cluster) error {
	for _, p := range s.partitions {
		name := p["partitionname"]
		members := map[string]bool{}
		if err := s.addMembers(members, p["nodes"]); err != nil {
			return fmt.Errorf("partition %s: %w", name, err)
		}
		for _, n := range c.Nodes {
			if members[allNodes] || members[n.Name] {
				n.Partitions = append(n.Partitions, name)
			}
		}
	}

	for _, n := range c.Nodes {
		n.Partitions = append(n.Partitions, s.memberOf[n.Name]...)
		slices.Sort(n.Partitions)
		n.Partitions = slices.Compact(n.Partitions)
	}
	return nil
}

// restrict makes the nodes outside a comma-separated list of partitions unavailable.
func (c *Cluster) restrict(list string) error {
	if list == "" || c.Partitions == nil {
		return nil
	}

	wanted := strings.Split(list, ",")
	for _, name := range wanted {
		if !slices.Contains(c.Partitions, name) {
			return fmt.Errorf("unknown partition %q; available: %s", name, strings.Join(c.Partitions, ", "))
		}
	}

	for _, n := range c.Nodes {
		if !n.InPartition(wanted...) {
			n.Unavailable = "not in partition " + list
		}
	}
	return nil
}

// Leaf returns the name of n's leaf switch or base block in Slurm, or "" if it has none.
func (n *Node) Leaf() string {
	if len(n.domains) == 0 {
		return ""
	}
	return n.domains[0]
}

// InPartition reports whether n is in at least one of the named Slurm partitions.
func (n *Node) InPartition(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { return slices.Contains(n.Partitions, name) })
}

func (s *slurmConfig) partitionNames() []string {
	var names []string
	for _, ofNode := range s.memberOf {
		names = append(names, ofNode...)
	}
	for _, p := range s.partitions {
		names = append(names, p["partitionname"])
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// allNodes stands for every node in a list of members.
const allNodes = "ALL"

// memberName returns allNodes for that keyword in any case, and otherwise name.
func memberName(name string) string {
	if strings.EqualFold(name, allNodes) {
		return allNodes
	}
	return name
}

// addMembers adds a list of nodes and node sets to members.
func (s *slurmConfig) addMembers(members map[string]bool, list string) error {
	names, err := s.expand(list)
	if err != nil {
		return err
	}

	for _, name := range names {
		members[memberName(name)] = true
		if set, isSet := s.nodeSets[name]; isSet {
			if err := s.addNodeSet(members, set); err != nil {
				return err
			}
		}
	}
	return nil
}

// addNodeSet adds to members the nodes that a NodeSet statement selects by name or by feature.
func (s *slurmConfig) addNodeSet(members map[string]bool, set record) error {
	names, err := s.expand(set["nodes"])
	if err != nil {
		return err
	}
	for _, name := range names {
		members[memberName(name)] = true
	}

	feature := set["feature"]
	for _, n := range s.nodes {
		if feature != "" && slices.Contains(n.Features, feature) {
			members[n.Name] = true
		}
	}
	return nil
}
