package launcher

import (
	"net"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
)

// serve reports whether this rank serves a TCP store. agreeing holds the launchers that agree with l.
//
// Rank 0 serves by default. In a Slurm job, however, the address usually names the first node of a list, and
// rank 0 need not run there. Slurm 26.05, for example, numbers the tasks in the order of the switches, but keeps
// its lists in the order of the nodes. The first rank on the named node therefore serves.
func (e environment) serve(l Launch, agreeing []detection) (bool, error) {
	a, err := ParseAddress(l.Store)
	if err != nil || a.HostPort == "" || a.Standalone {
		return false, nil // no address, or not a tcp:// one
	}
	host, _, _ := net.SplitHostPort(a.HostPort) // ParseAddress has checked it

	byDefault := l.Rank == 0
	for _, d := range agreeing { // the outermost decides, because Slurm knows the nodes best
		switch d.launcher {
		case "slurm":
			byDefault = e.taskServes(d, host)
		case "openmpi", "mpich":
			byDefault = e.mpiRankServes(d, host)
		}
	}
	return e.boolean("RINGO_SERVE", byDefault)
}

// taskServes reports whether d, a task of a Slurm step, serves a store on host.
func (e environment) taskServes(d detection, host string) bool {
	nodes, _ := hostlist.Expand(e.get("SLURM_STEP_NODELIST")) // an invalid list has no nodes
	storeNode := indexOfNode(nodes, host)
	ownNode, _ := e.lookupInt("SLURM_NODEID") // an invalid variable is not set
	localID, _ := e.lookupInt("SLURM_LOCALID")

	if storeNode < 0 || !ownNode.isSet() || !localID.isSet() {
		return d.rank.value == 0
	}
	return ownNode.value == storeNode && localID.value == 0
}

// mpiRankServes reports whether d, a rank of an MPI launcher, serves a store on host. It goes by the host name,
// because the rank may have inherited Slurm's variables from another node.
func (e environment) mpiRankServes(d detection, host string) bool {
	nodes, _ := hostlist.Expand(e.get("SLURM_JOB_NODELIST")) // there are none outside an allocation
	storeNode := indexOfNode(nodes, host)
	ownNode := indexOfNode(nodes, e.machine.hostname)

	switch {
	case storeNode < 0 || ownNode < 0 || !d.localSize.isSet():
		return d.rank.value == 0
	case ownNode == storeNode:
		return d.localRank.value == 0
	}

	// If the job is too small to cover the allocation, the store's node may have no rank. Rank 0 then tries to
	// serve, and so reports the problem and its fix at once. The job would otherwise wait for its timeout.
	coversAllocation := d.worldSize.value >= d.localSize.value*len(nodes)
	return d.rank.value == 0 && !coversAllocation
}

// indexOfNode returns the index of the node that host names, with or without a domain, or -1.
func indexOfNode(nodes []string, host string) int {
	return slices.IndexFunc(nodes, func(node string) bool {
		return host == node || strings.HasPrefix(host, node+".")
	})
}
