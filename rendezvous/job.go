package rendezvous

// job is the job's identity, "" for none. claims are the launchers that started
// the ranks, the innermost first.
func (e environment) job(detections []detection) string {
	if job := e.runID(detections); job != "" || len(detections) == 0 {
		return job
	}
	if id := e.slurmAllocation(); id != "" { // where the launcher is
		return "slurm " + id
	}
	return ""
}

// runID is the job's identity that no other run has: what the user says, else what
// the first of the launchers says that says one.
func (e environment) runID(detections []detection) string {
	if job := e.get("RINGO_JOB"); job != "" {
		return job
	}
	for _, c := range detections {
		if c.job == nil {
			continue
		}
		if job := c.job(e, c); job != "" {
			return c.launcher + " " + job
		}
	}
	return ""
}

// joinVars joins the variables of names that are set. It is "" without the first.
func (e environment) joinVars(names ...string) string {
	id := e.get(names[0])
	if id == "" {
		return ""
	}
	for _, name := range names[1:] {
		if more := e.get(name); more != "" && more != "0" {
			id += "." + more
		}
	}
	return id
}

// torchrunJob is the run's identity and how often torchrun has started its
// ranks again: they are a new job then.
func torchrunJob(e environment, _ detection) string {
	if e.get("TORCHELASTIC_RUN_ID") == "none" { // nobody has chosen one
		return ""
	}
	return e.joinVars("TORCHELASTIC_RUN_ID", "TORCHELASTIC_RESTART_COUNT")
}

// pmixJob is PMIx' name for the job, made of the host and the number of mpirun,
// which repeat in containers, and a random key that Open MPI has for its transports.
func pmixJob(e environment, _ detection) string {
	return e.joinVars("PMIX_NAMESPACE", "OMPI_MCA_orte_precondition_transports")
}

// hydraJob is what Intel MPI, or who else speaks MPICH's protocol, calls the
// job. MPICH itself calls it nothing: the daemon stands in that started the ranks
// on this host, or the place at which all hosts' daemons reach mpiexec.
func hydraJob(e environment, c detection) string {
	for _, name := range []string{"I_MPI_HYDRA_UUID", "PMI_JOBID"} {
		if id := e.get(name); id != "" {
			return id
		}
	}
	d := e.hydraDaemon(c)
	if c.localSize.value == c.worldSize.value {
		return d.id
	}
	return d.launcher
}

func (e environment) hydraDaemon(c detection) daemon {
	return e.machine.daemon(c.rank.name + "=" + e.get(c.rank.name))
}

// slurmStep is the job step whose tasks are the ranks.
func slurmStep(e environment, _ detection) string {
	job := e.slurmAllocation()
	if job == "" {
		return ""
	}
	return job + " step " + e.get("SLURM_STEP_ID")
}

// slurmAllocation is the Slurm job, and how often it was queued again. The parts
// of a heterogeneous job have different numbers, which say nothing here.
func (e environment) slurmAllocation() string {
	if e.get("SLURM_HET_SIZE") != "" {
		return ""
	}
	return e.joinVars("SLURM_JOB_ID", "SLURM_RESTART_COUNT")
}
