package rendezvous

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// mpiStore finds the place for the ranks of an MPI's launcher. It is a
// directory if all are on this host. Else it is the first host of the Slurm job
// in which the launcher runs, or the launcher's own, which host finds; here says
// that this is it.
func mpiStore(host func(environment, detection) (host string, local bool)) func(environment, detection) (string, error) {
	return func(e environment, c detection) (string, error) {
		if c.localSize.name == "" {
			return "", fmt.Errorf("%v, but not both of %s are set, which say how many of the ranks are on this host: no variable says where they meet", c.worldSize, c.localVars)
		}
		job := e.runID([]detection{c})
		if c.localSize.value == c.worldSize.value {
			if job == "" {
				return "", errors.New("nothing tells this job from others on this host: set RINGO_JOB to a name that is new for each run")
			}
			return fileAddress(e.machine.jobDir(job)), nil
		}
		if first, err := firstHost(e.get("SLURM_JOB_NODELIST")); err == nil {
			return tcpAddress(first, portFor(e.job([]detection{c}))), nil
		}
		launcherHost, local := host(e, c)
		switch {
		case launcherHost == "":
			return "", fmt.Errorf("%v with %v: the ranks are on several hosts and no variable says where they meet", c.worldSize, c.localSize)
		case c.rank.value == 0 && !local:
			return "", fmt.Errorf("the ranks are on several hosts and look for rank 0 beside the launcher, on %s, but it is on %s", launcherHost, e.machine.hostname)
		}
		return tcpAddress(launcherHost, portFor(job)), nil
	}
}

// portFor is a port that other jobs are unlikely to have.
func portFor(job string) int {
	h := fnv.New32a()
	h.Write([]byte(job))
	return 28000 + int(h.Sum32()%1000)
}

// ompiHost is the host of Open MPI's mpirun. Version 4 tells its addresses to all
// ranks, version 5 has its name in the job's.
func ompiHost(e environment, _ detection) (host string, local bool) {
	uri := e.get("OMPI_MCA_orte_hnp_uri") // 21364736.0;tcp://192.0.2.2,10.0.0.2:58659;tcp6://[fd00::2]:53895
	if _, rest, ok := strings.Cut(uri, ";tcp://"); ok {
		list, _, _ := strings.Cut(rest, ":")
		local = uri == e.get("OMPI_MCA_orte_local_daemon_uri")
		return e.machine.nearest(strings.Split(list, ","), local), local
	}
	name, _, _ := strings.Cut(e.get("PMIX_NAMESPACE"), "@") // prterun-HOST-PID@1
	name, ok := strings.CutPrefix(name, "prterun-")
	last := strings.LastIndexByte(name, '-')
	if !ok || last <= 0 {
		return "", false
	}
	return name[:last], e.machine.isLocal(name[:last])
}

// hydraHost is the host of MPICH's mpiexec, as the daemon of this host reaches it.
func hydraHost(e environment, c detection) (host string, local bool) {
	host, _, err := net.SplitHostPort(e.hydraDaemon(c).launcher)
	if err != nil {
		return "", false
	}
	return host, e.machine.isLocal(host)
}

// isLocal says whether host is this machine: its name, with or without a domain,
// or one of its addresses.
func (m machine) isLocal(host string) bool {
	if a, err := netip.ParseAddr(host); err == nil {
		return slices.ContainsFunc(m.networks(), func(p netip.Prefix) bool { return p.Addr() == a })
	}
	host, _, _ = strings.Cut(host, ".")
	name, _, _ := strings.Cut(m.hostname, ".")
	return strings.EqualFold(host, name)
}

// nearest is the address, of those of another machine, or this one if here, that
// this machine most likely reaches: in a network of its own, if there is one.
// What both machines have, such as a container bridge's address, leads nowhere.
func (m machine) nearest(addresses []string, local bool) string {
	networks := m.networks()
	best := ""
	for _, text := range addresses {
		a, err := netip.ParseAddr(text)
		if err != nil || !local && slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Addr() == a }) {
			continue
		}
		if slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) }) {
			return text
		}
		if best == "" {
			best = text
		}
	}
	return best
}
