package launcher

// job returns the job ID, or "". It falls back to the enclosing Slurm allocation if there is no run
// ID. detections are ordered innermost first.
func (e environment) job(detections []detection) string {
	if job := e.runID(detections); job != "" {
		return job
	}
	if len(detections) == 0 {
		return "" // no launcher ties this process to the allocation
	}
	if id := e.slurmAllocation(); id != "" {
		return "slurm " + id
	}
	return ""
}

// runID returns an ID unique to this run: RINGO_JOB, or else the first ID provided by a launcher.
func (e environment) runID(detections []detection) string {
	if job := e.get("RINGO_JOB"); job != "" {
		return job
	}
	for _, d := range detections {
		if d.job == nil {
			continue
		}
		if job := d.job(e, d); job != "" {
			return d.launcher + " " + job
		}
	}
	return ""
}

// joinVars joins the values of the named variables with dots, skipping suffixes that are unset or
// "0". It returns "" if the first variable is not set.
func (e environment) joinVars(names ...string) string {
	id := e.get(names[0])
	if id == "" {
		return ""
	}
	for _, name := range names[1:] {
		suffix := e.get(name)
		if suffix != "" && suffix != "0" {
			id += "." + suffix
		}
	}
	return id
}

// torchrunJob returns the run ID of torchrun. It does not add TORCHELASTIC_RESTART_COUNT, which can differ
// between hosts because each agent counts only the failures of its own workers. All attempts therefore have
// the same ID. Workers of an earlier attempt are kept out by other means: their clients never connect to a
// new store, and the membership record does not list them.
func torchrunJob(e environment, _ detection) string {
	id := e.get("TORCHELASTIC_RUN_ID")
	if id == "none" { // torchrun's default
		return ""
	}
	return id
}

// pmixJob returns the PMIx namespace and Open MPI's random transport key. The namespace alone
// derives from mpirun's host name and PID, which repeat across containers.
func pmixJob(e environment, _ detection) string {
	return e.joinVars("PMIX_NAMESPACE", "OMPI_MCA_orte_precondition_transports")
}

// hydraJob returns the job ID set by Intel MPI or another PMI launcher. MPICH sets none, so the
// fallback is the daemon's ID on a single host and mpiexec's control address on multiple hosts.
func hydraJob(e environment, d detection) string {
	for _, name := range []string{"I_MPI_HYDRA_UUID", "PMI_JOBID"} {
		if id := e.get(name); id != "" {
			return id
		}
	}

	daemon := e.hydraDaemon(d)
	if d.singleHost() {
		return daemon.id
	}
	return daemon.launcher
}

// hydraDaemon returns the process that assigned this rank.
func (e environment) hydraDaemon(d detection) daemon {
	rankVariable := d.rank.name + "=" + e.get(d.rank.name)
	return e.machine.daemon(rankVariable)
}

// slurmStep returns the ID of the Slurm job step.
func slurmStep(e environment, _ detection) string {
	job := e.slurmAllocation()
	if job == "" {
		return ""
	}
	return job + " step " + e.get("SLURM_STEP_ID")
}

// slurmAllocation returns the Slurm job ID and its requeue count. It returns "" for a heterogeneous
// job, whose components have different IDs.
func (e environment) slurmAllocation() string {
	if e.get("SLURM_HET_SIZE") != "" {
		return ""
	}
	return e.joinVars("SLURM_JOB_ID", "SLURM_RESTART_COUNT")
}
