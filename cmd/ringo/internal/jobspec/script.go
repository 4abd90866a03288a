package jobspec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

const (
	beginMarker = "# BEGIN ringo hint\n"
	endMarker   = "# END ringo hint\n"
)

var (
	// insertedBlock matches the comments before the first command, and then a marked block.
	insertedBlock = regexp.MustCompile(`\A((?:[ \t\r]*(?:#.*)?\n)*?)` + beginMarker + `((?:.*\n)*?)` + endMarker)
	// insertedLine matches the lines that a hint puts in that block.
	insertedLine = regexp.MustCompile(`^(# |#SBATCH --(switches|segment)=\S+\n|export RINGO_HINT=|setenv RINGO_HINT )`)
	// slurmDirective matches the start of a directive. sbatch also accepts the obsolete #SLURM.
	slurmDirective = regexp.MustCompile(`^#(SBATCH|SLURM)`)
	// foreignDirective matches the directives of PBS and LSF, which sbatch translates into options.
	foreignDirective = regexp.MustCompile(`^#(PBS|BSUB)`)
	// leadingFlags matches the short options without a value at the start of a word such as -HN2.
	leadingFlags = regexp.MustCompile(`^-[HOQsvW]+`)
	// directiveWord matches a word, which may contain quoted parts, or a trailing comment.
	directiveWord = regexp.MustCompile(`(?:"[^"]*"|'[^']*'|[^\s#])+|#.*`)
	// anyDirective also matches those of PBS, LSF and burst buffers, which sbatch reads too.
	anyDirective = regexp.MustCompile(`^#[A-Z]{2}`)
	bourneShell  = regexp.MustCompile(`\b(ba|da|k|z)?sh\b`)
	memorySize   = regexp.MustCompile(`^(\d+)([KMGT]?)B?$`)
	unquote      = strings.NewReplacer(`"`, "", "'", "")

	// longOptions maps the alternative names of sbatch options to the usual ones.
	longOptions = map[string]string{
		"B": "extra-node-info",
		"c": "cpus-per-task",
		"C": "constraint",
		"F": "nodefile",
		"G": "gpus",
		"J": "job-name",
		"M": "clusters",
		"n": "ntasks",
		"N": "nodes",
		"p": "partition",
		"S": "core-spec",
		"w": "nodelist",
		"x": "exclude",

		"cluster":        "clusters",
		"tasks-per-node": "ntasks-per-node",
	}
	// relevantOptions and perNodeOptions list the options that affect a hint.
	relevantOptions = strings.Fields(`constraint cpus-per-gpu cpus-per-task exclude gpus gpus-per-task job-name
		mem-per-cpu mem-per-gpu nodefile nodelist nodes ntasks ntasks-per-gpu ntasks-per-node partition reservation
		segment switches`)
	// perNodeOptions grant something on each node.
	perNodeOptions = strings.Fields(`core-spec cores-per-socket exclusive extra-node-info gpus-per-node gpus-per-socket
		gres mem mincpus sockets-per-node thread-spec tmp`)
	// unmodeledOptions restrict the nodes in ways that a hint does not account for.
	unmodeledOptions = strings.Fields(`cluster-constraint clusters contiguous core-spec cores-per-socket extra-node-info
		gpus-per-socket mincpus nodefile ntasks-per-socket prefer reservation sockets-per-node spread-job thread-spec
		threads-per-core tmp tres-per-task`)
)

// Script is a batch script; see sbatch(1).
type Script struct {
	// Options holds the values of the #SBATCH directives by long option name.
	Options map[string]string

	header, body string // split after the last directive
	foreign      string // "#PBS" or "#BSUB" if the script has such directives

	// Counts are zero if the script does not determine them.
	nodes, tasks, tasksPerNode     int
	gpus, gpusPerNode, gpusPerTask int
	gpuShares                      inventory.Resources // fraction of the GPUs that must have each type

	// Parsed values by option.
	counts map[string]int
	memory map[string]float64 // bytes
	hosts  map[string][]string
}

