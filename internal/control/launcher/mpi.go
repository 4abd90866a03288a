package launcher

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
)

// mpiStore returns a function that derives the store address for an MPI launcher. A single-host job
// uses a directory. Other jobs use the first host of the Slurm allocation, if any, or else the
// launcher's host. The host function returns that host and whether it is the local one.
func mpiStore(host func(environment, detection) (host string, local bool)) func(environment, detection) (string, error) {
	return func(e environment, c detection) (string, error) {
		if c.localSize.name == "" {
			return "", fmt.Errorf("cannot derive a store address for %v: %s must both be set", c.worldSize, c.localVars)
		}
		job := e.runID([]detection{c})
		if c.localSize.value == c.worldSize.value {
			if job == "" {
				return "", errors.New("cannot determine a job ID: set RINGO_JOB to a unique name for each run")
			}
			return fileAddress(e.machine.jobDir(job)), nil
		}
		if first, err := hostlist.First(e.get("SLURM_JOB_NODELIST")); err == nil {
			return tcpAddress(first, portFor(e.job([]detection{c}))), nil
		}
		launcherHost, local := host(e, c)
		switch {
		case launcherHost == "":
			return "", fmt.Errorf("cannot derive a store address for a multi-host job (%v with %v)", c.worldSize, c.localSize)
		case c.rank.value == 0 && !local:
			return "", fmt.Errorf("rank 0 must run on the launcher's host %s, but runs on %s", launcherHost, e.machine.hostname)
		}
		return tcpAddress(launcherHost, portFor(job)), nil
	}
}

// portFor hashes a job ID to a port from 28000 to 28999.
func portFor(job string) int {
	h := fnv.New32a()
	h.Write([]byte(job))
	return 28000 + int(h.Sum32()%1000)
}

// ompiHost returns the host of Open MPI's mpirun. Version 4 exports its addresses; version 5 embeds
// its host name in the PMIx namespace.
func ompiHost(e environment, _ detection) (host string, local bool) {
	// Example: 21364736.0;tcp://192.0.2.2,10.0.0.2:58659;tcp6://[fd00::2]:53895
	uri := e.get("OMPI_MCA_orte_hnp_uri")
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

// hydraHost returns the host of MPICH's mpiexec, taken from the local daemon's command line.
func hydraHost(e environment, c detection) (host string, local bool) {
	host, _, err := net.SplitHostPort(e.hydraDaemon(c).launcher)
	if err != nil {
		return "", false
	}
	return host, e.machine.isLocal(host)
}

// isLocal reports whether host is this machine's name, ignoring the domain, or one of its
// addresses.
func (m machine) isLocal(host string) bool {
	if a, err := netip.ParseAddr(host); err == nil {
		return slices.ContainsFunc(m.networks(), func(p netip.Prefix) bool { return p.Addr() == a })
	}
	host, _, _ = strings.Cut(host, ".")
	name, _, _ := strings.Cut(m.hostname, ".")
	return strings.EqualFold(host, name)
}

// nearest returns the address most likely to be reachable, preferring directly attached subnets.
// Unless local is true, it skips addresses that this host also has, such as a container bridge's.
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
