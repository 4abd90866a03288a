package jobspec

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

// A RankCount is the number of ranks that a file implies. No file states that number, since a task or
// pod may start any number of processes, so the user must be shown the basis.
type RankCount struct {
	// Ranks is 0 if the file leaves the number open.
	Ranks int
	// Basis says what was counted, as in "one per GPU", or else what is missing.
	Basis string
}

var (
	launcherCommand = regexp.MustCompile(`(^|[\s/"'])(torchrun|torch\.distributed\.(run|launch)|accelerate\s+launch|deepspeed)\s`)
	commentLine     = regexp.MustCompile(`(?m)^\s*#.*`)

	// These match the ways to give a launcher its number of processes: torchrun's option and variable for
	// each node, and accelerate's option for all nodes together.
	perNodeOption   = regexp.MustCompile(`--nproc[-_]per[-_]node[=\s]+` + countValue)
	perNodeVariable = regexp.MustCompile(`\b` + perNodeVariableName + `=` + countValue)
	totalOption     = regexp.MustCompile(`\baccelerate[\s-]+launch\s[^\n;&|]*?--num[-_]processes[=\s]+` + countValue)
)

const perNodeVariableName = "PET_NPROC_PER_NODE"

// countValue matches a value, which may be quoted.
const countValue = `["']?([^\s"';\\]*)`

// A launcher is a command such as torchrun, which starts several ranks on its node.
type launcher struct {
	found bool
	// The processes on each node, or else in total. Each is 0 unless the commands give one literal number.
	processes, total int
	source           string // the option or variable that gives processes
}

// findLauncher searches shell commands for a launcher.
func findLauncher(commands string) launcher {
	commands = joinCommands(commands)
	if matches := perNodeOption.FindAllStringSubmatch(commands, -1); matches != nil {
		return launcher{found: true, processes: commonCount(matches), source: "--nproc-per-node"}
	}
	if matches := totalOption.FindAllStringSubmatch(commands, -1); matches != nil {
		return launcher{found: true, total: commonCount(matches)}
	}
	if matches := perNodeVariable.FindAllStringSubmatch(commands, -1); matches != nil {
		return launcher{found: true, processes: commonCount(matches), source: perNodeVariableName}
	}
	return launcher{found: launcherCommand.MatchString(commands)}
}

// joinCommands removes comment lines and joins continued lines.
func joinCommands(commands string) string {
	commands = commentLine.ReplaceAllString(commands, "")
	return strings.ReplaceAll(commands, "\\\n", " ")
}

// commonCount returns the number that all matches have captured, or 0 if there is no such number.
func commonCount(matches [][]string) int {
	for _, match := range matches {
		if match[1] != matches[0][1] {
			return 0
		}
	}
	return literalCount(matches[0][1])
}

// isCount reports whether text is a number, which may be 0, that literalCount accepts.
func isCount(text string) bool { return text == "0" || literalCount(text) > 0 }

// literalCount returns the number in text, or 0 if text is a variable or a word such as "auto".
func literalCount(text string) int {
	n, err := strconv.ParseUint(text, 10, countBits)
	if err != nil {
		return 0
	}
	return int(n)
}

// CountRanks counts the ranks of the script. It needs the cluster for the GPUs of exclusive nodes.
func (s *Script) CountRanks(cluster *inventory.Cluster) RankCount {
	count := s.countRanks(cluster)
	if count.Ranks > 0 && s.hasNodeRange() {
		count.Basis += ", for the smallest value of --nodes"
	}
	return count
}

func (s *Script) countRanks(cluster *inventory.Cluster) RankCount {
	nodes, tasks := s.nodes, s.tasks
	if s.hasOnlyPerNodeCounts() {
		nodes = 1
		tasks = max(s.tasksPerNode, 1)
	}

	// Each of the three GPU options gives a lower bound on the job's GPUs.
	gpus := max(s.gpus, nodes*s.gpusPerNode, tasks*s.gpusPerTask)
	isExclusive := s.Has("exclusive") && s.Options["exclusive"] != "user" && s.Options["exclusive"] != "mcs"
	wholeNodes := isExclusive && len(s.gpuShares) == 0
	if wholeNodes {
		gpus = nodes * s.gpusOfEachNode(cluster)
	}

	l := findLauncher(s.body)
	stepTasks := s.tasksOfSteps(nodes, tasks)
	switch {
	case l.total > 0:
		return RankCount{l.total, "--num_processes of accelerate"}
	case l.processes > 0 && l.processes <= s.gpusPerTask && tasks > 0: // a node may have several such tasks
		return RankCount{tasks * l.processes, l.source + " in each task"}
	case l.processes > 0 && nodes > 0:
		return RankCount{nodes * l.processes, l.source + " on each node"}
	case l.processes > 0 && tasks > 0 && s.gpusPerTask > 0:
		return RankCount{tasks * l.processes, l.source + " in each task"}
	case l.found && (gpus == 0 || l.processes > 0):
		return RankCount{Basis: "it does not say how many processes its launchers start in total"}
	case !l.found && stepTasks > nodes:
		return RankCount{stepTasks, "one per task of srun or mpirun"}
	case !l.found && tasks > nodes:
		return RankCount{tasks, "one per task"}
	case gpus > 0: // a single task on a node usually starts a process for each GPU
		return RankCount{max(gpus, tasks), "one per GPU"}
	case wholeNodes && !s.Has("ntasks", "ntasks-per-node"):
		return RankCount{Basis: "it takes whole nodes, whose number of GPUs is unknown or differs"}
	case tasks > 0:
		return RankCount{tasks, "one per task"}
	}
	return RankCount{Basis: "it has no #SBATCH --ntasks, --nodes or --gpus"}
}

