// Package launcher derives a process's rank, job ID and store address from the environment set by
// torchrun, Open MPI, MPICH, Slurm or Kubernetes. It opens no connections. The detection rules are
// documented on [FromEnv].
package launcher

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"strconv"

	"github.com/ringo-ccl/ringo/internal/input"
	"github.com/ringo-ccl/ringo/transport"
)

// defaultPort is the store port of a Kubernetes Job unless RINGO_SERVICE specifies one. It is also the
// port that storeAdvice suggests, with any launcher.
const defaultPort = 29000

// Launch holds the settings that a launcher passed to this process. [FromEnv] lists their sources.
type Launch struct {
	// Launcher is "torchrun", "openmpi", "mpich", "slurm" or "kubernetes". It is "ringo" if both
	// RINGO_RANK and RINGO_WORLD_SIZE are set.
	Launcher string
	// Rank is this process's index in [0, WorldSize), or AutoRank.
	Rank, WorldSize int
	// LocalRank is this process's index among the LocalSize ranks on its host. Both are 0 if the
	// launcher does not provide them.
	LocalRank, LocalSize int
	// Job is the job ID, which is identical on all ranks and unique to the run, or "" if unknown.
	Job string
	// Store is the address of the store in the syntax of RINGO_STORE, such as "tcp://node1:29000". A
	// single rank needs none.
	Store string
	// Serve reports whether this rank runs the server for a tcp:// address. [FromEnv] describes which
	// rank does.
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
	// Advertised is the name or IP address at which other hosts reach this one through NAT, or "". It is the
	// result of [AdvertisedHost].
	Advertised string
	// Warning is a message for the user if the process runs alone although it may be meant to have peers,
	// or "". Only [Group.Launch] sets it.
	Warning string
}

// HasCredentials reports whether l has a token or certificates.
func (l Launch) HasCredentials() bool {
	return len(l.Token) > 0 || l.TLS != transport.TLSFiles{}
}

// SetCredentials gives the credentials that a program has set precedence over those in l.
func (l *Launch) SetCredentials(token []byte, files transport.TLSFiles, insecure bool) {
	if len(token) > 0 {
		l.Token = token
	}
	l.TLS = cmp.Or(files, l.TLS)
	l.Insecure = insecure || l.Insecure
}

// NeedsUserKey reports whether rdzv.Open authenticates with the user key, a secret in ~/.ringo.key that it
// creates on first use. That is the default for all stores but a directory, which holds a token of its
// own. SECURITY.md has the details.
func (l Launch) NeedsUserKey() bool {
	if l.HasCredentials() || l.Insecure {
		return false
	}
	address, err := ParseAddress(l.Store)
	return err == nil && address.Dir == ""
}

// SingleHost reports whether all ranks are known to run on this host.
func (l Launch) SingleHost() bool {
	allLocal := l.WorldSize > 0 && l.LocalSize == l.WorldSize
	return l.WorldSize == 1 || allLocal
}

// OwnsStore reports whether this rank runs the store server, for a tcp:// or file:// address.
func (l Launch) OwnsStore() bool {
	address, err := ParseAddress(l.Store)
	if err != nil {
		return false
	}
	if address.Dir != "" {
		return l.Rank == 0
	}
	return address.HostPort != "" && !address.Standalone && l.Serve
}

// FromEnv detects the launcher that started this process and returns its settings. getenv is
// usually env.Get. If there is no launcher, FromEnv returns false and a nil error. It returns an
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
// and the job ID. A multi-host job uses a port from 28000 to 28999 on mpirun's host, where rank 0
// must run, or within a Slurm allocation on the first host.
//
// Slurm is detected only in job steps with more than one task, not in batch scripts or interactive
// shells. The port is 28000 + (SLURM_JOB_ID*31 + SLURM_STEP_ID) mod 1000. SLURM_NTASKS is the
// fallback for SLURM_STEP_NUM_TASKS.
//
// On Kubernetes, each pod of an indexed Job is one rank. RINGO_SERVICE is the headless service, as
// "name" or "name:port" (default port 29000). The Job's name is JOB_NAME or else the pod's host
// name without its index.
//
// If all ranks run on one host, 127.0.0.1 replaces the host in the launcher's address, and the job listens
// only on loopback. Set RINGO_STORE if ranks on other hosts may join it later.
//
// Rank 0 serves a tcp:// store, unless the address names a node of the Slurm job. The first rank on that
// node then does.
//
// Launchers can be nested. torchrun and the MPI launchers set variables that show that they have started
// the process, and the outer launchers are then ignored. So is a pod, or a Slurm step with one task per
// node, in which a script starts several ranks. Otherwise the launchers must agree on the rank and the
// world size. The PMI variables of srun --mpi=pmi2 count as Slurm's.
//
// # Overrides
//
// These variables take precedence over the launcher:
//
//   - RINGO_RANK and RINGO_WORLD_SIZE. If only one is set, it must agree with the launcher.
//     RINGO_RANK=auto stands for [AutoRank], and agrees with no launcher.
//   - RINGO_LOCAL_RANK and RINGO_LOCAL_WORLD_SIZE, which must be set together.
//   - RINGO_STORE: tcp://HOST:PORT on rank 0's host, or file:///DIR for a directory that is shared
//     by all hosts and unique to the run. ringo://HOST:PORT selects a standalone store, and other
//     schemes a store added with rendezvous.RegisterScheme.
//   - RINGO_SERVE (true or false): whether this process serves a TCP store.
//   - RINGO_TOKEN or RINGO_TOKEN_FILE: the shared secret, or a file that contains it. White space
//     around it is ignored.
//   - RINGO_TLS_CERT, RINGO_TLS_KEY and RINGO_TLS_CA: the files of [transport.TLSFiles].
//   - RINGO_INSECURE (true or false): see [Launch.Insecure].
//   - RINGO_NETWORK: see [Launch.Network].
//   - RINGO_ADVERTISE: see [Launch.Advertised].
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
	return fromEnv(environment{get: getenv, machine: localMachine(os.Getppid())})
}

