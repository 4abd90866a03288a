package launcher

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
)

// A hostFunc returns the host on which mpirun or mpiexec runs, or "", and whether it is this host.
type hostFunc func(environment, detection) (host string, local bool)

func ompiStore(e environment, d detection) (string, error) { return mpiStore(e, d, ompiHost) }

func hydraStore(e environment, d detection) (string, error) { return mpiStore(e, d, hydraHost) }

// mpiStore derives the store address for an MPI launcher. A single-host job uses a directory. Other
// jobs use the first host of the Slurm allocation, if any, or else the launcher's host.
func mpiStore(e environment, d detection, launcherHost hostFunc) (string, error) {
	if !d.localSize.isSet() {
		return "", fmt.Errorf("cannot derive a store address for %v: %s must both be set", d.worldSize, d.localVars)
	}

	runID := e.runID([]detection{d})
	if d.singleHost() {
		if runID == "" {
			return "", errors.New("cannot determine a job ID: set RINGO_JOB to a unique name for each run")
		}
		return fileAddress(e.machine.jobDir(runID)), nil
	}

	if firstHost, err := hostlist.First(e.get("SLURM_JOB_NODELIST")); err == nil {
		job := e.job([]detection{d}) // unlike runID, it falls back to the allocation's ID
		return tcpAddress(firstHost, portFor(job)), nil
	}

	host, local := launcherHost(e, d)
	if host == "" {
		return "", fmt.Errorf("cannot derive a store address for a multi-host job (%v with %v)", d.worldSize, d.localSize)
	}
	if d.rank.value == 0 && !local {
		// Rank 0 serves the store, and the others look for it on the launcher's host.
		return "", fmt.Errorf("rank 0 must run on the launcher's host %s, but runs on %s", host, e.machine.hostname)
	}
	return tcpAddress(host, portFor(runID)), nil
}

// portFor hashes a job ID to a port.
func portFor(job string) int {
	h := fnv.New32a()
	h.Write([]byte(job))
	return firstDerivedPort + int(h.Sum32()%numDerivedPorts)
}

// ompiHost returns the host of Open MPI's mpirun.
func ompiHost(e environment, _ detection) (host string, local bool) {
	// Version 4 exports mpirun's addresses: 21364736.0;tcp://192.0.2.2,10.0.0.2:58659;tcp6://[fd00::2]:53895
	uri := e.get("OMPI_MCA_orte_hnp_uri")
	if _, rest, ok := strings.Cut(uri, ";tcp://"); ok {
		addresses, _, _ := strings.Cut(rest, ":")
		local = uri == e.get("OMPI_MCA_orte_local_daemon_uri")
		return e.machine.nearest(strings.Split(addresses, ","), local), local
	}

	// Version 5 embeds its host name, which may contain dashes, in the namespace: prterun-HOST-PID@1
	namespace, _, _ := strings.Cut(e.get("PMIX_NAMESPACE"), "@")
	hostAndPID, ok := strings.CutPrefix(namespace, "prterun-")
	dash := strings.LastIndexByte(hostAndPID, '-')
	if !ok || dash <= 0 {
		return "", false
	}
	host = hostAndPID[:dash]
	return host, e.machine.isLocal(host)
}

// hydraHost returns the host of MPICH's mpiexec, taken from the local daemon's command line.
func hydraHost(e environment, d detection) (host string, local bool) {
	host, _, err := net.SplitHostPort(e.hydraDaemon(d).launcher)
	if err != nil {
		return "", false
	}
	return host, e.machine.isLocal(host)
}
