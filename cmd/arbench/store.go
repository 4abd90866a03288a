package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	launchenv "github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const storeHelp = `Serve a standalone rendezvous store until interrupted.

With the store outside the ranks, any rank can fail and be replaced, including
rank 0. The command prints the RINGO_STORE setting for the ranks. Give the store
and the ranks the same RINGO_TOKEN or RINGO_TOKEN_FILE. Jobs with different job
IDs can share a store.

The store keeps its state in memory. If it exits, running jobs can no longer
shrink or grow; use etcd to survive that too.`

func storeCommand() *cobra.Command {
	listen := ":29000"
	c := &cobra.Command{
		Use: "store [flags]", Short: "serve a standalone rendezvous store", Long: storeHelp,
		Example: "RINGO_TOKEN_FILE=/run/secrets/ringo arbench store --listen :29000",
		Args:    cli.NoArguments, ValidArgsFunction: cli.NoCompletion,
		RunE: func(*cobra.Command, []string) error { return serveStore(listen) },
	}
	f := &cli.Flags{Command: c, Group: "Flags"}
	f.Add("", "listen", "ADDRESS", listen, "[HOST]:PORT to listen on; port 0 picks a free port",
		cli.Into(&listen, func(s string) (string, error) {
			_, _, err := net.SplitHostPort(s)
			return s, err
		}), cli.NoCompletion)
	return c
}

func serveStore(listen string) error {
	l, err := rendezvous.StoreFromEnv(os.Getenv, 0, 1)
	if err != nil {
		return cli.Usagef("%v", err)
	}
	signal.Ignore(syscall.SIGPIPE) // losing the log's reader must not end the store
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	server, err := rendezvous.Serve(ctx, listen,
		rendezvous.ServerConfig{Token: l.Token, TLS: l.TLS, AnyJob: true, Name: "arbench store", Log: slog.Default()})
	if err != nil {
		return err
	}
	host, port, _ := net.SplitHostPort(server.Addr()) // cannot fail for a TCP address
	ip := net.ParseIP(host)
	if !l.HasCredentials() && !ip.IsLoopback() {
		slog.Warn("the store has no token, so any process that can connect may join its jobs; set RINGO_TOKEN")
	}
	if name, err := os.Hostname(); err == nil && ip.IsUnspecified() {
		host = name
	}
	fmt.Printf("RINGO_STORE=%v\n", &url.URL{Scheme: "ringo", Host: net.JoinHostPort(host, port)})
	<-ctx.Done()
	return server.Close()
}

// jobStore is the rendezvous store of the ranks that arbench launches. It runs outside the ranks, so
// it survives the failure of any of them.
type jobStore struct {
	server    *rendezvous.Server // nil if the store is external
	variables []string           // common to all ranks
}

// openJobStore starts a store in this process, unless RINGO_STORE names a standalone store or etcd.
func openJobStore() (*jobStore, error) {
	job := cmp.Or(os.Getenv("RINGO_JOB"), "arbench "+rand.Text()[:8])
	s := &jobStore{variables: []string{"RINGO_JOB=" + job}}
	var address launchenv.Address
	if text := os.Getenv("RINGO_STORE"); text != "" {
		var err error
		if address, err = launchenv.ParseAddress(text); err != nil {
			return nil, cli.Usagef("RINGO_STORE=%s: %v", launchenv.Redact(text), err)
		}
	}
	if address.Standalone || address.URL != nil && os.Getenv("RINGO_TOKEN")+os.Getenv("RINGO_TOKEN_FILE") != "" {
		return s, nil // the ranks inherit the token
	}
	token := auth.NewToken()
	s.variables = append(s.variables, "RINGO_TOKEN="+token, "RINGO_TOKEN_FILE=")
	if address.URL != nil {
		return s, nil
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("start rendezvous store: %w", err)
	}
	s.server = rendezvous.ServeListener(l,
		rendezvous.ServerConfig{Token: []byte(token), TLS: launchenv.TLSFiles(os.Getenv), Job: job, Name: "arbench"})
	s.variables = append(s.variables, "RINGO_STORE=ringo://"+s.server.Addr(), "RINGO_SERVE=")
	return s, nil
}

// environment returns the variables that rank needs to join a job of the given size.
func (s *jobStore) environment(rank, size int) []string {
	return append([]string{
		fmt.Sprintf("RINGO_RANK=%d", rank),
		fmt.Sprintf("RINGO_WORLD_SIZE=%d", size),
		fmt.Sprintf("RINGO_LOCAL_RANK=%d", rank),
		fmt.Sprintf("RINGO_LOCAL_WORLD_SIZE=%d", size),
	}, s.variables...)
}

// processExited spares the other ranks the wait for a dead rank's lease to expire.
func (s *jobStore) processExited(pid int) {
	if s.server != nil {
		s.server.ProcessExited(pid)
	}
}

func (s *jobStore) Close() error {
	if s.server == nil {
		return nil
	}
	return s.server.Close()
}