func fromEnv(e environment) (Launch, bool, error) {
	d, agreeing, err := e.detect()
	if err != nil || d == nil {
		return Launch{}, false, err
	}

	l := Launch{
		Launcher:  d.launcher,
		Rank:      d.rank.value,
		WorldSize: d.worldSize.value,
		Job:       e.job(agreeing),
	}
	l.LocalRank, l.LocalSize = localPosition(d, agreeing)

	l.Store, err = e.store(d, agreeing)
	if err != nil {
		return Launch{}, false, err
	}
	if err := e.readStoreOptions(&l, agreeing); err != nil {
		return Launch{}, false, err
	}
	return l, true, nil
}

// LocalRank returns the index of this process among the ranks of its host. If the launcher does not
// provide one, it returns the rank, and without a launcher 0. Unlike [FromEnv], it needs no store. With
// RINGO_RANK=auto and no RINGO_LOCAL_RANK, it returns an error unless the environment shows the process one GPU.
func LocalRank(getenv func(string) string) (int, error) {
	e := environment{get: getenv, machine: localMachine(os.Getppid())}
	d, agreeing, err := e.detect()
	if err != nil || d == nil {
		return 0, err
	}

	if rank, size := localPosition(d, agreeing); size > 0 {
		return rank, nil
	}
	if d.rank.value == AutoRank {
		return e.autoLocalRank()
	}
	return d.rank.value, nil
}

// localPosition returns the local rank and size of d, or else of the first agreeing launcher that has
// them, or else zeros.
func localPosition(d *detection, agreeing []detection) (rank, size int) {
	if d.localSize.isSet() {
		return d.localRank.value, d.localSize.value
	}
	for _, other := range agreeing {
		if other.localSize.isSet() {
			return other.localRank.value, other.localSize.value
		}
	}
	return 0, 0
}

// StoreFromEnv is like [FromEnv] for a program that determines its own rank and world size. It
// reads RINGO_JOB, RINGO_STORE, RINGO_SERVE, RINGO_NETWORK, RINGO_ADVERTISE and the credentials. A launcher
// with the same numbers only helps to choose the rank that serves. The result's Store is "" if RINGO_STORE is not set.
func StoreFromEnv(getenv func(string) string, rank, worldSize int) (Launch, error) {
	if rank != AutoRank && (rank < 0 || rank >= worldSize) {
		return Launch{}, fmt.Errorf("launcher: rank %d is out of range for world size %d", rank, worldSize)
	}

	e := environment{get: getenv, machine: localMachine(os.Getppid())}
	store, err := e.explicitStore()
	if err != nil {
		return Launch{}, err
	}

	l := Launch{Rank: rank, WorldSize: worldSize, Job: e.get("RINGO_JOB"), Store: store}
	if err := e.readStoreOptions(&l, e.agreeingWith(rank, worldSize)); err != nil {
		return Launch{}, err
	}
	return l, nil
}

// readStoreOptions sets l.Serve, l.Forwarded, l.Network, l.Advertised and the credentials. l.Store must already
// be set. agreeing holds the launchers that agree with l.
func (e environment) readStoreOptions(l *Launch, agreeing []detection) error {
	serve, err := e.serve(*l, agreeing)
	if err != nil {
		return err
	}
	token, err := e.token()
	if err != nil {
		return err
	}
	insecure, err := e.boolean("RINGO_INSECURE", false)
	if err != nil {
		return err
	}

	l.Serve = serve
	l.Forwarded = serve && e.get("RINGO_SERVE") != "" // as opposed to serving by default
	l.Token = token
	l.TLS = TLSFiles(e.get)
	l.Insecure = insecure
	l.Network = e.get("RINGO_NETWORK")
	l.Advertised = AdvertisedHost(e.get)
	return nil
}

