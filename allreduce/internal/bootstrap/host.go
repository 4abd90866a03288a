package bootstrap

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/transport"
)

// This file is the only place that decides how ranks share CPUs (docs/internals/design.md). It has two results:
//
//   - Connections.Host depends on binding and quotas, and tells the transports and engines how to wait.
//   - onlineCPUs depends on the machine alone, and goes to the tuner, whose choices affect results.

// A cpuReport is the part of a member record that describes the rank's CPUs.
type cpuReport struct {
	Kernel    string // see hostinfo.MachineID; unlike member.Machine, it spans containers
	Online    int    // the number of CPUs of the machine
	Allowance hostinfo.Allowance
}

// readCPUReport describes this machine. online, unless it is 0, replaces the number of its CPUs.
func readCPUReport(online int) cpuReport {
	return cpuReport{
		Kernel:    hostinfo.MachineID(),
		Online:    cmp.Or(online, hostinfo.OnlineCPUs()),
		Allowance: hostinfo.ReadAllowance(),
	}
}

// An occupant is a rank of the job that runs on this machine, in this group or not.
type occupant struct {
	launchRank int
	pid        int // 0 if the process is in another PID namespace
	allowance  hostinfo.Allowance
}

// describeHost sets cs.Host from the records of all ranks and from the occupants that cs has inherited.
func (cs *Connections) describeHost(members []member) {
	self := &members[cs.rank()]
	occupants := cs.cfg.outsiders(members)
	occupants = slices.Grow(occupants, len(members))
	for rank := range members {
		r := &members[rank]
		if r.CPUs.Kernel != self.CPUs.Kernel {
			continue
		}

		o := occupant{launchRank: r.LaunchRank, allowance: r.CPUs.Allowance}
		if r.PIDNamespace == self.PIDNamespace {
			o.pid = r.PID
		}
		occupants = append(occupants, o)
	}

	// Sort by launch rank, which gives the same order in every subgroup. All groups of a process then compute the
	// same home CPU for it (see shareCPUs).
	slices.SortFunc(occupants, func(a, b occupant) int { return cmp.Compare(a.launchRank, b.launchRank) })
	cs.cfg.occupants = occupants

	allowances := make([]hostinfo.Allowance, len(occupants))
	for i, o := range occupants {
		allowances[i] = o.allowance
	}
	isSelf := func(o occupant) bool { return o.launchRank == self.LaunchRank }
	cs.Host = shareCPUs(allowances, slices.IndexFunc(occupants, isSelf))
}

// outsiders returns the ranks of the job that run on this machine but are not in members, such as the other
// local ranks when members is a subgroup. They still compete for the CPUs. A rank no longer counts once its
// process has exited, or once a member on any machine has taken over its launch rank.
func (c *Config) outsiders(members []member) []occupant {
	if len(c.occupants) == 0 {
		return nil
	}

	isMember := make(map[int]bool, len(members)) // by launch rank
	for rank := range members {
		isMember[members[rank].LaunchRank] = true
	}
	return slices.DeleteFunc(slices.Clone(c.occupants), func(o occupant) bool {
		return isMember[o.launchRank] || (o.pid != 0 && hostinfo.Exited(o.pid))
	})
}

// configure passes cs.Host and Config.Conns to tr.
func (cs *Connections) configure(tr transport.Transport) {
	if setter, ok := tr.(extension.HostSetter); ok {
		setter.SetHost(cs.Host)
	}
	if multisocket, ok := tr.(extension.Multisocket); ok && cs.cfg.Conns != 0 {
		multisocket.SetSockets(cs.cfg.Conns)
	}
}

// LogCPULimits reports if the host is oversubscribed although the machine has a CPU for every rank.
func (cs *Connections) LogCPULimits() {
	online := cs.members[cs.rank()].CPUs.Online
	if cs.Host.Oversubscribed() && cs.Host.Ranks <= online {
		cs.cfg.Logger.Info("CPU binding, a CPU quota or GOMAXPROCS leaves some ranks of this host without a CPU of their own",
			"ranks", cs.Host.Ranks, "usable_cpus", cs.Host.CPUs, "online_cpus", online)
	}
}

// onlineCPUs returns the number of CPUs of each host in cs.links.machines.
func (cs *Connections) onlineCPUs() []int {
	var counts []int
	for _, ranks := range cs.links.machines {
		counts = append(counts, cs.members[ranks[0]].CPUs.Online)
	}
	return counts
}

