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

// defaultPort is the store port of a Kubernetes Job unless RINGO_SERVICE specifies one.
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
}

// FromEnv detects the launcher and reports whether there is one. See rendezvous.FromEnv.
func FromEnv(getenv func(string) string) (Launch, bool, error) {
	return fromEnv(environment{get: getenv, machine: localMachine(os.Getppid())})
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

// StoreFromEnv reads only the job, store and token variables. See rendezvous.StoreFromEnv.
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

// readStoreOptions sets l.Serve, l.Forwarded and the credentials. l.Store must already be set.
func (e environment) readStoreOptions(l *Launch) (err error) {
	if l.Serve, err = e.serve(*l); err == nil {
		l.Token, err = e.token()
	}
	l.TLS = TLSFiles(e.get)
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
			_, err = ParseAddress(address)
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
	if _, err := ParseAddress(address); err != nil {
		return "", fmt.Errorf("RINGO_STORE=%s: %w", Redact(address), err)
	}
	return address, nil
}

// serve reports whether this rank serves a TCP store.
func (e environment) serve(l Launch) (bool, error) {
	a, err := ParseAddress(l.Store)
	if err != nil || a.HostPort == "" || a.Standalone {
		return false, nil // not a tcp:// address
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

// TLSFiles returns the certificates that the environment names.
func TLSFiles(getenv func(string) string) transport.TLSFiles {
	return transport.TLSFiles{Cert: getenv("RINGO_TLS_CERT"), Key: getenv("RINGO_TLS_KEY"), CA: getenv("RINGO_TLS_CA")}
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

// readToken reads a token from a file and trims surrounding white space.
func readToken(file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("RINGO_TOKEN_FILE: %w", err)
	}
	token := bytes.TrimSpace(text)
	if len(token) == 0 {
		return nil, fmt.Errorf("RINGO_TOKEN_FILE=%s: the file is empty", file)
	}
	return token, nil
}
