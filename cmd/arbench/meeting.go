package main

import (
	"crypto/rand"
	"fmt"
	"net"
	"os"

	"github.com/ringo-ccl/ringo/internal/auth"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// storeServer is the rendezvous store for the ranks that arbench launches. It runs in the parent
// process, so it survives the failure of any rank.
type storeServer struct {
	*rendezvous.Server
	ranks      int
	token, job string
}

func startStoreServer(ranks int) (*storeServer, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("start rendezvous store: %w", err)
	}
	m := &storeServer{ranks: ranks, token: auth.NewToken(), job: os.Getenv("RINGO_JOB")}
	if m.job == "" {
		m.job = "arbench " + rand.Text()[:8]
	}
	m.Server = rendezvous.ServeListener(l, rendezvous.ServerConfig{Token: []byte(m.token), Job: m.job, Name: "arbench"})
	return m, nil
}

// environment returns the variables that rank needs to join the job.
func (m *storeServer) environment(rank int) []string {
	return []string{
		fmt.Sprintf("RINGO_RANK=%d", rank),
		fmt.Sprintf("RINGO_WORLD_SIZE=%d", m.ranks),
		fmt.Sprintf("RINGO_LOCAL_RANK=%d", rank),
		fmt.Sprintf("RINGO_LOCAL_WORLD_SIZE=%d", m.ranks),
		"RINGO_JOB=" + m.job,
		"RINGO_STORE=tcp://" + m.Addr(),
		"RINGO_SERVE=false",
		"RINGO_TOKEN=" + m.token,
		"RINGO_TOKEN_FILE=",
	}
}
