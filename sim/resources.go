package sim

import (
	"cmp"
	"fmt"
	"math"
)

// Resources is a number of CPUs and an amount of host memory. As in Slurm, a gigabyte of memory is
// 2^30 bytes.
type Resources struct{ CPUs, MemoryGB float64 }

// tolerance absorbs rounding errors in sums of CPUs and gigabytes.
const tolerance = 1e-9

// Holds returns how many times r covers each, up to limit.
func (r Resources) Holds(each Resources, limit int) int {
	n := float64(limit)
	if each.CPUs > 0 {
		n = min(n, (r.CPUs+tolerance)/each.CPUs)
	}
	if each.MemoryGB > 0 {
		n = min(n, (r.MemoryGB+tolerance)/each.MemoryGB)
	}
	return int(max(n, 0))
}

// Capacity returns the node's resources. Those that it does not limit are infinite.
func (n *Node) Capacity() Resources {
	return Resources{
		CPUs:     cmp.Or(n.CPUs, math.Inf(1)),
		MemoryGB: cmp.Or(n.MemoryGB, math.Inf(1)),
	}
}

// Request returns what one rank of j reserves on n unless [Decision.Grants] says otherwise.
func (n *Node) Request(j *Job) Resources {
	if j.ProportionalSpeed > 0 {
		return n.Share(j, n.GPUs)
	}
	return Resources{CPUs: j.CPUs, MemoryGB: j.MemoryGB}
}

// Share returns the demand of one rank of j, limited to one of so many equal parts of n. Memory is
// limited only if the job can run with less; see [Job.ProportionalSpeed].
func (n *Node) Share(j *Job, parts int) Resources {
	capacity := n.Capacity()
	share := Resources{
		CPUs:     min(j.CPUs, capacity.CPUs/float64(parts)),
		MemoryGB: j.MemoryGB,
	}
	if j.ProportionalSpeed > 0 {
		share.MemoryGB = min(j.MemoryGB, capacity.MemoryGB/float64(parts))
	}
	return share
}

// MaxRanks returns the number of j's ranks that fit on n when it is idle.
func (n *Node) MaxRanks(j *Job) int { return n.ranksWithin(j, n.Capacity()) }

// ranksWithin returns the number of j's ranks that fit on n with only the available resources.
func (n *Node) ranksWithin(j *Job, available Resources) int {
	if n.GPUSpeed(j) == 0 {
		return 0
	}
	return available.Holds(n.Request(j), n.GPUs)
}

// GPUSpeed returns j's relative speed on n's GPUs, or 0 if it cannot use them.
func (n *Node) GPUSpeed(j *Job) float64 {
	if j.AllowedNodes != nil && !j.AllowedNodes[n.Name] {
		return 0
	}
	if j.Speeds != nil {
		return j.Speeds[n.Type]
	}
	return cmp.Or(n.Speed, 1)
}

// HostSpeed returns the relative speed of a rank of j that is granted the given resources on n. It
// is 1 at the job's full demand and falls linearly to [Job.ProportionalSpeed] at a GPU-proportional
// share or, if the job has no such speed, to 0 without CPUs.
func (n *Node) HostSpeed(j *Job, granted Resources) float64 {
	if j.ProportionalSpeed == 0 {
		return 1 - shortfall(0, granted.CPUs, j.CPUs)
	}

	// The scarcer of the two resources determines the speed.
	least := n.Share(j, n.GPUs)
	cpuShortfall := shortfall(least.CPUs, granted.CPUs, j.CPUs)
	memoryShortfall := shortfall(least.MemoryGB, granted.MemoryGB, j.MemoryGB)
	return 1 - (1-j.ProportionalSpeed)*max(cpuShortfall, memoryShortfall)
}

// shortfall returns 1 if has equals least and 0 if it reaches want, and is linear in between. If least
// already reaches want, there is no shortfall.
func shortfall(least, has, want float64) float64 {
	if has >= want || least >= want {
		return 0
	}
	return (want - has) / (want - least)
}

// RanksPerNode returns the number of j's ranks on each of its [Job.Nodes], rounded up. It returns 0 if j has no
// node count, or if the nodes of c that j can use are too few or too small for it.
func (c *Cluster) RanksPerNode(j *Job) int {
	if j.Nodes == 0 {
		return 0
	}

	ranks := (j.GPUs + j.Nodes - 1) / j.Nodes
	largeEnough := 0
	for n := range c.Nodes {
		if c.Nodes[n].MaxRanks(j) >= ranks {
			largeEnough++
		}
		if largeEnough == j.Nodes {
			return ranks
		}
	}
	return 0
}

