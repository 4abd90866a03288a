package rendezvous

import (
	"errors"
	"fmt"
	"strconv"
)

// defaultPort is the store port of a Kubernetes Job unless RINGO_SERVICE specifies one.
const defaultPort = 29000

// Launch holds the settings that a launcher passed to this process.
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
	// Store is the rendezvous address: "tcp://host:port", "file:///dir", or "" for a single rank.
	Store string
	// Serve reports whether this rank runs the server for a tcp:// address.
	Serve bool
	// Forwarded disables the check that Store refers to this host, for use with port forwarding.
	// RINGO_SERVE=true sets it.
	Forwarded bool
	// Token is the job's shared secret, or nil.
	Token []byte
}

// SingleHost reports whether all ranks are known to run on this host.
func (l Launch) SingleHost() bool {
	return l.WorldSize == 1 || l.WorldSize > 0 && l.LocalSize == l.WorldSize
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
// Launchers can be nested. If the outer one starts only the agents of the inner one, as when a pod
// or a Slurm step with one task per node runs torchrun or mpirun, the inner one is used. Otherwise
// they must agree on the rank and the world size.
//
// # Overrides
//
// These variables take precedence over the launcher:
//
//   - RINGO_RANK and RINGO_WORLD_SIZE. If only one is set, it must agree with the launcher.
//   - RINGO_LOCAL_RANK and RINGO_LOCAL_WORLD_SIZE, if both of the above are also set.
//   - RINGO_STORE: tcp://HOST:PORT on rank 0's host, or file:///DIR for a directory that is shared
//     by all hosts and unique to the run.
//   - RINGO_SERVE (true or false): whether this process serves a TCP store. By default rank 0 does.
//   - RINGO_TOKEN or RINGO_TOKEN_FILE: the shared secret, or a file that contains it.
//
// # Job ID
//
// The job ID comes from the first of these variables that is set:
//
//	RINGO_JOB
//	TORCHELASTIC_RUN_ID       with TORCHELASTIC_RESTART_COUNT; the default "none" is ignored
//	PMIX_NAMESPACE            with Open MPI's random transport key
//	I_MPI_HYDRA_UUID, PMI_JOBID
//	SLURM_JOB_ID              with SLURM_STEP_ID if the step's tasks are the ranks
//
// MPICH's mpiexec sets none of them, so the ID is derived from its daemon process. On Linux this
// also works through wrappers such as shell scripts and profilers.
func FromEnv(getenv func(string) string) (Launch, bool, error) {
	return fromEnv(environment{get: getenv, machine: localMachine()})
}

func fromEnv(e environment) (l Launch, found bool, err error) {
	c, others, err := e.detect()
	if err != nil || c == nil {
		return Launch{}, false, err
	}
	l = Launch{Launcher: c.launcher, Rank: c.rank.value, WorldSize: c.worldSize.value}
	for _, o := range append([]detection{*c}, others...) {
		if l.LocalSize == 0 && o.localSize.name != "" {
			l.LocalRank, l.LocalSize = o.localRank.value, o.localSize.value
		}
	}
	l.Job = e.job(others)
	if l.Store, err = e.store(c, others); err != nil {
		return Launch{}, false, err
	}
	if err := e.readStoreOptions(&l); err != nil {
		return Launch{}, false, err
	}
	return l, true, nil
}

// StoreFromEnv is like [FromEnv] for a program that determines its own rank and world size. It
// reads only RINGO_JOB, RINGO_STORE, RINGO_SERVE, RINGO_TOKEN and RINGO_TOKEN_FILE. The result's
// Store is "" if RINGO_STORE is not set.
func StoreFromEnv(getenv func(string) string, rank, worldSize int) (Launch, error) {
	if rank < 0 || rank >= worldSize {
		return Launch{}, fmt.Errorf("launcher: rank %d is out of range for world size %d", rank, worldSize)
	}
	e := environment{get: getenv}
	l := Launch{Rank: rank, WorldSize: worldSize, Job: e.get("RINGO_JOB")}
	var err error
	if l.Store, err = e.explicitStore(); err != nil {
		return Launch{}, err
	}
	if err := e.readStoreOptions(&l); err != nil {
		return Launch{}, err
	}
	return l, nil
}

// readStoreOptions sets l.Serve, l.Forwarded and l.Token. l.Store must already be set.
func (e environment) readStoreOptions(l *Launch) (err error) {
	if l.Serve, err = e.serve(*l); err == nil {
		l.Token, err = e.token()
	}
	l.Forwarded = l.Serve && e.get("RINGO_SERVE") != ""
	return err
}

// store returns RINGO_STORE or else the first valid address provided by a launcher.
func (e environment) store(c *detection, launchers []detection) (string, error) {
	if address, err := e.explicitStore(); address != "" || err != nil {
		return address, err
	}
	if c.worldSize.value == 1 {
		return "", nil
	}
	var first error
	for _, l := range launchers {
		address, err := l.store(e, l)
		if err == nil {
			_, err = parseAddress(address)
		}
		if err == nil {
			return address, nil
		}
		if first == nil {
			first = fmt.Errorf("%s: %w", l.launcher, err)
		}
	}
	if first == nil {
		first = fmt.Errorf("%v and %v are set but the store address is not", c.rank, c.worldSize)
	}
	return "", fmt.Errorf("%w; %s", first, e.storeAdvice(c))
}

// storeAdvice explains how to set RINGO_STORE with c's launcher.
func (e environment) storeAdvice(c *detection) string {
	host := "HOST"
	if c.rank.value == 0 && e.machine.hostname != "" {
		host = e.machine.hostname
	}
	format := map[string]string{
		"openmpi": "mpirun -x RINGO_STORE=%s …",
		"mpich":   "mpiexec -genv RINGO_STORE %s …",
	}[c.launcher]
	if format == "" {
		format = "RINGO_STORE=%s"
	}
	return fmt.Sprintf("set the store address on all ranks with "+format+" (rank 0's host), "+
		"or use a new shared directory (file:///DIR)", tcpAddress(host, defaultPort))
}

// explicitStore returns the validated value of RINGO_STORE, or "" if it is not set.
func (e environment) explicitStore() (string, error) {
	address := e.get("RINGO_STORE")
	if address == "" {
		return "", nil
	}
	if _, err := parseAddress(address); err != nil {
		return "", fmt.Errorf("RINGO_STORE=%s: %w", address, err)
	}
	return address, nil
}

// serve reports whether this rank serves a TCP store.
func (e environment) serve(l Launch) (bool, error) {
	a, err := parseAddress(l.Store)
	if err != nil || a.hostPort == "" {
		return false, nil // no store, or a directory
	}
	text := e.get("RINGO_SERVE")
	if text == "" {
		return l.Rank == 0, nil
	}
	serve, err := strconv.ParseBool(text)
	if err != nil {
		return false, fmt.Errorf("RINGO_SERVE=%s: want true or false", text)
	}
	return serve, nil
}

// token returns the job token, or nil if none is configured.
func (e environment) token() ([]byte, error) {
	token, file := e.get("RINGO_TOKEN"), e.get("RINGO_TOKEN_FILE")
	switch {
	case token != "" && file != "":
		return nil, errors.New("RINGO_TOKEN and RINGO_TOKEN_FILE are both set: unset one")
	case token != "":
		return []byte(token), nil
	case file != "":
		return readToken(file)
	}
	return nil, nil
}
