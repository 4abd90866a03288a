package rdzv

// servingAdvice holds the advice in the errors of a rank that cannot serve the store. The usual cause is a
// second process that has the same rank, and the remedy depends on the launcher. Slurm and MPI never assign a
// rank twice, so under them the other process belongs to another run, and advice to set RINGO_RANK would be
// wrong.
type servingAdvice struct {
	wrongHost string // the store's address belongs to another host
	sameJob   string // a server with the same job ID holds the address
}

// adviceFor returns the advice for a process with the given launcher.Launch.Launcher.
func adviceFor(launcher string) servingAdvice {
	const unsetBoth = "unset RINGO_STORE and RINGO_JOB, so that each run gets its own from "

	switch launcher {
	case "slurm":
		return servingAdvice{
			wrongHost: "unset RINGO_STORE, or give it the name of a node of the step",
			sameJob:   unsetBoth + "srun",
		}
	case "openmpi", "mpich":
		return servingAdvice{
			wrongHost: "unset RINGO_STORE and start rank 0 on mpirun's host (in a Slurm allocation, on its first node)",
			sameJob:   unsetBoth + "mpirun",
		}
	case "torchrun":
		return servingAdvice{
			wrongHost: "give each torchrun its own --node-rank, with 0 on the host of --master-addr",
			sameJob:   "give each node its own --node-rank, and each concurrent run its own --master-port and --rdzv-id",
		}
	case "kubernetes":
		return servingAdvice{
			wrongHost: "check that JOB_NAME and RINGO_SERVICE name this Job and its headless service",
			sameJob:   "give each Job its own RINGO_JOB and its own port in RINGO_SERVICE",
		}
	}

	// The user has assigned the ranks, perhaps by accident: the variables override those of any launcher.
	const ownRank = "give each process its own RINGO_RANK (under a launcher, unset it)"
	return servingAdvice{
		wrongHost: ownRank + ", start this rank on that host",
		sameJob:   ownRank + ", and each concurrent run its own RINGO_STORE and RINGO_JOB",
	}
}

// inUseError returns the error of a rank that was to serve at location, but has found occupant there.
func (o *opener) inUseError(occupant hello, location string) *InUseError {
	err := occupant.inUseError(location, o.Job)
	err.Launcher = o.Launcher
	return err
}
