package deploy

import (
	"crypto/rand"
	"fmt"
	"net"
	"net/url"
	"path/filepath"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
)

// A store is the rendezvous store of one lease, with its own job ID and token. The scheduler chooses it, so
// that it can reach the running job as the ranks do.
type store struct {
	launch launcher.Launch // for [rdzv.Open], as a client
	server *rdzv.Server    // nil if rank 0 serves the store
}

// newStore serves a store for local ranks. Other hosts may be unable to connect to this one, so remote ranks
// get a store on rank 0, which they find through dir.
func newStore(l Launcher, dir string) (*store, error) {
	s := &store{launch: launcher.Launch{
		Rank:  -1, // never the one that serves
		Job:   rand.Text(),
		Token: []byte(launcher.GenerateToken()),
		TLS:   launcher.TLSFiles(env.Get),
	}}
	if l.Remote {
		address := url.URL{Scheme: "file", Path: filepath.Join(dir, "rendezvous")}
		s.launch.Store = address.String()
		return s, nil
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("start rendezvous store: %w", err)
	}
	s.server = rdzv.ServeListener(listener, rdzv.ServerConfig{
		Token: s.launch.Token,
		TLS:   s.launch.TLS,
		Job:   s.launch.Job,
		Name:  "the scheduler",
	})
	s.launch.Store = "ringo://" + s.server.Addr()
	return s, nil
}

// variables returns the environment with which the ranks find the store.
func (s *store) variables() []string {
	return []string{
		"RINGO_JOB=" + s.launch.Job,
		"RINGO_STORE=" + s.launch.Store,
		"RINGO_SERVE=",
		"RINGO_TOKEN=" + string(s.launch.Token),
		"RINGO_TOKEN_FILE=",
	}
}

func (s *store) close() error {
	if s.server == nil {
		return nil
	}
	return s.server.Close()
}
