package launcher

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
)

// launcher describes the environment variables of one launcher. In each list of names, the first
// variable that is set is used.
type launcher struct {
	name                                  string
	rank, worldSize, localRank, localSize []string

	// signature lists variables that only the launcher itself sets. A script that copies another
	// launcher's numbers, as in RANK=$SLURM_PROCID, does not set them.
	signature []string

	countLocal func(environment) intVar // optional fallback for localSize
	absent     func(environment) bool   // optional; true ignores this launcher
	job        jobFunc                  // optional
	store      storeFunc
}

// A jobFunc returns the job ID that a launcher provides, or "".
type jobFunc func(environment, detection) string

// A storeFunc derives the store address from a launcher's variables.
type storeFunc func(environment, detection) (address string, err error)

// launchers lists the supported launchers, innermost first: each can run inside a later one.
var launchers = []launcher{
	{
		name:      "torchrun",
		rank:      []string{"RANK"},
		worldSize: []string{"WORLD_SIZE"},
		localRank: []string{"LOCAL_RANK"},
		localSize: []string{"LOCAL_WORLD_SIZE"},
		signature: []string{"TORCHELASTIC_RUN_ID"},
		job:       torchrunJob,
		store:     torchrunStore,
	},
	{
		name:      "openmpi",
		rank:      []string{"OMPI_COMM_WORLD_RANK"},
		worldSize: []string{"OMPI_COMM_WORLD_SIZE"},
		localRank: []string{"OMPI_COMM_WORLD_LOCAL_RANK"},
		localSize: []string{"OMPI_COMM_WORLD_LOCAL_SIZE"},
		signature: []string{"OMPI_COMM_WORLD_LOCAL_SIZE", "PMIX_NAMESPACE"},
		job:       pmixJob,
		store:     ompiStore,
	},
	{
		name:      "mpich",
		rank:      []string{"PMI_RANK"},
		worldSize: []string{"PMI_SIZE"},
		localRank: []string{"MPI_LOCALRANKID"},
		localSize: []string{"MPI_LOCALNRANKS"},
		signature: []string{"MPI_LOCALNRANKS"},
		absent:    pmiIsFromSlurm,
		job:       hydraJob,
		store:     hydraStore,
	},
	{
		name:       "slurm",
		rank:       []string{"SLURM_PROCID"},
		worldSize:  []string{"SLURM_STEP_NUM_TASKS", "SLURM_NTASKS"},
		localRank:  []string{"SLURM_LOCALID"},
		countLocal: slurmLocalSize,
		absent:     noSlurmStep,
		job:        slurmStep,
		store:      slurmStore,
	},
	{
		name:      "kubernetes",
		rank:      []string{"JOB_COMPLETION_INDEX"},
		worldSize: []string{"RINGO_WORLD_SIZE"},
		store:     kubernetesStore,
	},
}

// detections returns the rank assignments of all launchers present, except those that only started
// another launcher's agents.
func (e environment) detections() ([]detection, error) {
	var detections []detection
	for _, l := range launchers {
		if l.name == "kubernetes" && len(detections) > 0 {
			continue // the index identifies the pod, not the rank
		}
		d, err := l.read(e)
		if err != nil {
			return nil, err
		}
		if d == nil {
			continue
		}
		if d.launcher == "slurm" && e.startedAgents(*d, detections) {
			continue
		}

		detections = append(detections, *d)
		if l.hasSignature(e) {
			break // the variables of the outer launchers describe this one's agent, daemon or shell
		}
	}
	return detections, nil
}

// hasSignature reports whether l has a signature, and all of its variables are set.
func (l launcher) hasSignature(e environment) bool {
	isUnset := func(name string) bool { return e.get(name) == "" }
	return len(l.signature) > 0 && !slices.ContainsFunc(l.signature, isUnset)
}

// torchrunStore derives the store address from MASTER_ADDR and MASTER_PORT.
func torchrunStore(e environment, _ detection) (string, error) {
	host := e.get("MASTER_ADDR")
	portText := e.get("MASTER_PORT")
	if host == "" || portText == "" {
		return "", fmt.Errorf("MASTER_ADDR=%s and MASTER_PORT=%s: both must be set", host, portText)
	}

	port, err := strconv.ParseUint(portText, 10, 16)
	agentHoldsPort, _ := strconv.ParseBool(e.get("TORCHELASTIC_USE_AGENT_STORE")) // false if unset
	if agentHoldsPort {
		port++
	}
	if err != nil || port == 0 || port > 65535 {
		return "", fmt.Errorf("MASTER_PORT=%s: the resulting store port must be from 1 to 65535", portText)
	}
	return tcpAddress(host, int(port)), nil
}

// kubernetesStore returns the address of pod 0 of an indexed Job, whose DNS name is JOB-0.SERVICE.
func kubernetesStore(e environment, d detection) (string, error) {
	service, port, err := kubernetesService(e)
	if err != nil {
		return "", err
	}
	job, err := kubernetesJobName(e, d)
	if err != nil {
		return "", err
	}
	return tcpAddress(job+"-0."+service, port), nil
}

// kubernetesService parses RINGO_SERVICE, which is a name with an optional port.
func kubernetesService(e environment) (name string, port int, err error) {
	service := e.get("RINGO_SERVICE")
	if service == "" {
		return "", 0, errors.New("RINGO_SERVICE, the Job's headless service, is not set")
	}

	name, portText, err := net.SplitHostPort(service)
	if err != nil { // there is no port
		return service, defaultPort, nil
	}
	n, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("RINGO_SERVICE=%q: want a name, or name:port", service)
	}
	return name, int(n), nil
}

// kubernetesJobName returns JOB_NAME, or else derives the name from the pod's host name, JOB-INDEX.
func kubernetesJobName(e environment, d detection) (string, error) {
	if job := e.get("JOB_NAME"); job != "" {
		return job, nil
	}

	job, ok := strings.CutSuffix(e.machine.hostname, "-"+strconv.Itoa(d.rank.value))
	if !ok || job == "" {
		return "", fmt.Errorf("host name %s does not end in -%d (%v): set JOB_NAME to the Job's name",
			e.machine.hostname, d.rank.value, d.rank)
	}
	return job, nil
}
