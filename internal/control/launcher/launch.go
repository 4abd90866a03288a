// Package launcher derives a process's rank, job ID and store address from the environment set by
// torchrun, Open MPI, MPICH, Slurm or Kubernetes. It opens no connections. The detection rules are
// documented on the public entry point, rendezvous.FromEnv.
package launcher

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"

	"github.com/ringo-ccl/ringo/transport"
)

// defaultPort is the store port of a Kubernetes Job unless RINGO_SERVICE specifies one. It is also the
// port that storeAdvice suggests, with any launcher.
const defaultPort = 29000

// Launch holds the settings that a launcher passed to this process. It is convertible to
// rendezvous.Launch, which documents the fields.
type Launch struct {
	Launcher             string
	Rank, WorldSize      int
	LocalRank, LocalSize int
	Job                  string
	Store                string
	Serve                bool
	Forwarded            bool
	Token                []byte
	TLS                  transport.TLSFiles
	Insecure             bool
	Network              string
}

// FromEnv detects the launcher and reports whether there is one. See rendezvous.FromEnv.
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
	if err := e.readStoreOptions(&l); err != nil {
		return Launch{}, false, err
	}
	return l, true, nil
}

// LocalRank returns the index of this process among the ranks of its host. If the launcher does not
// provide one, it returns the rank, and without a launcher 0. Unlike [FromEnv], it needs no store.
func LocalRank(getenv func(string) string) (int, error) {
	e := environment{get: getenv, machine: localMachine(os.Getppid())}
	d, agreeing, err := e.detect()
	if err != nil || d == nil {
		return 0, err
	}

	if rank, size := localPosition(d, agreeing); size > 0 {
		return rank, nil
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

// StoreFromEnv reads only the job, store and token variables. See rendezvous.StoreFromEnv.
func StoreFromEnv(getenv func(string) string, rank, worldSize int) (Launch, error) {
	if rank < 0 || rank >= worldSize {
		return Launch{}, fmt.Errorf("launcher: rank %d is out of range for world size %d", rank, worldSize)
	}

	e := environment{get: getenv}
	store, err := e.explicitStore()
	if err != nil {
		return Launch{}, err
	}

	l := Launch{Rank: rank, WorldSize: worldSize, Job: e.get("RINGO_JOB"), Store: store}
	if err := e.readStoreOptions(&l); err != nil {
		return Launch{}, err
	}
	return l, nil
}

// readStoreOptions sets l.Serve, l.Forwarded, l.Network and the credentials. l.Store must already be set.
func (e environment) readStoreOptions(l *Launch) error {
	serve, err := e.serve(*l)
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
	l.Forwarded = serve && e.get("RINGO_SERVE") != "" // as opposed to serving by default, as rank 0
	l.Token = token
	l.TLS = TLSFiles(e.get)
	l.Insecure = insecure
	l.Network = e.get("RINGO_NETWORK")
	return nil
}

// store returns RINGO_STORE or else the first valid address provided by a launcher that agrees with d.
// A single rank without RINGO_STORE gets "".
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
		return "", fmt.Errorf("RINGO_STORE=%s: %w", Redact(address), err)
	}
	return address, nil
}

// serve reports whether this rank serves a TCP store.
func (e environment) serve(l Launch) (bool, error) {
	a, err := ParseAddress(l.Store)
	if err != nil || a.HostPort == "" || a.Standalone {
		return false, nil // no address, or not a tcp:// one
	}
	return e.boolean("RINGO_SERVE", l.Rank == 0)
}

// boolean parses the named variable, or returns fallback if it is not set.
func (e environment) boolean(name string, fallback bool) (bool, error) {
	text := e.get(name)
	if text == "" {
		return fallback, nil
	}
	value, err := strconv.ParseBool(text)
	if err != nil {
		return false, fmt.Errorf("%s=%s: want true or false", name, text)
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
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("RINGO_TOKEN_FILE: %w", err)
		}
		return trimToken(text, "RINGO_TOKEN_FILE="+file)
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
