package jobspec

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

// A RankCount is the number of ranks that a file implies. No file states that number, since a task or
// pod may start any number of processes, so the user must be shown the basis. Only directives and
// fields are read, not the commands that the job runs.
type RankCount struct {
	// Ranks is 0 if the file leaves the number open.
	Ranks int
	// Basis says what was counted, as in "one per GPU", or else what is missing.
	Basis string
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

	switch {
	case tasks > nodes && s.gpusPerTask > 1:
		return RankCount{Basis: "a task with several GPUs may start one rank or several"}
	case tasks > nodes:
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
	}
	return RankCount{1, "one per pod"}
}

// RanksPerPod returns the number of ranks in a pod of the largest set if the job has so many ranks.
func (m *Manifest) RanksPerPod(ranks int) (int, error) {
	if ranks == m.CountRanks().Ranks { // the sets may then differ
		return m.countRanksOfPod(m.Sets[0]).Ranks, nil
	}
	if ranks%m.Pods() != 0 {
		return 0, fmt.Errorf("the job's %d ranks do not divide evenly among the %d pods of %s %s", ranks, m.Pods(), m.Kind, m.Name)
	}
	return ranks / m.Pods(), nil
}