// ParseScript parses a batch script. It discards the lines added by an earlier [Script.Insert].
func ParseScript(text string) (*Script, error) {
	if !strings.HasPrefix(text, "#!") {
		return nil, errors.New("a batch script must start with #! and the path of a shell")
	}
	text = removeInserted(text)

	s := &Script{Options: map[string]string{}}
	offset := 0
	for line := range strings.Lines(text) {
		trimmed := strings.TrimSpace(line)
		isCommand := trimmed != "" && trimmed[0] != '#'
		if isCommand {
			break // sbatch ignores directives after the first command
		}
		isFirstLine := offset == 0
		offset += len(line)

		// The inserted lines end with a command, which must not hide any directive.
		if anyDirective.MatchString(line) || isFirstLine {
			s.header = strings.TrimSuffix(text[:offset], "\n") + "\n" // the last line may lack its newline
			s.body = text[offset:]
		}

		s.foreign = cmp.Or(s.foreign, foreignDirective.FindString(line))
		prefix := slurmDirective.FindString(line)
		if prefix == "" {
			continue
		}
		if err := s.parseDirective(line[len(prefix):]); err != nil {
			return nil, err
		}
	}

	err := s.parseValues()
	return s, err
}

// removeInserted returns text without the lines of an earlier hint. It keeps the directives and commands
// that the user has since put between the markers, and any markers in the body, as in a here-document.
func removeInserted(text string) string {
	match := insertedBlock.FindStringSubmatch(text)
	if match == nil {
		return text
	}

	before, block := match[1], match[2]
	after := text[len(match[0]):]

	var b strings.Builder
	b.WriteString(before)
	for line := range strings.Lines(block) {
		if !insertedLine.MatchString(line) {
			b.WriteString(line)
		}
	}
	b.WriteString(after)
	return b.String()
}

// parseDirective records the options of one #SBATCH line, in any of the forms --name=value,
// --name value, -nvalue and -n value.
func (s *Script) parseDirective(text string) error {
	name := "" // the option to which a separate value belongs
	for _, word := range directiveWord.FindAllString(text, -1) {
		value := unquote.Replace(word)
		value = leadingFlags.ReplaceAllString(value, "-")
		switch {
		case word[0] == '#':
			return nil
		case strings.EqualFold(value, "hetjob"), strings.EqualFold(value, "packjob"), word == ":":
			return errors.New("heterogeneous jobs are not supported")
		case value == "-": // only options without a value
			name = ""
		case strings.HasPrefix(value, "--"):
			name, value, _ = strings.Cut(value[2:], "=")
			name = completeOption(name)
		case len(value) > 1 && value[0] == '-':
			name = value[1:2]
			value = value[2:]
		}

		// For "--name value", the first word records an empty value, and the second replaces it.
		s.Options[cmp.Or(longOptions[name], name)] = value
	}
	return nil
}

// completeOption expands an unambiguous abbreviation of a long option, as sbatch does.
func completeOption(prefix string) string {
	var matches []string
	for _, option := range slices.Concat(relevantOptions, perNodeOptions) {
		if strings.HasPrefix(option, prefix) {
			matches = append(matches, option)
		}
	}
	if len(matches) == 1 {
		return matches[0]
	}
	return prefix
}

func (s *Script) parseValues() error {
	s.gpuShares = inventory.Resources{}
	s.counts = map[string]int{}
	s.memory = map[string]float64{}
	s.hosts = map[string][]string{}

	for _, name := range slices.Sorted(maps.Keys(s.Options)) { // for a reproducible result
		value := s.Options[name]
		if err := s.parseValue(name, value); err != nil {
			return fmt.Errorf("#SBATCH --%s=%s: %w", name, value, err)
		}
	}
	s.deriveCounts()
	return nil
}

// deriveCounts fills in the numbers of nodes and tasks that follow from other options. A count that
// the script sets is never replaced.
func (s *Script) deriveCounts() {
	s.nodes = s.counts["nodes"]
	s.tasks = s.counts["ntasks"]
	s.tasksPerNode = s.counts["ntasks-per-node"]
	s.gpus = s.counts["gpus"]
	s.gpusPerTask = s.counts["gpus-per-task"]
	s.gpusPerNode = max(s.counts["gpus-per-node"], s.counts["gres"])

	// A ratio between tasks and GPUs determines one from the other.
	if tasksPerGPU := s.counts["ntasks-per-gpu"]; tasksPerGPU > 0 {
		s.tasks = cmp.Or(s.tasks, s.gpus*tasksPerGPU)
		s.tasksPerNode = cmp.Or(s.tasksPerNode, s.gpusPerNode*tasksPerGPU)
		s.gpus = cmp.Or(s.gpus, ceilDiv(s.tasks, tasksPerGPU))
	}
	if s.tasks == 0 && s.gpusPerTask > 0 {
		s.tasks = s.gpus / s.gpusPerTask
	}

	if s.nodes == 0 {
		s.nodes = s.impliedNodes()
	}
	if s.tasks == 0 {
		s.tasks = s.nodes * max(s.tasksPerNode, 1)
	}
}

