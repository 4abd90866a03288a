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
)

const (
	maxNames        = 1 << 22 // in all host lists together
	maxIncludeDepth = 4
)

var (
	// slurmSyntax matches a file whose first statement is a parameter or an Include directive.
	slurmSyntax    = regexp.MustCompile(`(?i)\A(\s|#.*\n)*(\w+[ \t]*=|include[ \t])`)
	slurmInclude   = regexp.MustCompile(`(?i)^\s*include\s+(\S+)\s*$`)
	slurmField     = regexp.MustCompile(`(?:^|\s)(\w+)=("[^"]*"|\S*)`)
	spacedName     = regexp.MustCompile(`\s+=`)
	spacedValue    = regexp.MustCompile(`=\s+([^\s=]+)(\s|$)`) // as opposed to an empty value
	slurmDown      = regexp.MustCompile(`(?i)\b(DOWN|DRAIN|FAIL|FUTURE)`)
	scontrolOutput = regexp.MustCompile(`(?m)^[^#\n]* (CPUTot|TotalCPUs)=`)
	parenthesized  = regexp.MustCompile(`\([^)]*\)`)
)

// record maps the lowercase parameter names of one statement to their values.
type record map[string]string

// slurmConfig holds the contents of slurm.conf, topology.conf and topology.yaml, and of the
// equivalent output of scontrol show.
type slurmConfig struct {
	nodes       []*Node
	memberOf    map[string][]string // partitions by node, from scontrol
	downStates  map[string]string   // by node
	partitions  []record
	nodeSets    map[string]record
	defaults    map[string]record // by statement
	conf        slurmTopology     // from topology.conf
	topologies  []slurmTopology   // from topology.yaml
	spanFabrics bool
	warnings    []string
	names       int // expanded so far
}

