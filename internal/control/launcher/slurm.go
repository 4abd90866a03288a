package launcher

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/hostlist"
)

// noSlurmStep reports whether this process is outside a regular Slurm job step. Batch and
// interactive steps have a name or a reserved ID near 2^32.
func noSlurmStep(e environment) bool {
	const firstReservedStep = 0xfffffff0
	step, err := strconv.ParseUint(e.get("SLURM_STEP_ID"), 10, 32)
	return err != nil || step >= firstReservedStep
}

// pmiIsFromSlurm reports whether PMI_RANK and PMI_SIZE come from an MPI plug-in of Slurm, such as pmi2 or
// cray_shasta, and not from MPICH's mpiexec.
func pmiIsFromSlurm(e environment) bool {
	if e.get("MPI_LOCALNRANKS") != "" || e.get("SLURM_JOB_ID") == "" {
		return false
	}

	size := e.get("PMI_SIZE")
	if size == "1" {
		return true // of an interactive shell, from which later steps inherit them
	}
	tasks := cmp.Or(e.get("SLURM_STEP_NUM_TASKS"), e.get("SLURM_NTASKS"))
	return !noSlurmStep(e) && size == tasks && e.get("PMI_RANK") == e.get("SLURM_PROCID")
}

// startedAgents reports whether the Slurm step's tasks only start the ranks, which then merely inherit the
// step's variables. inner holds the launchers that were detected inside the step. None of them has a
// signature, so only the sizes can tell a script that starts several ranks from one that copies Slurm's numbers.
func (e environment) startedAgents(step detection, inner []detection) bool {
	if step.worldSize.value == 1 {
		return true // a single agent or a shell
	}

	tasks := e.get("SLURM_STEP_TASKS_PER_NODE") // "1(x4)" is one task on each of four nodes
	onePerNode := tasks == "1" || (strings.HasPrefix(tasks, "1(x") && strings.HasSuffix(tasks, ")"))
	return onePerNode && len(inner) > 0 && inner[0].worldSize.value > step.worldSize.value
}

// slurmLocalSize returns the number of tasks on node SLURM_NODEID, or the zero intVar if unknown.
// In SLURM_STEP_TASKS_PER_NODE, "4(x2),1" means four tasks on each of two nodes and one on the
// third.
func slurmLocalSize(e environment) intVar {
	const name = "SLURM_STEP_TASKS_PER_NODE"
	node, err := strconv.ParseUint(e.get("SLURM_NODEID"), 10, 32)
	if err != nil {
		return intVar{}
	}

	for item := range strings.SplitSeq(e.get(name), ",") {
		tasks, nodes, ok := parseTaskCount(item)
		if !ok {
			return intVar{}
		}
		if node < nodes {
			return intVar{name: name, value: int(tasks)}
		}
		node -= nodes // now relative to the next item
	}
	return intVar{}
}

// parseTaskCount parses "TASKS(xNODES)", or "TASKS" for a single node.
func parseTaskCount(item string) (tasks, nodes uint64, ok bool) {
	tasksText, nodesText, repeated := strings.Cut(strings.TrimSuffix(item, ")"), "(x")
	tasks, err := strconv.ParseUint(tasksText, 10, 20) // less than maxRanks
	if err != nil || tasks == 0 {
		return 0, 0, false
	}
	if !repeated {
		return tasks, 1, true
	}

	nodes, err = strconv.ParseUint(nodesText, 10, 32)
	return tasks, nodes, err == nil
}

// slurmStore returns an address on the step's first host, with a port derived from the job and step
// IDs.
func slurmStore(e environment, _ detection) (string, error) {
	list := e.get("SLURM_STEP_NODELIST")
	host, err := hostlist.First(list)
	if err != nil {
		return "", fmt.Errorf("SLURM_STEP_NODELIST=%s: %w", list, err)
	}

	job, err := strconv.ParseUint(e.get("SLURM_JOB_ID"), 10, 32)
	if err != nil {
		return "", fmt.Errorf("SLURM_JOB_ID=%s: want a number", e.get("SLURM_JOB_ID"))
	}
	step, _ := strconv.ParseUint(e.get("SLURM_STEP_ID"), 10, 32) // validated by noSlurmStep
	port := firstDerivedPort + int((job*31+step)%numDerivedPorts)
	return tcpAddress(host, port), nil
}