// impliedNodes returns the number of nodes that follows from the options other than --nodes, or 0.
func (s *Script) impliedNodes() int {
	switch {
	case s.tasks == 1:
		return 1
	case s.gpus > 0 && s.gpusPerNode > 0:
		return ceilDiv(s.gpus, s.gpusPerNode)
	case s.tasks > 0 && s.tasksPerNode > 0:
		return ceilDiv(s.tasks, s.tasksPerNode)
	case s.tasks == 0:
		return len(s.hosts["nodelist"])
	default:
		return 0
	}
}

func (s *Script) parseValue(name, value string) error {
	switch name {
	case "nodes", "ntasks", "ntasks-per-node", "ntasks-per-gpu", "cpus-per-task", "cpus-per-gpu":
		return s.parseCount(name, value)
	case "gres", "gpus", "gpus-per-node", "gpus-per-task":
		return s.parseGPUs(name, value)
	case "mem", "mem-per-cpu", "mem-per-gpu":
		return s.parseMemory(name, value)
	case "nodelist", "exclude":
		return s.parseHosts(name, value)
	}
	return nil
}

// countBits limits the counts in scripts and manifests to about a million.
const countBits = 20

func (s *Script) parseCount(name, value string) error {
	// --nodes may be a range or a list, of which the first number counts.
	first, _, _ := strings.Cut(strings.ReplaceAll(value, ",", "-"), "-")
	n, err := strconv.ParseUint(first, 10, countBits)
	if err != nil {
		return errors.New("want a number")
	}
	s.counts[name] = int(n)
	return nil
}

func (s *Script) parseGPUs(name, value string) error {
	if strings.Contains(value, "$") {
		return errors.New("sbatch does not expand variables in directives")
	}
	if name != "gres" { // the other options have the same syntax without the resource name
		value = "gpu:" + strings.ReplaceAll(value, ",", ",gpu:")
	}

	gpus, _ := inventory.ParseGRES(value)
	total := gpus[inventory.GPU]
	s.counts[name] = int(total)
	for gpuType, count := range gpus {
		if count > 0 {
			s.gpuShares[gpuType] = count / total
		}
	}
	return nil
}

func (s *Script) parseMemory(name, value string) error {
	match := memorySize.FindStringSubmatch(strings.ToUpper(value))
	if match == nil {
		return errors.New("want a size such as 64G")
	}
	amount, err := strconv.ParseFloat(match[1], 64)
	if err != nil {
		return err
	}

	unit := cmp.Or(match[2], "M")
	powerOf1024 := strings.Index("BKMGT", unit)
	s.memory[name] = amount * float64(int64(1)<<(10*powerOf1024))
	return nil
}

func (s *Script) parseHosts(name, value string) error {
	if value == "" || s.unmodeled(name) {
		return nil
	}
	hosts, err := hostlist.Expand(value)
	if err != nil {
		return err
	}
	s.hosts[name] = hosts
	return nil
}

func ceilDiv(a, b int) int { return (a + b - 1) / b }

// Has reports whether the script sets any of the given options.
func (s *Script) Has(options ...string) bool {
	return slices.ContainsFunc(options, func(name string) bool {
		_, isSet := s.Options[name]
		return isSet
	})
}

// hasNodeRange reports whether --nodes allows several sizes.
func (s *Script) hasNodeRange() bool {
	sizes := strings.FieldsFunc(s.Options["nodes"], func(r rune) bool { return r == '-' || r == ',' })
	return len(slices.Compact(sizes)) > 1
}

// hasOnlyPerNodeCounts reports whether the script has a size only because Slurm allocates one node by default.
func (s *Script) hasOnlyPerNodeCounts() bool {
	return s.tasks == 0 && s.gpus == 0 && (s.tasksPerNode > 0 || s.gpusPerNode > 0)
}

// HasSize reports whether the script sets a number of nodes, tasks or GPUs for the whole job.
func (s *Script) HasSize() bool { return s.tasks > 0 || s.gpus > 0 }

// FixedNodes returns the number of nodes that the job gets on any cluster, or 0 if Slurm chooses it.
func (s *Script) FixedNodes() int {
	switch {
	case s.hasNodeRange():
		return 0
	case s.Has("nodes"), s.tasks == 1:
		return s.nodes
	case s.gpus > 0 && s.gpusPerNode > 0:
		return exactQuotient(s.gpus, s.gpusPerNode)
	case s.Has("ntasks") && s.Has("ntasks-per-node"):
		return exactQuotient(s.tasks, s.tasksPerNode)
	}
	return 0
}