// store returns RINGO_STORE or else the first valid address provided by a launcher that agrees with d.
// Without RINGO_STORE, a single rank and AutoRank get "".
func (e environment) store(d *detection, agreeing []detection) (string, error) {
	explicit, err := e.explicitStore()
	if err != nil {
		return "", err
	}
	if explicit != "" {
		return explicit, nil
	}
	if d.worldSize.value == 1 {
		return "", nil // there is nobody to meet
	}
	if d.rank.value == AutoRank {
		return "", nil // the program may supply the store; see Launch.CheckSharedStore
	}

	if len(agreeing) == 0 {
		return "", fmt.Errorf("%v and %v are set but the store address is not; %s", d.rank, d.worldSize, e.storeAdvice(d))
	}
	address, err := e.firstLauncherStore(agreeing)
	if err != nil {
		return "", fmt.Errorf("%w; %s", err, e.storeAdvice(d))
	}

	// A job on one host need not expose its store to the network.
	if _, localSize := localPosition(d, agreeing); localSize == d.worldSize.value {
		return onLoopback(address), nil
	}
	return address, nil
}

// firstLauncherStore returns the address of the innermost launcher that provides a valid one, or else
// the error of the innermost launcher. detections must not be empty.
func (e environment) firstLauncherStore(detections []detection) (string, error) {
	var errs []error
	for _, d := range detections {
		address, err := e.launcherStore(d)
		if err == nil {
			return address, nil
		}
		errs = append(errs, err)
	}
	return "", fmt.Errorf("%s: %w", detections[0].launcher, errs[0])
}

// launcherStore returns the validated store address of d's launcher.
func (e environment) launcherStore(d detection) (string, error) {
	address, err := d.store(e, d)
	if err != nil {
		return "", err
	}
	if _, err := ParseAddress(address); err != nil {
		return "", err
	}
	return address, nil
}

// storeAdvice explains how to set RINGO_STORE with d's launcher.
func (e environment) storeAdvice(d *detection) string {
	host := "HOST"
	if d.rank.value == 0 && e.machine.hostname != "" {
		host = e.machine.hostname
	}
	address := tcpAddress(host, defaultPort)

	var setting string
	switch d.launcher {
	case "openmpi":
		setting = "mpirun -x RINGO_STORE=" + address + " …"
	case "mpich":
		setting = "mpiexec -genv RINGO_STORE " + address + " …"
	default:
		setting = "RINGO_STORE=" + address
	}
	return "set the store address on all ranks with " + setting + " (rank 0's host), " +
		"or use a new shared directory (file:///DIR)"
}

// explicitStore returns the validated value of RINGO_STORE, or "" if it is not set.
func (e environment) explicitStore() (string, error) {
	address := e.get("RINGO_STORE")
	if address == "" {
		return "", nil
	}
	if _, err := ParseAddress(address); err != nil {
		return "", fmt.Errorf("RINGO_STORE=%q: %w", Redact(address), err)
	}
	return address, nil
}

// boolean parses the named variable, or returns fallback if it is not set.
func (e environment) boolean(name string, fallback bool) (bool, error) {
	text := e.get(name)
	if text == "" {
		return fallback, nil
	}
	value, err := strconv.ParseBool(text)
	if err != nil {
		return false, fmt.Errorf("%s=%q: want true or false", name, text)
	}
	return value, nil
}

// TLSFiles returns the certificates that the environment names.
func TLSFiles(getenv func(string) string) transport.TLSFiles {
	return transport.TLSFiles{
		Cert: getenv("RINGO_TLS_CERT"),
		Key:  getenv("RINGO_TLS_KEY"),
		CA:   getenv("RINGO_TLS_CA"),
	}
}

// token returns the job token, or nil if none is configured. It ignores surrounding white space in both
// forms, because a secret that ends in a newline may reach one process as a file and another as a variable.
func (e environment) token() ([]byte, error) {
	token := e.get("RINGO_TOKEN")
	file := e.get("RINGO_TOKEN_FILE")
	switch {
	case token != "" && file != "":
		return nil, errors.New("RINGO_TOKEN and RINGO_TOKEN_FILE are both set: unset one")
	case token != "":
		return trimToken([]byte(token), "RINGO_TOKEN")
	case file != "":
		text, err := input.Secret.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("RINGO_TOKEN_FILE: %w", err)
		}
		return trimToken(input.TrimMark(text), "RINGO_TOKEN_FILE="+file)
	}
	return nil, nil
}

// trimToken removes the white space around the token from source.
func trimToken(text []byte, source string) ([]byte, error) {
	token := bytes.TrimSpace(text)
	if len(token) == 0 {
		return nil, fmt.Errorf("%s: the token is empty; generate one with: openssl rand -hex 32", source)
	}
	return token, nil
}
