package rendezvous

import (
	"github.com/ringo-ccl/ringo/internal/control/launcher"
)

// Launch holds the settings that a launcher passed to this process: Rank, WorldSize, LocalRank,
// LocalSize, the Job ID, the Store address and the Token. See [launcher.Launch] for all fields.
type Launch = launcher.Launch

// FromEnv detects the launcher that started this process and returns its settings. getenv is
// usually os.Getenv. If there is no launcher, FromEnv returns false and a nil error. It returns an
// error for invalid, incomplete or conflicting variables.
//
//	launcher    rank                  world size            store address
//	torchrun    RANK                  WORLD_SIZE            MASTER_ADDR:MASTER_PORT
//	openmpi     OMPI_COMM_WORLD_RANK  OMPI_COMM_WORLD_SIZE  a directory, or mpirun's host
//	mpich       PMI_RANK              PMI_SIZE              a directory, or mpiexec's host
//	slurm       SLURM_PROCID          SLURM_STEP_NUM_TASKS  first host of SLURM_STEP_NODELIST
//	kubernetes  JOB_COMPLETION_INDEX  RINGO_WORLD_SIZE      <job>-0.RINGO_SERVICE
//
// With torchrun, the store uses MASTER_PORT+1 if the agent occupies MASTER_PORT
// (TORCHELASTIC_USE_AGENT_STORE=True).
//
// With Open MPI and MPICH, a single-host job uses a directory in os.TempDir named after the user
// and the job ID. A multi-host job uses a port from 28000 to 28999, and rank 0 must run on mpirun's
// host or, within a Slurm allocation, on the first host.
//
// Slurm is detected only in job steps with more than one task, not in batch scripts or interactive
// shells. The port is 28000 + (SLURM_JOB_ID*31 + SLURM_STEP_ID) mod 1000. SLURM_NTASKS is the
// fallback for SLURM_STEP_NUM_TASKS. Rank 0 must run on the step's first host, which is the
// default.
//
// On Kubernetes, each pod of an indexed Job is one rank. RINGO_SERVICE is the headless service, as
// "name" or "name:port" (default port 29000). The Job's name is JOB_NAME or else the pod's host
// name without its index.
//
// Launchers can be nested. If the outer one starts only the agents of the inner one, as when a pod
// or a Slurm step with one task per node runs torchrun or mpirun, the inner one is used. Otherwise
// they must agree on the rank and the world size.
//
// # Overrides
//
// These variables take precedence over the launcher:
//
//   - RINGO_RANK and RINGO_WORLD_SIZE. If only one is set, it must agree with the launcher.
//   - RINGO_LOCAL_RANK and RINGO_LOCAL_WORLD_SIZE, which must be set together.
//   - RINGO_STORE: tcp://HOST:PORT on rank 0's host, or file:///DIR for a directory that is shared
//     by all hosts and unique to the run. ringo://HOST:PORT selects a standalone store, and other
//     schemes a store added with [RegisterScheme].
//   - RINGO_SERVE (true or false): whether this process serves a TCP store. By default rank 0 does.
//   - RINGO_TOKEN or RINGO_TOKEN_FILE: the shared secret, or a file that contains it.
//   - RINGO_TLS_CERT, RINGO_TLS_KEY and RINGO_TLS_CA: the files of [TLSFiles].
//
// # Job ID
//
// The job ID comes from the first of these variables that is set:
//
//	RINGO_JOB
//	TORCHELASTIC_RUN_ID       the default "none" is ignored
//	PMIX_NAMESPACE            with Open MPI's random transport key
//	I_MPI_HYDRA_UUID, PMI_JOBID
//	SLURM_JOB_ID              with SLURM_STEP_ID if the step's tasks are the ranks
//
// MPICH's mpiexec sets none of them, so the ID is derived from its daemon process. On Linux this
// also works through wrappers such as shell scripts and profilers.
func FromEnv(getenv func(string) string) (Launch, bool, error) {
	return launcher.FromEnv(getenv)
}

// StoreFromEnv is like [FromEnv] for a program that determines its own rank and world size. It
// reads only RINGO_JOB, RINGO_STORE, RINGO_SERVE and the credentials. The result's
// Store is "" if RINGO_STORE is not set.
func StoreFromEnv(getenv func(string) string, rank, worldSize int) (Launch, error) {
	return launcher.StoreFromEnv(getenv, rank, worldSize)
}