// shareCPUs tries to give each rank of a machine a CPU of its own, within the ranks' affinity masks and CPU
// quotas. It describes the outcome for ranks[self]. It only computes the assignment, and binds nothing.
//
// Counting the CPUs in the union of the masks would not do: two ranks that are bound to one CPU compete
// for it, however many CPUs a third may use.
func shareCPUs(ranks []hostinfo.Allowance, self int) transport.Host {
	host := transport.Host{Ranks: len(ranks)}
	matching := newCPUMatching(ranks)
	charged := map[string]int{} // thousandths of a CPU, by the ID of the quota
	exhausted := func(q hostinfo.Quota) bool { return charged[q.ID]+hostinfo.WholeCPU > q.MilliCPUs }
	grant := func(rank int) bool {
		if slices.ContainsFunc(ranks[rank].Quotas, exhausted) || !matching.add(rank) {
			return false
		}
		for _, q := range ranks[rank].Quotas {
			charged[q.ID] += hostinfo.WholeCPU
		}
		return true
	}

	// Give each rank its first CPU.
	host.YieldSuffices = ranks[self].Group != ""
	for rank := range ranks {
		// A rank that spins uses up the quota, even if it yields.
		if ranks[rank].Group != ranks[self].Group || slices.ContainsFunc(ranks[rank].Quotas, exhausted) {
			host.YieldSuffices = false
		}
		if grant(rank) {
			host.CPUs++
		}
	}

	// Give this rank a home CPU only if that loads all CPUs equally. If there are spare CPUs, the kernel's scheduler
	// finds a free one by itself. If some CPUs have more ranks than others, the kernel has to move ranks to balance the
	// load, and returning to a home CPU would undo that. Consecutive ranks share a CPU, because they are the most
	// likely to exchange messages, which then stay in its cache.
	mask := matching.masks[self]
	switch {
	case len(mask) <= 1 || slices.Contains(matching.owners, noOwner):
	case !host.Oversubscribed():
		host.HomeCPU = slices.Index(matching.owners, self)
		host.HasHomeCPU = true
	case host.Ranks%len(mask) == 0 && matching.allMasksEqual():
		host.HomeCPU = mask[self*len(mask)/host.Ranks]
		host.HasHomeCPU = true
	}

	// Count the spare CPUs of self. Each round tries to give every rank one more CPU. A rank that gets none in one
	// round cannot get one later, so the loop ends after the first round in which self gets none. SpareCPUs then
	// lags behind round.
	for round := 0; round == host.SpareCPUs && round < extension.MaxSpareCPUs && !host.Oversubscribed(); round++ {
		for rank := range ranks {
			if granted := grant(rank); granted && rank == self {
				host.SpareCPUs++
			}
		}
	}
	return host
}

// A cpuMatching assigns distinct CPUs to ranks. It is a maximum bipartite matching, which grows along
// augmenting paths.
type cpuMatching struct {
	masks   [][]int // the allowed CPUs, by rank
	owners  []int   // by CPU: a rank, noOwner or notAllowed
	visited []bool  // by CPU: a search has tried to move its owner since the matching last changed
}

func (c *cpuMatching) allMasksEqual() bool {
	return !slices.ContainsFunc(c.masks, func(mask []int) bool { return !slices.Equal(mask, c.masks[0]) })
}

// Values of cpuMatching.owners.
const (
	noOwner    = -1
	notAllowed = -2 // the CPU is in no mask
)

func newCPUMatching(ranks []hostinfo.Allowance) *cpuMatching {
	c := &cpuMatching{masks: make([][]int, len(ranks))}
	for rank, allowance := range ranks {
		if rank > 0 && slices.Equal(allowance.Mask, ranks[rank-1].Mask) { // as for all ranks that are not bound
			c.masks[rank] = c.masks[rank-1]
			continue
		}

		mask := allowance.Mask.List()
		c.masks[rank] = mask
		for _, cpu := range mask {
			for len(c.owners) <= cpu {
				c.owners = append(c.owners, notAllowed)
			}
			c.owners[cpu] = noOwner
		}
	}
	c.visited = make([]bool, len(c.owners))
	return c
}

// add gives rank one more CPU and reports whether that was possible. Other ranks may move, but none loses out.
func (c *cpuMatching) add(rank int) bool {
	added := c.claim(rank)
	if added { // otherwise the visited CPUs remain dead ends, which keeps a crowded machine cheap
		clear(c.visited)
	}
	return added
}

// claim makes rank the owner of a free CPU, or else of one whose owner can claim another.
func (c *cpuMatching) claim(rank int) bool {
	for _, cpu := range c.masks[rank] {
		if c.owners[cpu] == noOwner {
			c.owners[cpu] = rank
			return true
		}
	}

	for _, cpu := range c.masks[rank] {
		if c.visited[cpu] {
			continue
		}
		c.visited[cpu] = true
		if c.claim(c.owners[cpu]) {
			c.owners[cpu] = rank
			return true
		}
	}
	return false
}
