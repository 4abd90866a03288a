package launcher

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// launcher describes the environment variables of one launcher. In each list of names, the first
// variable that is set is used.
type launcher struct {
	name                                  string
	rank, worldSize, localRank, localSize []string
	countLocal                            func(environment) intVar // optional fallback for localSize
	absent                                func(environment) bool   // optional; true ignores this launcher
	// optional; returns the job ID
	job   func(environment, detection) string
	store func(environment, detection) (store string, err error)
}

// launchers lists the supported launchers, innermost first: each can run inside a later one.
var launchers = []launcher{
	{
		name:      "torchrun",
		rank:      []string{"RANK"},
		worldSize: []string{"WORLD_SIZE"},
		localRank: []string{"LOCAL_RANK"},
		localSize: []string{"LOCAL_WORLD_SIZE"},
		job:       torchrunJob,
		store:     torchrunStore,
	},
	{
		name:      "openmpi",
		rank:      []string{"OMPI_COMM_WORLD_RANK"},
		worldSize: []string{"OMPI_COMM_WORLD_SIZE"},
		localRank: []string{"OMPI_COMM_WORLD_LOCAL_RANK"},
		localSize: []string{"OMPI_COMM_WORLD_LOCAL_SIZE"},
		job:       pmixJob,
		store:     mpiStore(ompiHost),
	},
	{
		name:      "mpich",
		rank:      []string{"PMI_RANK"},
		worldSize: []string{"PMI_SIZE"},
		localRank: []string{"MPI_LOCALRANKID"},
		localSize: []string{"MPI_LOCALNRANKS"},
		job:       hydraJob,
		store:     mpiStore(hydraHost),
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
		c, err := l.read(e)
		if err != nil {
			return nil, err
		}
		if c == nil || c.launcher == "slurm" && e.startedAgents(*c, detections) {
			continue
		}
		detections = append(detections, *c)
	}
	return detections, nil
}

// torchrunStore derives the store address from MASTER_ADDR and MASTER_PORT.
func torchrunStore(e environment, _ detection) (string, error) {
	host, text := e.get("MASTER_ADDR"), e.get("MASTER_PORT")
	if host == "" || text == "" {
		return "", fmt.Errorf("MASTER_ADDR=%s and MASTER_PORT=%s: both must be set", host, text)
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if agent, _ := strconv.ParseBool(e.get("TORCHELASTIC_USE_AGENT_STORE")); agent {
		port++
	}
	if err != nil || port == 0 || port > 65535 {
		return "", fmt.Errorf("MASTER_PORT=%s: the resulting store port must be from 1 to 65535", text)
	}
	return tcpAddress(host, int(port)), nil
}

// kubernetesStore returns the address of pod 0 of an indexed Job.
func kubernetesStore(e environment, c detection) (string, error) {
	service := e.get("RINGO_SERVICE")
	if service == "" {
		return "", errors.New("RINGO_SERVICE, the Job's headless service, is not set")
	}
	port := defaultPort
	if host, text, err := net.SplitHostPort(service); err == nil {
		n, err := strconv.ParseUint(text, 10, 16)
		if err != nil || n == 0 {
			return "", fmt.Errorf("RINGO_SERVICE=%s: want a name, or name:port", service)
		}
		service, port = host, int(n)
	}
	job := e.get("JOB_NAME")
	if job == "" {
		var ok bool
		job, ok = strings.CutSuffix(e.machine.hostname, "-"+strconv.Itoa(c.rank.value))
		if !ok || job == "" {
			return "", fmt.Errorf("host name %s does not end in -%d (%v): set JOB_NAME to the Job's name",
				e.machine.hostname, c.rank.value, c.rank)
		}
	}
	return tcpAddress(job+"-0."+service, port), nil
}