// exactQuotient returns a/b, or 0 if that is not a whole number.
func exactQuotient(a, b int) int {
	if b == 0 || a%b != 0 {
		return 0
	}
	return a / b
}

// VariableGrant returns the reason why the job's tasks, CPUs, memory or GPUs depend on how many nodes
// Slurm chooses, or "" if they do not.
func (s *Script) VariableGrant() string {
	switch {
	case s.FixedNodes() > 0:
		return ""
	case s.foreign != "":
		return "its " + s.foreign + " directives may apply to each node"
	case s.hasNodeRange():
		return "--nodes is a range"
	}

	for _, name := range perNodeOptions {
		if s.Has(name) {
			return "--" + name + " applies to each node"
		}
	}
	if !s.Has("ntasks") && (s.HasSize() || s.Has("ntasks-per-node")) {
		return "--ntasks is not set"
	}
	return ""
}

// RequiredLeaves returns the number of leaf switches of the nodes that the job must get. known is false if
// the script names them in a form that is not read, such as a file.
func (s *Script) RequiredLeaves(cluster *inventory.Cluster) (count int, known bool) {
	if s.Has("nodefile") || s.unmodeled("nodelist") {
		return 0, false
	}
	listed := s.hosts["nodelist"]
	if nodes := s.FixedNodes(); nodes > 0 && nodes < len(listed) { // Slurm chooses among them
		return 0, true
	}

	leaves := map[string]bool{}
	for _, n := range cluster.Nodes {
		if slices.Contains(listed, n.Name) {
			leaves[n.Leaf()] = true
		}
	}
	return len(leaves), true
}

// SiteGrant returns the result of [inventory.Cluster.NodeGrant] for the job. No setting matters if the
// number of nodes is fixed.
func (s *Script) SiteGrant(cluster *inventory.Cluster) (setting string, known bool) {
	if s.FixedNodes() > 0 {
		return "", true
	}
	return cluster.NodeGrant(inventory.SlurmRequest{
		CPUsPerTask: cmp.Or(s.counts["cpus-per-task"], s.counts["cpus-per-gpu"]*s.gpusPerTask),
		Memory:      s.memory["mem-per-cpu"] > 0 || s.memory["mem-per-gpu"] > 0,
		GPUs:        len(s.gpuShares) > 0,
	})
}

// Demand returns the demand of a task if the job has the given number of ranks, or that of a node
// if the script determines the number of nodes.
func (s *Script) Demand(ranks int) (inventory.Demand, error) {
	d := inventory.Demand{Reject: s.reject}

	// Find the number of tasks, and how many of them share a node. perNode stays 0 if Slurm chooses that.
	tasks := ranks // unless the script says otherwise, each rank is a task
	perNode := s.tasksPerNode
	spreadsOverRange := s.hasNodeRange() && (s.Has("ntasks") || s.gpus > 0) // the smallest size may not suffice
	switch {
	case spreadsOverRange && !s.Has("ntasks") && s.gpusPerTask == 0:
		return s.demandPerGPU(), nil
	case s.tasks > 0:
		tasks = s.tasks
		if s.nodes > 0 && !spreadsOverRange {
			perNode = cmp.Or(perNode, ceilDiv(tasks, s.nodes))
		}
	case s.hasOnlyPerNodeCounts(): // one node, or as many as the ranks fill if the command line adds some
		perNode = max(perNode, 1)
		ranksPerNode := perNode
		if perNode == 1 { // a node's only task starts a rank for each GPU
			ranksPerNode = max(s.gpusPerNode, s.gpusPerTask, 1)
		}
		tasks = perNode * ceilDiv(ranks, ranksPerNode)
	case s.gpus > 0 && s.tasksPerNode <= 1:
		return s.demandPerGPU(), nil
	}

	evenOnNodes := s.nodes > 0 && ranks%s.nodes == 0
	if ranks%tasks != 0 && !evenOnNodes {
		return d, fmt.Errorf("the job's %d ranks do not divide evenly among the script's %d tasks", ranks, tasks)
	}

	// The unit of the demand is a node's tasks if their number is known. Otherwise it is one task, and
	// any number of them share the GPUs that the script requests per node.
	unitTasks := 1
	unitGPUs := 0
	if perNode > 0 {
		unitTasks = min(perNode, tasks)
		unitGPUs = s.gpusPerNode
		d.MaxPerNode = 1
	}

	shareOfGPUs := ceilDiv(unitTasks*s.gpus, tasks)
	unitGPUs = max(unitGPUs, unitTasks*s.gpusPerTask, shareOfGPUs)
	d.Ranks = ceilDiv(unitTasks*ranks, tasks)
	d.Resources = s.resources(unitGPUs, unitTasks)
	return d, nil
}

