// Package jobstore provides the rendezvous store of a job whose ranks a command starts, and the
// environment with which the ranks find it.
package jobstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/net/netif"
)

// Store is the rendezvous store of a job. It runs outside the ranks, so it survives the failure of
// any of them.
type Store struct {
	server    *rdzv.Server // nil if the store is external
	variables []string     // common to all ranks
	addrs     []string     // see Addrs
}

// Open starts a store in this process, unless RINGO_STORE names a standalone store or etcd. program
// is the name of the command; it appears in the default job ID and in the ranks' error messages.
// Only this host can reach the new store.
func Open(program string) (*Store, error) { return open(program, listenOnLoopback) }

// OpenForHosts is like Open for a job with ranks on other hosts. The store follows RINGO_NETWORK,
// RINGO_PORTS and RINGO_ADVERTISE. The content of RINGO_TOKEN_FILE becomes one of the Variables, since only
// this host may have the file.
func OpenForHosts(program string) (*Store, error) {
	token, err := launcher.ConfiguredToken(env.Get)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	if !utf8.Valid(token) || slices.Contains(token, 0) {
		return nil, cli.Usagef("the token is not text, so it cannot be passed to other hosts; create one with: openssl rand -hex 32")
	}

	s, err := open(program, listenOnNetwork)
	if err == nil && token != nil {
		s.setToken(string(token))
	}
	return s, err
}

// A listenFunc opens the listener of a store, and returns the hosts at which to look for it.
type listenFunc func() (listener net.Listener, hosts []string, err error)

func listenOnLoopback() (net.Listener, []string, error) {
	listener, err := net.Listen("tcp", net.JoinHostPort(netif.Loopback, "0"))
	return listener, []string{netif.Loopback}, err
}

func listenOnNetwork() (net.Listener, []string, error) {
	first, last, err := env.Ports()
	if err != nil {
		return nil, nil, err
	}

	network := env.Get("RINGO_NETWORK")
	addrs, err := netif.All()
	if network != "" {
		addrs, err = netif.On(network)
	}
	if _, ok := errors.AsType[*netif.NoMatchError](err); ok {
		return nil, nil, fmt.Errorf("%w; for a network that only the remote hosts have, use -x RINGO_NETWORK=%s instead", err, network)
	}
	if err != nil {
		return nil, nil, err
	}

	var hosts []string
	for _, a := range addrs {
		if !a.Addr().IsLoopback() && !netif.NeedsZone(a.Addr()) { // zones are host-specific
			hosts = append(hosts, a.Host())
		}
	}
	hosts = append(hosts, netif.Loopback) // for another user's ranks on this host

	listenOn := hosts
	if network == "" {
		listenOn = []string{""} // all interfaces
	}

	// Search the ports from the top, because the transports of local ranks search them from the bottom.
	listener, err := connlimit.Listen(context.Background(), listenOn, last, first)
	if advertised := launcher.AdvertisedHost(env.Get); advertised != "" {
		hosts = slices.Insert(hosts, 0, advertised)
	}
	return listener, hosts, err
}

func open(program string, listen listenFunc) (*Store, error) {
	address, err := configuredAddress()
	if err != nil {
		return nil, err
	}

	job := env.Get("RINGO_JOB")
	if job == "" {
		job = program + " " + rand.Text()[:8]
	}
	s := &Store{variables: []string{"RINGO_JOB=" + job}}

	// A standalone store accepts only the token that it was started with, which the ranks inherit.
	if address.Standalone {
		s.addrs = []string{address.HostPort}
		return s, nil
	}
	// In etcd, only the ranks have to agree on the token, so a new one will do if there is none.
	if address.URL != nil {
		if env.Get("RINGO_TOKEN") == "" && env.Get("RINGO_TOKEN_FILE") == "" {
			s.setToken(launcher.GenerateToken())
		}
		return s, nil
	}

	token, err := s.chooseToken()
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}

	// This store replaces any that a rank would have served, so RINGO_SERVE is cleared below.
	listener, hosts, err := listen()
	if err != nil {
		return nil, fmt.Errorf("start rendezvous store: %w", err)
	}
	s.server = rdzv.ServeListener(listener, rdzv.ServerConfig{
		Token: []byte(token),
		TLS:   launcher.TLSFiles(env.Get),
		Job:   job,
		Name:  program,
	})

	_, port, _ := net.SplitHostPort(s.server.Addr()) // cannot fail for a TCP address
	for _, host := range hosts {
		s.addrs = append(s.addrs, net.JoinHostPort(host, port))
	}
	s.variables = append(s.variables, AddressVariable(net.JoinHostPort(netif.Loopback, port)), "RINGO_SERVE=")
	return s, nil
}

// configuredAddress parses RINGO_STORE. It returns the zero Address if the variable is not set.
func configuredAddress() (launcher.Address, error) {
	text := env.Get("RINGO_STORE")
	if text == "" {
		return launcher.Address{}, nil
	}
	address, err := launcher.ParseAddress(text)
	if err != nil {
		return launcher.Address{}, cli.Usagef("RINGO_STORE=%q: %v", launcher.Redact(text), err)
	}
	return address, nil
}

// chooseToken returns the token of a new store. The ranks inherit one that the user has configured, which they
// may need for other groups.
func (s *Store) chooseToken() (string, error) {
	configured, err := launcher.ConfiguredToken(env.Get)
	if err != nil {
		return "", err
	}
	if configured != nil {
		return string(configured), auth.Check(configured, auth.TLSFiles{})
	}

	generated := launcher.GenerateToken()
	s.setToken(generated)
	return generated, nil
}

func (s *Store) setToken(token string) {
	s.variables = append(s.variables, "RINGO_TOKEN="+token, "RINGO_TOKEN_FILE=")
}

// IsExternal reports whether the store runs outside this process.
func (s *Store) IsExternal() bool { return s.server == nil }

// Addrs returns the addresses of the store as "host:port", of which another host may reach only some. It
// returns nil for etcd.
func (s *Store) Addrs() []string { return s.addrs }

// Variables returns the variables that all ranks need in addition to those of their Position. A rank on
// another host also needs an AddressVariable after them.
func (s *Store) Variables() []string { return slices.Clone(s.variables) }

// ProcessExited spares the other ranks the wait for a dead rank's lease to expire.
func (s *Store) ProcessExited(pid int) {
	if s.server != nil {
		s.server.ProcessExited(pid)
	}
}

// Close stops the store if it runs in this process.
func (s *Store) Close() error {
	if s.server == nil {
		return nil
	}
	return s.server.Close()
}

// AddressVariable returns the variable that makes a rank use addr, which is one of a Store's Addrs.
func AddressVariable(addr string) string {
	address := url.URL{Scheme: "ringo", Host: addr}
	return "RINGO_STORE=" + address.String()
}

// Position is the place of a rank in its job and on its host.
type Position struct {
	Rank, Size           int
	LocalRank, LocalSize int
}

// Variables returns the variables that tell a rank its position.
func (p Position) Variables() []string {
	return []string{
		"RINGO_RANK=" + strconv.Itoa(p.Rank),
		"RINGO_WORLD_SIZE=" + strconv.Itoa(p.Size),
		"RINGO_LOCAL_RANK=" + strconv.Itoa(p.LocalRank),
		"RINGO_LOCAL_WORLD_SIZE=" + strconv.Itoa(p.LocalSize),
	}
}