// gpusOfEachNode returns the number of GPUs of the nodes that the job may use, or 0 if they differ.
func (s *Script) gpusOfEachNode(cluster *inventory.Cluster) int {
	gpus := -1
	for _, n := range cluster.Nodes {
		if n.Unavailable != "" || s.reject(n) != "" {
			continue
		}
		ofNode := int(n.Resources[inventory.GPU])
		if gpus >= 0 && ofNode != gpus {
			return 0
		}
		gpus = ofNode
	}
	return max(gpus, 0)
}

// CountRanks counts the ranks of the workload, or of one of its [Manifest.Groups].
func (m *Manifest) CountRanks() RankCount {
	stated, found := m.statedRanks()
	switch {
	case !found:
		return m.sumRanks()
	case stated.Ranks%m.Pods() != 0:
		return RankCount{Basis: fmt.Sprintf("%s is %d, which does not divide among %d pods", stated.Basis, stated.Ranks, m.Pods())}
	}
	return stated
}

// statedRanks returns the number of ranks that a command gives for all pods together, if one does.
func (m *Manifest) statedRanks() (count RankCount, found bool) {
	if !m.kind.usesSSH {
		total := findLauncher(m.Sets[0].commands()).total
		return RankCount{total, "--num_processes of accelerate"}, total > 0
	}

	var commands string
	for _, s := range slices.Concat(m.Sets, m.Auxiliary) {
		commands += s.commands()
	}
	for _, match := range stepCommand.FindAllStringSubmatch(joinCommands(commands), -1) {
		size, stated := stepSize(strings.Fields(match[1]), m.Pods())
		if stated && size == 0 {
			return RankCount{Basis: "the number of processes of its mpirun is not a literal"}, true
		}
		count.Ranks = max(count.Ranks, size)
	}
	count.Basis = "the number of processes of mpirun"
	return count, count.Ranks > 0
}

// sumRanks adds up the ranks of all pods.
func (m *Manifest) sumRanks() RankCount {
	var total RankCount
	for _, s := range m.Sets {
		perPod := m.countRanksOfPod(s)
		if perPod.Ranks == 0 {
			return perPod
		}
		total.Ranks += s.Count * perPod.Ranks
		total.Basis = cmp.Or(total.Basis, perPod.Basis)
	}
	return total
}

func (m *Manifest) countRanksOfPod(s *PodSet) RankCount {
	l := findLauncher(s.commands())
	if l.processes > 0 {
		for _, path := range m.kind.ranksPerPod { // from which the controller sets the variable too
			n := literalCount(m.inner.find(path).Text())
			if l.source == perNodeVariableName && n > 0 && n != l.processes {
				return RankCount{Basis: path + " contradicts " + l.source}
			}
		}
		return RankCount{l.processes, l.source + " in each pod"}
	}

	for _, path := range m.kind.ranksPerPod {
		text := m.inner.find(path).Text()
		if n := literalCount(text); n > 0 {
			return RankCount{n, path + " in each pod"}
		}
		if text == "cpu" || (text == "auto" && s.Pod.Spec.Requests().GPUs() == 0) {
			return RankCount{Basis: fmt.Sprintf("%s is %q", path, text)}
		}
	}

	gpus := s.Pod.Spec.Requests().GPUs()
	switch {
	case m.kind.usesSSH: // the host file then has one slot per pod
		return RankCount{1, "one per pod, since " + m.kind.ranksPerPod[0] + " is not set"}
	case gpus > 0:
		return RankCount{gpus, "one per GPU"}
	case m.UsesRuntime():
		return RankCount{Basis: "its runtime decides how many processes a pod starts"}
	case len(s.Pod.Spec.ResourceClaims) > 0:
		return RankCount{Basis: "its resource claims do not show the number of GPUs"}
	case l.found:
		return RankCount{Basis: "it does not say how many processes its launcher starts"}
	}
	return RankCount{1, "one per pod"}
}

// commands returns the command lines of the containers that run ranks, with the variable that torchrun reads.
func (s *PodSet) commands() string {
	var b strings.Builder
	for _, container := range s.RankContainers() {
		for _, variable := range container.Get("env").Items() {
			if variable.Text("name") == perNodeVariableName {
				b.WriteString(perNodeVariableName + "=" + variable.Text("value") + " ")
			}
		}
		for _, key := range []string{"command", "args"} {
			for _, word := range container.Get(key).Items() {
				b.WriteString(word.Text() + " ")
			}
		}
		b.WriteString("\n")
	}
	return b.String()
}

// RanksPerPod returns the number of ranks in a pod of the largest set if the job has so many ranks.
func (m *Manifest) RanksPerPod(ranks int) (int, error) {
	if ranks == m.sumRanks().Ranks { // the sets may then differ
		return m.countRanksOfPod(m.Sets[0]).Ranks, nil
	}
	if ranks%m.Pods() != 0 {
		return 0, fmt.Errorf("the job's %d ranks do not divide evenly among the %d pods of %s %s", ranks, m.Pods(), m.Kind, m.Name)
	}
	return ranks / m.Pods(), nil
}