// demandPerGPU returns the demand of a job whose GPUs may be anywhere. Those of a node share its tasks.
func (s *Script) demandPerGPU() inventory.Demand {
	return inventory.Demand{Reject: s.reject, Ranks: 1, Resources: s.resources(1, 0)}
}

// resources returns what so many GPUs and tasks need on one node.
func (s *Script) resources(gpus, tasks int) inventory.Resources {
	cpusForTasks := tasks * max(s.counts["cpus-per-task"], 1)
	cpusForGPUs := gpus * s.counts["cpus-per-gpu"]
	cpus := float64(max(cpusForTasks, cpusForGPUs))

	r := inventory.Resources{
		inventory.CPU:    cpus,
		inventory.Memory: cpus*s.memory["mem-per-cpu"] + float64(gpus)*s.memory["mem-per-gpu"],
	}
	r.Add(s.gpuShares, gpus)
	r[inventory.GPU] = float64(gpus)
	return r
}

// reject returns the reason why the job cannot use n, or "". It does not check the resources that
// are zero on n, since the topology may omit them.
func (s *Script) reject(n *inventory.Node) string {
	cpus := n.Resources[inventory.CPU]
	memory := n.Resources[inventory.Memory]
	gpus, knowsGPUs := n.Resources[inventory.GPU]
	listed := s.hosts["nodelist"]
	onlyListed := len(listed) >= max(s.nodes, 1) // Slurm adds other nodes to a list that is too short
	constraint, err := inventory.ParseConstraint(s.Options["constraint"])
	checkFeatures := n.Features != nil && err == nil // Unmodeled reports the error

	switch {
	case slices.Contains(s.hosts["exclude"], n.Name):
		return "listed in --exclude"
	case onlyListed && !slices.Contains(listed, n.Name):
		return "not in --nodelist"
	case memory > 0 && memory < s.memory["mem"]:
		return "insufficient memory"
	case cpus > 0 && cpus < float64(s.counts["cpus-per-task"]):
		return "insufficient cpu"
	case knowsGPUs && gpus < float64(s.gpusPerNode):
		return "insufficient gpu"
	case checkFeatures && !constraint.Matches(n.Features):
		return "--constraint does not match"
	}

	for _, gpuType := range slices.Sorted(maps.Keys(s.gpuShares)) {
		if n.Resources[inventory.GPU] > 0 && n.Resources[gpuType] == 0 {
			return "insufficient " + gpuType
		}
	}
	return ""
}

// Unmodeled names the options that restrict nodes but that [Script.Demand] ignores.
func (s *Script) Unmodeled() (options []string) {
	for _, name := range slices.Sorted(maps.Keys(s.Options)) {
		if s.unmodeled(name) {
			options = append(options, strings.TrimSuffix("--"+name+"="+s.Options[name], "="))
		}
	}
	if s.foreign != "" {
		options = append(options, "the "+s.foreign+" directives")
	}
	return options
}

func (s *Script) unmodeled(option string) bool {
	switch option {
	case "constraint": // brackets or node counts
		_, err := inventory.ParseConstraint(s.Options[option])
		return err != nil
	case "nodelist", "exclude": // a file name or a host list function
		return strings.ContainsAny(s.Options[option], "/{")
	case "gres": // resources other than GPUs
		return slices.ContainsFunc(strings.Split(s.Options[option], ","), func(entry string) bool {
			name, _, _ := strings.Cut(strings.TrimPrefix(entry, "gres/"), ":")
			return name != "gpu" && !strings.EqualFold(name, "none")
		})
	}
	return slices.Contains(unmodeledOptions, option)
}

// Export returns the command that sets an environment variable in the script's language. It reports
// false if the interpreter is not a known shell.
func (s *Script) Export(name, value string) (command string, ok bool) {
	interpreter, _, _ := strings.Cut(s.header, "\n")
	switch {
	case bourneShell.MatchString(interpreter):
		return "export " + name + "=" + ShellQuote(value) + "\n", true
	case strings.Contains(interpreter, "csh"):
		return "setenv " + name + " " + ShellQuote(value) + "\n", true
	}
	return "", false
}

// ShellQuote quotes a word for a POSIX shell.
func ShellQuote(word string) string {
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// Insert returns the script with lines added after its last directive.
func (s *Script) Insert(lines string) string {
	return s.header + beginMarker + lines + endMarker + s.body
}
