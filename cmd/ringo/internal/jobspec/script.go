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

	"github.com/ringo-ccl/ringo/cmd/internal/inventory"
	"github.com/ringo-ccl/ringo/internal/control/hostlist"
)

const (
	beginMarker = "# BEGIN ringo hint\n"
	endMarker   = "# END ringo hint\n"
)

var (
	insertedLines = regexp.MustCompile("(?ms)^" + beginMarker + ".*?^" + endMarker)
	directiveWord = regexp.MustCompile(`(?:"[^"]*"|'[^']*'|[^\s#])+|#.*`)
	memorySize    = regexp.MustCompile(`^(\d+)([KMGT]?)B?$`)
	unquote       = strings.NewReplacer(`"`, "", "'", "")

	// longOptions maps the alternative names of sbatch options to the usual ones.
	longOptions = map[string]string{
		"c": "cpus-per-task", "C": "constraint", "G": "gpus", "J": "job-name", "n": "ntasks", "N": "nodes",
		"p": "partition", "w": "nodelist", "x": "exclude", "F": "nodefile", "tasks-per-node": "ntasks-per-node",
	}
	// relevantOptions lists the options that affect a hint.
	relevantOptions = strings.Fields(`constraint cpus-per-gpu cpus-per-task exclude gpus gpus-per-node gpus-per-task
		gres job-name mem mem-per-cpu mem-per-gpu nodefile nodelist nodes ntasks ntasks-per-gpu ntasks-per-node
		partition reservation segment switches`)
)

// Script is a batch script; see sbatch(1).
type Script struct {
	// Options holds the values of the #SBATCH directives by long option name.
	Options map[string]string

	header, body string // split after the last directive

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
	text = insertedLines.ReplaceAllString(text, "")
	s := &Script{Options: map[string]string{}}
	offset := 0
	for line := range strings.Lines(text) {
		if trimmed := strings.TrimSpace(line); trimmed != "" && trimmed[0] != '#' {
			break // sbatch ignores directives after the first command
		}
		offset += len(line)
		directive, ok := strings.CutPrefix(line, "#SBATCH")
		if ok || s.header == "" {
			s.header, s.body = strings.TrimSuffix(text[:offset], "\n")+"\n", text[offset:]
		}
		if word := strings.TrimSpace(directive); word == "hetjob" || word == "packjob" {
			return nil, errors.New("heterogeneous jobs are not supported")
		}
		if ok {
			s.parseDirective(directive)
		}
	}
	return s, s.parseValues()
}

func (s *Script) parseDirective(text string) {
	name := "" // the option to which a separate value belongs
	for _, word := range directiveWord.FindAllString(text, -1) {
		value := unquote.Replace(word)
		switch {
		case word[0] == '#':
			return
		case strings.HasPrefix(value, "--"):
			name, value, _ = strings.Cut(value[2:], "=")
			name = completeOption(name)
		case len(value) > 1 && value[0] == '-':
			name, value = value[1:2], value[2:]
		}
		s.Options[cmp.Or(longOptions[name], name)] = value
	}
}

// completeOption expands an unambiguous abbreviation of a long option, as sbatch does.
func completeOption(prefix string) string {
	matches := slices.DeleteFunc(slices.Clone(relevantOptions), func(o string) bool { return !strings.HasPrefix(o, prefix) })
	if len(matches) == 1 {
		return matches[0]
	}
	return prefix
}

func (s *Script) parseValues() error {
	s.gpuShares = inventory.Resources{}
	s.memory, s.counts, s.hosts = map[string]float64{}, map[string]int{}, map[string][]string{}
	for name, value := range s.Options {
		if err := s.parseValue(name, value); err != nil {
			return fmt.Errorf("#SBATCH --%s=%s: %w", name, value, err)
		}
	}
	s.deriveCounts()
	return nil
}

