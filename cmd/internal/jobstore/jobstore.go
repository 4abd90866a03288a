// Package jobstore provides the rendezvous store of a job whose ranks a command starts on this host,
// and the environment with which the ranks find it.
package jobstore

import (
	"crypto/rand"
	"fmt"
	"net"
	"os"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// Store is the rendezvous store of a job. It runs outside the ranks, so it survives the failure of
// any of them.
type Store struct {
	server    *rendezvous.Server // nil if the store is external
	variables []string           // common to all ranks
}

// Open starts a store in this process, unless RINGO_STORE names a standalone store or etcd. program
// is the name of the command; it appears in the default job ID and in the ranks' error messages.
func Open(program string) (*Store, error) {
	address, err := configuredAddress()
	if err != nil {
		return nil, err
	}

	job := os.Getenv("RINGO_JOB")
	if job == "" {
		job = program + " " + rand.Text()[:8]
	}
	s := &Store{variables: []string{"RINGO_JOB=" + job}}

	// A standalone store accepts only the token that it was started with, which the ranks inherit.
	if address.Standalone {
		return s, nil
	}
	// In etcd, only the ranks have to agree on the token, so a new one will do if there is none.
	if address.URL != nil {
		if os.Getenv("RINGO_TOKEN") == "" && os.Getenv("RINGO_TOKEN_FILE") == "" {
			s.generateToken()
		}
		return s, nil
	}

	// This store replaces any that a rank would have served, so RINGO_SERVE is cleared below.
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("start rendezvous store: %w", err)
	}
	token := s.generateToken()
	s.server = rendezvous.ServeListener(listener, rendezvous.ServerConfig{
		Token: []byte(token),
		TLS:   launcher.TLSFiles(os.Getenv),
		Job:   job,
		Name:  program,
	})
	s.variables = append(s.variables, "RINGO_STORE=ringo://"+s.server.Addr(), "RINGO_SERVE=")
	return s, nil
}

// configuredAddress parses RINGO_STORE. It returns the zero Address if the variable is not set.
func configuredAddress() (launcher.Address, error) {
	text := os.Getenv("RINGO_STORE")
	if text == "" {
		return launcher.Address{}, nil
	}
	address, err := launcher.ParseAddress(text)
	if err != nil {
		return launcher.Address{}, cli.Usagef("RINGO_STORE=%s: %v", launcher.Redact(text), err)
	}
	return address, nil
}

// generateToken gives the ranks a new token in place of any that they would inherit.
func (s *Store) generateToken() string {
	token := auth.NewToken()
	s.variables = append(s.variables, "RINGO_TOKEN="+token, "RINGO_TOKEN_FILE=")
	return token
}

// Environment returns the variables that rank needs to join a job of the given size.
func (s *Store) Environment(rank, size int) []string {
	return append([]string{
		fmt.Sprintf("RINGO_RANK=%d", rank),
		fmt.Sprintf("RINGO_WORLD_SIZE=%d", size),
		fmt.Sprintf("RINGO_LOCAL_RANK=%d", rank),
		fmt.Sprintf("RINGO_LOCAL_WORLD_SIZE=%d", size),
	}, s.variables...)
}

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
