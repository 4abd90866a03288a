package launcher

import (
	"fmt"
	"slices"
	"strconv"
)

// assignRanks is the fix for a process that should have a rank.
const assignRanks = "set Config.Rank and Config.WorldSize, or RINGO_RANK and RINGO_WORLD_SIZE " +
	"(with RINGO_RANK=auto, a process gets its rank when it joins)"

// The variables that can show that a process has peers. Those that give it a rank are missing here, because
// detect handles them.
var (
	storeVars = []string{"RINGO_STORE", "RINGO_SERVICE"}

	// countVars hold a number of ranks or hosts. PET_NNODES is the --nnodes of a torchrun that is yet to start.
	countVars = []string{
		"RINGO_LOCAL_WORLD_SIZE",
		"WORLD_SIZE", "LOCAL_WORLD_SIZE", "GROUP_WORLD_SIZE", "PET_NNODES",
		"OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_LOCAL_SIZE",
		"PMI_SIZE", "MPI_LOCALNRANKS",
	}

	// indexVars hold the index of a process or host. Slurm's are 0 in a batch script and in a shell.
	indexVars = []string{
		"LOCAL_RANK", "GROUP_RANK",
		"OMPI_COMM_WORLD_LOCAL_RANK", "PMIX_RANK",
		"MPI_LOCALRANKID",
		"SLURM_PROCID", "SLURM_LOCALID",
	}
)

// checkAlone returns an error if the environment of a process without a rank describes other ranks.
func (e environment) checkAlone() error {
	name := e.peerVariable()
	if name == "" {
		return nil
	}
	return fmt.Errorf("%s=%s describes a job of several ranks, but no launcher was detected, so this process has no rank; "+
		"start it with a launcher (on Kubernetes, in a Job with completionMode: Indexed), %s, or unset %s to run alone",
		name, Redact(e.get(name)), assignRanks, name)
}

// peerVariable returns the name of a variable that shows that this process has peers, or "".
func (e environment) peerVariable() string {
	for _, name := range storeVars {
		if e.get(name) != "" {
			return name
		}
	}

	counts := countVars
	if !noSlurmStep(e) { // the size of the step, and not that of the allocation
		counts = append(slices.Clone(counts), "SLURM_STEP_NUM_TASKS")
	}
	for _, name := range counts {
		if e.isSeveral(name) {
			return name
		}
	}

	for _, name := range indexVars {
		if index, _ := strconv.Atoi(e.get(name)); index > 0 {
			return name
		}
	}
	return ""
}

// isSeveral reports whether the named count may be greater than one. That includes a range such as "1:4", and
// a variable that a manifest has failed to expand, such as "${N}".
func (e environment) isSeveral(name string) bool {
	text := e.get(name)
	count, err := strconv.Atoi(text)
	return text != "" && (err != nil || count > 1)
}

// aloneWarning returns a warning for a process without a rank whose environment may or may not be meant for
// it, or "". A batch script, for example, may prepare its data with one process before it calls srun.
func (e environment) aloneWarning() string {
	const alone = "this process runs alone, although "

	oneTaskStep := !noSlurmStep(e) && e.get("SLURM_PROCID") != ""
	switch {
	case oneTaskStep || e.get("WORLD_SIZE") == "1": // the user has asked for one process
		return ""
	case e.isSeveral("SLURM_NTASKS"):
		return alone + "its Slurm job has " + e.get("SLURM_NTASKS") + " tasks; start it with srun to get a rank for each"
	case e.get("MASTER_ADDR") != "":
		return alone + "MASTER_ADDR is set; set RANK and WORLD_SIZE to join other ranks"
	}
	return ""
}