// deriveCounts fills in the numbers of nodes and tasks that follow from other options.
func (s *Script) deriveCounts() {
	s.nodes, s.tasks, s.tasksPerNode = s.counts["nodes"], s.counts["ntasks"], s.counts["ntasks-per-node"]
	s.gpus, s.gpusPerTask, s.gpusPerNode = s.counts["gpus"], s.counts["gpus-per-task"], max(s.counts["gpus-per-node"], s.counts["gres"])
	if perGPU := s.counts["ntasks-per-gpu"]; perGPU > 0 {
		s.tasks, s.tasksPerNode = cmp.Or(s.tasks, s.gpus*perGPU), cmp.Or(s.tasksPerNode, s.gpusPerNode*perGPU)
		s.gpus = cmp.Or(s.gpus, ceilDiv(s.tasks, perGPU))
	}
	if s.gpusPerTask > 0 {
		s.tasks = cmp.Or(s.tasks, s.gpus/s.gpusPerTask)
	}
	switch {
	case s.nodes > 0:
	case s.tasks == 1:
		s.nodes = 1
	case s.gpus > 0 && s.gpusPerNode > 0:
		s.nodes = ceilDiv(s.gpus, s.gpusPerNode)
	case s.tasksPerNode > 0 && s.tasks > 0:
		s.nodes = ceilDiv(s.tasks, s.tasksPerNode)
	case s.tasks == 0:
		s.nodes = len(s.hosts["nodelist"])
	}
	s.tasks = cmp.Or(s.tasks, s.nodes*max(s.tasksPerNode, 1))
}

func (s *Script) parseValue(name, value string) (err error) {
	switch name {
	case "nodes", "ntasks", "ntasks-per-node", "ntasks-per-gpu", "cpus-per-task", "cpus-per-gpu":
		minimum, _, _ := strings.Cut(strings.ReplaceAll(value, ",", "-"), "-") // --nodes may be a range or list
		n, err := strconv.ParseUint(minimum, 10, 20)
		if s.counts[name] = int(n); err != nil {
			return errors.New("want a number")
		}
	case "gres", "gpus", "gpus-per-node", "gpus-per-task":
		if strings.Contains(value, "$") {
			return errors.New("sbatch does not expand variables in directives")
		}
		if name != "gres" {
			value = "gpu:" + strings.ReplaceAll(value, ",", ",gpu:")
		}
		gpus, _ := inventory.ParseGRES(value)
		s.counts[name] = int(gpus[inventory.GPU])
		for gpuType, count := range gpus {
			if count > 0 {
				s.gpuShares[gpuType] = count / gpus[inventory.GPU]
			}
		}
	case "mem", "mem-per-cpu", "mem-per-gpu":
		m := memorySize.FindStringSubmatch(strings.ToUpper(value))
		if m == nil {
			return errors.New("want a size such as 64G")
		}
		s.memory[name], err = strconv.ParseFloat(m[1], 64)
		s.memory[name] *= float64(int64(1) << (10 * strings.Index("BKMGT", cmp.Or(m[2], "M"))))
	case "nodelist", "exclude":
		if value != "" && !s.unmodeled(name) {
			s.hosts[name], err = hostlist.Expand(value)
		}
	}
	return err
}

func ceilDiv(a, b int) int { return (a + b - 1) / b }

// Has reports whether the script sets any of the given options.
func (s *Script) Has(options ...string) bool {
	return slices.ContainsFunc(options, func(name string) bool { return s.Options[name] != "" })
}

// Ranks returns the number of ranks that the script implies, or 0. It is the number of tasks, unless
// there is only one per node. Such a task is assumed to start one rank per GPU, as torchrun does.
func (s *Script) Ranks() int {
	if s.tasks > s.nodes {
		return s.tasks
	}
	if s.tasks+s.gpus == 0 && s.tasksPerNode > 1 {
		return s.tasksPerNode
	}
	return max(s.tasks, s.gpus, max(s.nodes, 1)*s.gpusPerNode, s.tasks*s.gpusPerTask)
}

// NeedsTasks reports whether the script starts the given number of ranks only if --ntasks is added.
func (s *Script) NeedsTasks(ranks int) bool { return s.tasks == 0 && ranks != s.Ranks() }

