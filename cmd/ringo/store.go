package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/statedir"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/netif"
)

const storeHelp = `Serve a standalone rendezvous store until interrupted.

With the store outside the ranks, any rank can fail and be replaced, including
rank 0. The command prints the RINGO_STORE setting for the ranks. They need the
same ~/.ringo.key as the store or, if it is set, the same RINGO_TOKEN or
RINGO_TOKEN_FILE. Jobs with different job IDs can share a store, and a job
without an ID is refused.

With --state-dir, running jobs survive a restart or a crash of the store, if it
returns at the same address. Without it, the state is only in memory, and jobs
can no longer shrink or grow once the store has exited.`

func storeCommand() *cobra.Command {
	listen := ":29000"
	var stateDir string
	c := &cobra.Command{
		Use:               "store [flags]",
		Short:             "serve a standalone rendezvous store",
		Long:              storeHelp,
		Example:           "RINGO_TOKEN_FILE=/run/secrets/ringo ringo store --state-dir /var/lib/ringo",
		Args:              cli.NoArguments,
		ValidArgsFunction: cli.NoCompletion,
		RunE:              func(*cobra.Command, []string) error { return serveStore(listen, stateDir) },
	}

	f := &cli.Flags{Command: c, Group: "Flags"}
	f.Add("", "listen", "ADDRESS", listen, "[HOST]:PORT to listen on; port 0 picks a free port",
		cli.Into(&listen, parseHostPort), cli.NoCompletion)
	f.Add("", "state-dir", "DIR", "", "keep the state in this directory, to survive a restart",
		cli.Into(&stateDir, parseStateDir), cli.Dirs)
	return c
}

func parseHostPort(address string) (string, error) {
	_, _, err := net.SplitHostPort(address)
	return address, err
}

// onNetwork fills in an empty host in listen with this host's first address on the first of networks, if
// there are any. Every host is on all of them, so one suffices.
func onNetwork(listen, networks string) (string, error) {
	host, port, _ := net.SplitHostPort(listen) // parseHostPort has checked it
	if host != "" || networks == "" {
		return listen, nil
	}
	hosts, err := netif.HostsOn(networks)
	if err != nil {
		return "", cli.Usagef("%v", err)
	}
	return net.JoinHostPort(hosts[0], port), nil
}

func parseStateDir(dir string) (string, error) {
	if dir == "" { // as from a variable that is not set
		return "", errors.New("want a directory")
	}
	return dir, nil
}

func serveStore(listen, stateDir string) error {
	// The credentials and the network do not depend on the rank or the size.
	settings, err := launcher.StoreFromEnv(env.Get, 0, 1)
	if err != nil {
		return cli.Usagef("%v", err)
	}

	listen, err = onNetwork(listen, settings.Network)
	if err != nil {
		return err
	}

	var state *rdzv.State
	if stateDir != "" {
		storage, err := statedir.Open(stateDir)
		if err != nil {
			return err
		}
		defer storage.Close()

		state, err = rdzv.LoadState(storage)
		if err != nil {
			return err
		}
	}

	signal.Ignore(syscall.SIGPIPE) // losing the log's reader must not end the store
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	server, err := rdzv.Serve(ctx, listen, rdzv.ServerConfig{
		Token:    settings.Token,
		TLS:      settings.TLS,
		Insecure: settings.Insecure,
		AnyJob:   true,
		State:    state,
		Name:     "ringo store",
		Log:      slog.Default(),
	})
	if err != nil {
		return err
	}

	host, port, _ := net.SplitHostPort(server.Addr()) // cannot fail for a TCP address
	ip := net.ParseIP(host)
	if ip.IsUnspecified() { // other hosts cannot dial a wildcard address
		if name, err := os.Hostname(); err == nil {
			host = name
		}
	}
	fmt.Printf("RINGO_STORE=%v\n", &url.URL{Scheme: "ringo", Host: net.JoinHostPort(host, port)})

	<-ctx.Done()
	return server.Close()
}