// Check returns an error if j cannot run even when the cluster is idle.
func (c *Cluster) Check(j *Job) error {
	if j.MinGPUs() > c.GPUs() {
		return fmt.Errorf("job %s needs %d GPUs, but the cluster has %d", j.Label(), j.MinGPUs(), c.GPUs())
	}

	ranks := 0
	for n := range c.Nodes {
		ranks += c.Nodes[n].MaxRanks(j)
		if ranks >= j.MinGPUs() {
			return nil
		}
	}
	return fmt.Errorf("job %s needs %d GPUs, each with %g CPUs and %g GB of memory, but the nodes that it can use have %d",
		j.Label(), j.MinGPUs(), j.CPUs, j.MemoryGB, ranks)
}

// granted returns the node of one of j's ranks and the resources that the rank reserves there.
func (s *simulation) granted(j *JobState, rank int) (node int, r Resources) {
	node = s.config.Cluster.NodeOf(j.Alloc[rank])
	if j.grants != nil {
		return node, j.grants[rank]
	}
	return node, s.config.Cluster.Nodes[node].Request(j.Job)
}

// reserve records the CPUs and memory of jobs whose allocations changed. It returns an error if a
// node cannot support them.
func (s *simulation) reserve(jobs []*JobState) error {
	for _, j := range jobs {
		for rank, g := range j.Alloc {
			_, r := s.granted(j, rank)
			s.free.hold(g, r)
		}
	}

	// Check only now, since one job may have given up what another one receives.
	for _, j := range jobs {
		for rank := range j.Alloc {
			if err := s.checkRank(j, rank); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkRank returns an error if a rank of j, whose resources are reserved, cannot run on its node.
func (s *simulation) checkRank(j *JobState, rank int) error {
	n, granted := s.granted(j, rank)
	node := &s.config.Cluster.Nodes[n]
	speed := node.GPUSpeed(j.Job)
	if speed == 0 {
		return fmt.Errorf("sim: scheduler assigned node %s to job %s, which is not allowed there or cannot use GPU type %q",
			node.Name, j.Label(), node.Type)
	}

	// The node must not be overcommitted, and the rank needs all the memory that it requests. The
	// margin exceeds that of Resources.Holds, so that it accepts whatever a Pool considers to fit.
	left := s.free.unreserved(n)
	extraMemoryGB := granted.MemoryGB - node.Request(j.Job).MemoryGB
	if min(left.CPUs, left.MemoryGB, extraMemoryGB) < -2*tolerance {
		return fmt.Errorf("sim: scheduler assigned node %s to job %s without enough CPUs or memory", node.Name, j.Label())
	}

	if speed != 1 && j.progress != nil {
		return fmt.Errorf("sim: job %s has measured step times, which cannot be combined with the GPU speed of node %s",
			j.Label(), node.Name)
	}
	return nil
}

// cpuLoad is the CPU usage on a node, divided into the parts within and beyond reservations.
type cpuLoad struct{ reserved, excess float64 }

// shareCPUs recomputes s.cpus and returns the running jobs whose speed changed as a result.
func (s *simulation) shareCPUs() (changed []*JobState) {
	if s.cpus == nil {
		return nil
	}

	clear(s.cpus)
	for _, j := range s.running.All() {
		for rank := range j.Alloc {
			n, granted := s.granted(j, rank)
			usage := cmp.Or(j.CPUUsage, granted.CPUs)
			s.cpus[n].reserved += min(usage, granted.CPUs)
			s.cpus[n].excess += max(0, usage-granted.CPUs)
		}
	}

	for _, j := range s.running.All() {
		if j.CPUUsage > 0 && s.nodeSpeed(j) != j.nodeSpeed {
			changed = append(changed, j)
		}
	}
	return changed
}

// nodeSpeed returns the relative speed of j's slowest rank, given its GPU type, CPUs and memory.
// Ranks that use more CPUs than they reserve share the spare ones in proportion to their excess.
func (s *simulation) nodeSpeed(j *JobState) float64 {
	slowest := math.Inf(1)
	for rank := range j.Alloc {
		n, granted := s.granted(j, rank)
		node := &s.config.Cluster.Nodes[n]

		hostSpeed := node.HostSpeed(j.Job, granted)
		if excess := j.CPUUsage - granted.CPUs; excess > 0 {
			spare := max(0, node.Capacity().CPUs-s.cpus[n].reserved)
			available := granted.CPUs + spare*excess/s.cpus[n].excess
			hostSpeed = min(hostSpeed, available/j.CPUUsage)
		}
		slowest = min(slowest, node.GPUSpeed(j.Job)*hostSpeed)
	}
	return slowest
}