// Demand returns the demand of a task if the job has the given number of ranks, or that of a node
// if the script determines the number of nodes.
func (s *Script) Demand(ranks int) (inventory.Demand, error) {
	d, tasks := inventory.Demand{Reject: s.reject}, cmp.Or(s.tasks, ranks)
	switch {
	case s.tasks > 0 || s.NeedsTasks(ranks):
	case s.gpus == 0: // Slurm allocates one node
		tasks = max(s.tasksPerNode, 1)
	case s.tasksPerNode <= 1: // the GPUs may be anywhere, and those of a node share one task
		d.Ranks, d.Resources = 1, s.resources(1, 0)
		return d, nil
	}
	if ranks%tasks != 0 {
		return d, fmt.Errorf("the job's %d ranks do not divide evenly among the script's %d tasks", ranks, tasks)
	}
	perUnit := 1
	switch {
	case s.tasksPerNode > 0:
		perUnit, d.MaxPerNode = min(s.tasksPerNode, tasks), 1
	case s.nodes > 0:
		perUnit, d.MaxPerNode = ceilDiv(tasks, s.nodes), 1
	case s.gpusPerNode > 0:
		perUnit, d.MaxPerNode = min(ceilDiv(s.gpusPerNode*tasks, ranks), tasks), 1
	}
	gpus := max(s.gpusPerNode, perUnit*s.gpusPerTask, ceilDiv(perUnit*s.gpus, tasks))
	d.Ranks, d.Resources = perUnit*ranks/tasks, s.resources(gpus, perUnit)
	return d, nil
}

// resources returns what so many GPUs and tasks need on one node.
func (s *Script) resources(gpus, tasks int) inventory.Resources {
	cpus := float64(max(tasks*max(s.counts["cpus-per-task"], 1), gpus*s.counts["cpus-per-gpu"]))
	r := inventory.Resources{
		inventory.CPU:    cpus,
		inventory.Memory: cpus*s.memory["mem-per-cpu"] + float64(gpus)*s.memory["mem-per-gpu"],
	}
	r.Add(s.gpuShares, gpus)
	r[inventory.GPU] = float64(gpus)
	return r
}

func (s *Script) reject(n *inventory.Node) string {
	cpus, memory, listed := n.Resources[inventory.CPU], n.Resources[inventory.Memory], s.hosts["nodelist"]
	switch {
	case slices.Contains(s.hosts["exclude"], n.Name):
		return "listed in --exclude"
	case len(listed) >= max(s.nodes, 1) && !slices.Contains(listed, n.Name):
		return "not in --nodelist"
	case memory > 0 && memory < s.memory["mem"]:
		return "insufficient memory"
	case cpus > 0 && cpus < float64(s.counts["cpus-per-task"]):
		return "insufficient cpu"
	case n.Features != nil && s.Has("constraint") && !s.unmodeled("constraint") && !hasFeatures(n.Features, s.Options["constraint"]):
		return "--constraint does not match"
	}
	for _, gpuType := range slices.Sorted(maps.Keys(s.gpuShares)) {
		if n.Resources[inventory.GPU] > 0 && n.Resources[gpuType] == 0 {
			return "insufficient " + gpuType
		}
	}
	return ""
}

// hasFeatures evaluates a constraint such as "a&b|c" from left to right.
func hasFeatures(features []string, constraint string) bool {
	i := strings.LastIndexAny(constraint, "&,|")
	switch last := slices.Contains(features, constraint[i+1:]); {
	case i < 0:
		return last
	case constraint[i] == '|':
		return last || hasFeatures(features, constraint[:i])
	default:
		return last && hasFeatures(features, constraint[:i])
	}
}

// Unmodeled names the options that restrict nodes but that [Script.Demand] ignores.
func (s *Script) Unmodeled() (options []string) {
	for _, name := range slices.Sorted(maps.Keys(s.Options)) {
		if s.unmodeled(name) {
			options = append(options, "--"+name+"="+s.Options[name])
		}
	}
	return options
}

func (s *Script) unmodeled(option string) bool {
	switch option {
	case "constraint":
		return strings.ContainsAny(s.Options[option], "[(*")
	case "nodelist", "exclude": // a file name or a host list function
		return strings.ContainsAny(s.Options[option], "/{")
	}
	return slices.Contains([]string{"gpus-per-socket", "mincpus", "nodefile", "reservation", "tmp", "tres-per-task"}, option)
}

// Export returns the command that sets an environment variable in the script's language. It reports
// false if the interpreter is not a known shell.
func (s *Script) Export(name, value string) (command string, ok bool) {
	switch interpreter, _, _ := strings.Cut(s.header, "\n"); {
	case regexp.MustCompile(`\b(ba|da|k|z)?sh\b`).MatchString(interpreter):
		return "export " + name + "=" + ShellQuote(value) + "\n", true
	case strings.Contains(interpreter, "csh"):
		return "setenv " + name + " " + ShellQuote(value) + "\n", true
	}
	return "", false
}

// Insert returns the script with lines added after its last directive.
func (s *Script) Insert(lines string) string {
	return s.header + beginMarker + lines + endMarker + s.body
}
