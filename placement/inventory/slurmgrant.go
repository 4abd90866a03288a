package inventory

import (
	"cmp"
	"slices"
	"strings"
)

// A SlurmRequest holds what [Cluster.NodeGrant] must know about a job that requests nothing per node.
type SlurmRequest struct {
	CPUsPerTask int  // 0 means 1
	Memory      bool // the job requests memory per CPU or per GPU
	GPUs        bool // the job requests GPUs
}

// NodeGrant returns the setting of Slurm under which the CPUs, memory or GPUs of a job depend on the nodes
// over which its tasks are spread, such as "DefMemPerNode". It returns "" if the files show none for the
// selected partitions. known is false if there may be one nevertheless, because the files have neither
// SelectType nor SelectTypeParameters. See slurm.conf(5).
func (c *Cluster) NodeGrant(r SlurmRequest) (setting string, known bool) {
	g := c.grants
	partitions := g.partitions
	if len(partitions) == 0 {
		partitions = []record{nil}
	}

	for _, p := range partitions {
		if setting := cmp.Or(g.cpuSetting(p, r), g.memorySetting(p, r)); setting != "" {
			return setting, true
		}
	}
	return "", g.selection(nil) != ""
}

// grantRules holds the parts of slurm.conf that determine what a job gets beyond its request.
type grantRules struct {
	global     record
	partitions []record // those that a job may use
	threads    int      // the most CPUs in one core of any node
}

// grantRules returns the rules for a comma-separated list of partitions, or for all if it is empty.
func (s *slurmConfig) grantRules(list string) grantRules {
	g := grantRules{global: s.global, threads: s.threads}
	for _, p := range s.partitions {
		if list == "" || slices.Contains(splitList(list), p["partitionname"]) {
			g.partitions = append(g.partitions, p)
		}
	}
	return g
}

// cpusPerCore returns the number of CPUs in each core of a NodeName statement whose numbers are valid.
func cpusPerCore(r record, cpus float64) int {
	p := numberParser{record: r}
	sockets := cmp.Or(p.number("sockets"), p.count("boards")*p.count("socketsperboard"))
	if cpus == sockets*p.count("corespersocket") { // the threads are not scheduled
		return 1
	}
	return int(p.count("threadspercore"))
}

// has reports whether a parameter is set to a value that has an effect.
func (r record) has(name string) bool { return restricts(name, r[strings.ToLower(name)]) }

// selection returns the SelectTypeParameters of a partition in upper case, or "" if they are unknown.
func (g grantRules) selection(partition record) string {
	for _, r := range []record{partition, g.global} {
		if r.has("SelectTypeParameters") {
			return strings.ToUpper(r["selecttypeparameters"])
		}
	}
	if g.global.has("SelectType") {
		return "CR_CORE_MEMORY"
	}
	return ""
}

// cpuSetting returns the setting that rounds a job's CPUs on each node up to a core, a socket or the node.
func (g grantRules) cpuSetting(partition record, r SlurmRequest) string {
	selection := g.selection(partition)
	exclusive := strings.ToUpper(partition["exclusive"])
	splitsCores := g.threads > 1 && max(r.CPUsPerTask, 1)%g.threads != 0

	switch {
	case strings.EqualFold(g.global["selecttype"], "select/linear"):
		return "SelectType=select/linear"
	case strings.EqualFold(cmp.Or(partition["oversubscribe"], partition["shared"]), "EXCLUSIVE"):
		return "OverSubscribe=EXCLUSIVE"
	case partition.has("ExclusiveTopo"):
		return "ExclusiveTopo"
	case slices.Contains([]string{"NODE", "TOPO"}, exclusive): // the form of both in Slurm 26.05
		return "Exclusive=" + exclusive
	case strings.Contains(selection, "CR_SOCKET"):
		return "CR_Socket"
	case selection != "" && splitsCores:
		return "ThreadsPerCore"
	}
	return ""
}

// memorySetting returns the setting that gives a job some memory on each node.
func (g grantRules) memorySetting(partition record, r SlurmRequest) string {
	if r.Memory {
		return ""
	}

	for _, defaults := range []record{partition, g.global} { // in order of precedence
		perGPU := defaults.has("DefMemPerGPU") || strings.Contains(defaults["jobdefaults"], "DefMemPerGPU")
		switch {
		case perGPU && r.GPUs:
			return ""
		case defaults.has("DefMemPerNode"):
			return "DefMemPerNode"
		case defaults.has("DefMemPerCPU"):
			return ""
		}
	}

	// Without a default, a job gets all memory of its nodes.
	if strings.Contains(g.selection(partition), "MEMORY") {
		return "memory tracking without DefMemPerCPU"
	}
	return ""
}
