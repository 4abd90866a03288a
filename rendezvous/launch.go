package rendezvous

import (
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/transport"
)

// Launch holds the settings that a launcher passed to this process. [FromEnv] lists their sources.
type Launch struct {
	// Launcher is "torchrun", "openmpi", "mpich", "slurm" or "kubernetes". It is "ringo" if both
	// RINGO_RANK and RINGO_WORLD_SIZE are set.
	Launcher string
	// Rank is this process's index in [0, WorldSize).
	Rank, WorldSize int
	// LocalRank is this process's index among the LocalSize ranks on its host. Both are 0 if the
	// launcher does not provide them.
	LocalRank, LocalSize int
	// Job is the job ID, which is identical on all ranks and unique to the run, or "" if unknown.
	Job string
	// Store is the address of the store in the syntax of RINGO_STORE, such as "tcp://node1:29000". A
	// single rank needs none.
	Store string
	// Serve reports whether this rank runs the server for a tcp:// address. [FromEnv] sets it on rank 0
	// unless RINGO_SERVE says otherwise.
	Serve bool
	// Forwarded disables the check that Store refers to this host, for use with port forwarding.
	// RINGO_SERVE=true sets it.
	Forwarded bool
	// Token is the job's shared secret of at least 16 bytes, or nil.
	Token []byte
	// TLS names this process's certificates, or is zero.
	TLS transport.TLSFiles
	// Insecure lets a job without a token or certificates admit any process that can connect, instead of
	// using the user key; see [Launch.NeedsUserKey].
	Insecure bool
	// Network restricts the addresses on which this rank serves the store to those of an interface or a
	// subnet, loopback, and the one that Store names. It has the syntax of RINGO_NETWORK; "" means all.
	Network string
}

// HasCredentials reports whether l has a token or certificates.
func (l Launch) HasCredentials() bool {
	return len(l.Token) > 0 || l.TLS != transport.TLSFiles{}
}

// NeedsUserKey reports whether [Open] authenticates with the user key, a secret in ~/.ringo.key that it
// creates on first use. That is the default for all stores but a directory, which holds a token of its
// own. SECURITY.md has the details.
func (l Launch) NeedsUserKey() bool {
	if l.HasCredentials() || l.Insecure {
		return false
	}
	address, err := launcher.ParseAddress(l.Store)
	return err == nil && address.Dir == ""
}

// SingleHost reports whether all ranks are known to run on this host.
func (l Launch) SingleHost() bool {
	allLocal := l.WorldSize > 0 && l.LocalSize == l.WorldSize
	return l.WorldSize == 1 || allLocal
}

// OwnsStore reports whether this rank runs the store server, for a tcp:// or file:// address.
func (l Launch) OwnsStore() bool {
	address, err := launcher.ParseAddress(l.Store)
	if err != nil {
		return false
	}
	if address.Dir != "" {
		return l.Rank == 0
	}
	return address.HostPort != "" && !address.Standalone && l.Serve
}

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
// If all ranks run on one host, 127.0.0.1 replaces the host in the launcher's address, and the job listens
// only on loopback. Set RINGO_STORE if ranks on other hosts may join it later.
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
//   - RINGO_TOKEN or RINGO_TOKEN_FILE: the shared secret, or a file that contains it. White space
//     around it is ignored.
//   - RINGO_TLS_CERT, RINGO_TLS_KEY and RINGO_TLS_CA: the files of [transport.TLSFiles].
//   - RINGO_INSECURE (true or false): see [Launch.Insecure].
//   - RINGO_NETWORK: see [Launch.Network].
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
	l, found, err := launcher.FromEnv(getenv)
	return Launch(l), found, err
}

// StoreFromEnv is like [FromEnv] for a program that determines its own rank and world size. It
// reads only RINGO_JOB, RINGO_STORE, RINGO_SERVE, RINGO_NETWORK and the credentials. The result's
// Store is "" if RINGO_STORE is not set.
func StoreFromEnv(getenv func(string) string, rank, worldSize int) (Launch, error) {
	l, err := launcher.StoreFromEnv(getenv, rank, worldSize)
	return Launch(l), err
}