func newSlurmConfig() *slurmConfig {
	return &slurmConfig{
		memberOf: map[string][]string{}, downStates: map[string]string{},
		nodeSets: map[string]record{}, defaults: map[string]record{},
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
	names, err := hostlist.Expand(strings.Join(parts, ","))
	if s.names += len(names); s.names > maxNames {
		return nil, fmt.Errorf("the host lists have more than %d names", maxNames)
	}
	return names, err
}

type statement struct {
	line int
	text string
}

// statements removes comments and joins continued lines.
func statements(text string) (all []statement) {
	scontrol := scontrolOutput.MatchString(text) // indents the further lines of a node or partition
	continued := false
	for i, line := range strings.Split(text, "\n") {
		if !scontrol { // which prints # in kernel versions
			line, _, _ = strings.Cut(line, "#")
		}
		line, continues := strings.CutSuffix(strings.TrimRight(line, " \t\r"), `\`)
		if len(all) > 0 && (continued || scontrol && strings.HasPrefix(line, " ")) {
			all[len(all)-1].text += line
		} else if line != "" {
			all = append(all, statement{i + 1, line})
		}
		continued = continues
	}
	return all
}

func (s *slurmConfig) parseConf(f File, depth int) (err error) {
	for _, st := range statements(string(f.Text)) {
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
	if !filepath.IsAbs(name) {
		name = filepath.Join(dir, name)
	}
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		s.warnings = append(s.warnings, "included file "+name+" was not found; any nodes that it defines are missing")
		return nil
	}
	text, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	if err := s.parseConf(File{name, text}, depth+1); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func (s *slurmConfig) parseStatement(text string) error {
	text = spacedValue.ReplaceAllString(spacedName.ReplaceAllString(text, "="), "=$1$2")
	fields := slurmField.FindAllStringSubmatch(text, -1)
	if fields == nil {
		return fmt.Errorf("want NAME=VALUE, got %q", text)
	}
	kind, r := strings.ToLower(fields[0][1]), record{}
	maps.Copy(r, s.defaults[kind])
	for _, f := range fields {
		r[strings.ToLower(f[1])] = strings.Trim(f[2], `"`)
	}
	if (kind == "nodename" || kind == "partitionname") && strings.EqualFold(r[kind], "DEFAULT") {
		s.defaults[kind] = r
		return nil
	}
	switch kind {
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
	default: // slurm.conf has many other parameters
		if kind != "aggregatedblock" && r["nodes"]+r["switches"] != "" {
			return fmt.Errorf("unsupported parameter %s; want SwitchName or BlockName", fields[0][1])
		}
	}
	return nil
}

func (s *slurmConfig) addNodes(r record) error {
	names, err := s.expand(r["nodename"])
	number := func(keys ...string) float64 {
		for _, key := range keys {
			if text := r[key]; text != "" {
				n, parseErr := strconv.ParseUint(text, 10, 40)
				if parseErr != nil {
					err = fmt.Errorf("%s=%s: want a number", key, text)
				}
				return float64(n)
			}
		}
		return 0
	}
	sockets := cmp.Or(number("sockets"), max(number("boards"), 1)*max(number("socketsperboard"), 1))
	threads := sockets * max(number("corespersocket"), 1) * max(number("threadspercore"), 1)
	resources := Resources{CPU: cmp.Or(number("cpus", "cputot", "procs"), threads)}
	if mebibytes := number("realmemory"); mebibytes > 1 { // 1 is the default
		resources[Memory] = mebibytes * (1 << 20)
	}
	if err != nil {
		return err
	}
	gpus, gpuType := ParseGRES(r["gres"])
	maps.Copy(resources, gpus)
	features := strings.Split(cmp.Or(r["features"], r["feature"], r["availablefeatures"]), ",")
	for _, name := range names {
		n := &Node{Name: name, Resources: resources, GPUType: gpuType, Features: features, units: r["topology"]}
		n.setState(r["state"])
		if list := r["partitions"]; list != "" {
			s.memberOf[name] = strings.Split(list, ",")
		}
		s.nodes = append(s.nodes, n)
	}
	return nil
}

// ParseGRES returns the GPUs in a list of Slurm generic resources, such as "gpu:a100:4(S:0-1),nic:2",
// and the first GPU type. The total is named [GPU], and the count of each type "gpu:TYPE".
func ParseGRES(list string) (gpus Resources, firstType string) {
	gpus = Resources{GPU: 0}
	for entry := range strings.SplitSeq(parenthesized.ReplaceAllString(list, ""), ",") {
		parts := strings.Split(strings.TrimPrefix(entry, "gres/"), ":")
		if parts[0] != "gpu" {
			continue
		}
		count := 1.0
		if n, err := strconv.ParseUint(parts[len(parts)-1], 10, 20); err == nil {
			count, parts = float64(n), parts[:len(parts)-1]
		}
		gpus[GPU] += count
		if len(parts) > 1 && parts[1] != "no_consume" {
			gpus[GPU+":"+strings.ToLower(parts[1])] += count
			firstType = cmp.Or(firstType, parts[1])
		}
	}
	return gpus, firstType
}

// setState makes n unavailable if a node in the given Slurm state accepts no jobs.
func (n *Node) setState(state string) {
	if slurmDown.MatchString(state) {
		n.Unavailable = "state " + state
	}
}

// addDownNodes adds a DownNodes statement.
func (s *slurmConfig) addDownNodes(r record) error {
	names, err := s.expand(r["downnodes"])
	for _, name := range names {
		s.downStates[name] = cmp.Or(r["state"], "DOWN")
	}
	return err
}

func (s *slurmConfig) cluster(opts Options) (*Cluster, error) {
	c := &Cluster{Nodes: s.nodes, Warnings: s.warnings, spanFabrics: s.spanFabrics}
	if !c.HasGPUs() { // GPUs, if any, are not configured as generic resources
		for _, n := range c.Nodes {
			delete(n.Resources, GPU)
		}
	}
	partition := opts.Partition
	for _, p := range s.partitions {
		if opts.Partition == "" && opts.DefaultPartition && strings.EqualFold(p["default"], "YES") {
			partition = p["partitionname"]
		}
		if p["partitionname"] == partition {
			opts.Topology = cmp.Or(opts.Topology, p["topology"])
		}
	}
	if err := s.applyTopology(c, opts.Topology); err != nil {
		return nil, err
	}
	if len(c.Nodes) == 0 {
		return nil, errors.New("the Slurm configuration lists no nodes; add slurm.conf or the output of scontrol show nodes")
	}
	for _, n := range c.Nodes {
		n.setState(s.downStates[n.Name])
	}
	return c, s.restrict(c, partition)
}

// restrict makes the nodes outside a comma-separated list of partitions unavailable.
func (s *slurmConfig) restrict(c *Cluster, list string) error {
	if list == "" {
		return nil
	}
	if len(s.partitions)+len(s.memberOf) == 0 {
		c.warnf("the nodes of partition %s are unknown; add slurm.conf or the output of scontrol show nodes", list)
		return nil
	}
	known := s.partitionNames()
	for name := range strings.SplitSeq(list, ",") {
		if !slices.Contains(known, name) {
			return fmt.Errorf("unknown partition %q; available: %s", name, strings.Join(known, ", "))
		}
	}
	wanted := func(name string) bool { return slices.Contains(strings.Split(list, ","), name) }
	members := map[string]bool{}
	for _, p := range s.partitions {
		if wanted(p["partitionname"]) {
			if err := s.addMembers(members, p["nodes"]); err != nil {
				return fmt.Errorf("partition %s: %w", p["partitionname"], err)
			}
		}
	}
	for _, n := range c.Nodes {
		if !members["ALL"] && !members[n.Name] && !slices.ContainsFunc(s.memberOf[n.Name], wanted) {
			n.Unavailable = "not in partition " + list
		}
	}
	return nil
}

func (s *slurmConfig) partitionNames() []string {
	names := slices.Concat(slices.Collect(maps.Values(s.memberOf))...)
	for _, p := range s.partitions {
		names = append(names, p["partitionname"])
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// addMembers adds a list of nodes and node sets to members.
func (s *slurmConfig) addMembers(members map[string]bool, list string) error {
	names, err := s.expand(list)
	if err != nil {
		return err
	}
	for _, name := range names {
		set := s.nodeSets[name]
		inSet, err := s.expand(set["nodes"])
		if err != nil {
			return err
		}
		for _, member := range append(inSet, name) {
			members[member] = true
		}
		if feature := set["feature"]; feature != "" {
			for _, n := range s.nodes {
				members[n.Name] = members[n.Name] || slices.Contains(n.Features, feature)
			}
		}
	}
	return nil
}
