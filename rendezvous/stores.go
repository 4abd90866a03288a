package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/transport"
)

// NewMemory returns an empty store for ranks that run in this process. They can all share it.
// Close it only after all of them have closed their groups.
func NewMemory() Store { return rdzv.NewMemory() }

// ServerConfig configures [Serve]. The zero value serves an unnamed job with the default credentials
// of [ClientConfig].
type ServerConfig struct {
	// Token is the shared secret that authenticates both sides, of at least 16 bytes. See SECURITY.md.
	Token []byte
	// TLS names certificates that both sides need, in addition to the token if there is one.
	TLS transport.TLSFiles
	// Insecure disables the default credentials. Without Token and TLS, any process that can connect may then
	// join, and connections are not encrypted.
	Insecure bool
	// Job is the job ID. The server refuses clients with a different one.
	Job string
	// AnyJob admits the clients of all jobs and gives each job ID its own keys and leases. The jobs
	// share the token and the capacity of 64 MiB. A client without a job ID gets ErrDenied.
	AnyJob bool
	// Log receives a warning for each expired lease and rate-limited warnings for rejected
	// connections. If Log is nil, nothing is logged.
	Log *slog.Logger
}

// Server is a TCP store server. Clients connect to it with [Dial]. Its keys end with it; the command
// "ringo store" can run a server that saves them.
type Server struct {
	server *rdzv.Server
}

// Serve listens on addr ("host:port"; an empty host means all interfaces, port 0 any free port) and
// serves a store there until Close. ctx bounds only the call. If the port is taken, it returns [ErrInUse].
func Serve(ctx context.Context, addr string, config ServerConfig) (*Server, error) {
	l, err := launcher.CompleteStore(env.Get, launcher.Launch{Token: config.Token, TLS: config.TLS, Insecure: config.Insecure})
	if err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}

	server, err := rdzv.Serve(ctx, addr, rdzv.ServerConfig{
		Token:    l.Token,
		TLS:      l.TLS,
		Insecure: l.Insecure,
		Job:      config.Job,
		AnyJob:   config.AnyJob,
		Log:      config.Log,
	})
	if err != nil {
		return nil, err
	}
	return &Server{server: server}, nil
}

// Addr returns the listening address as "host:port".
func (s *Server) Addr() string { return s.server.Addr() }

// Close shuts down the store. Clients receive the changes that they watch and then [ErrLost]. Close
// waits up to about one second for them to disconnect.
func (s *Server) Close() error { return s.server.Close() }

// ClientConfig holds the job and the credentials of a client. The zero value connects to an unnamed job.
//
// If none of Token, TLS and Insecure is set, the credentials are those of an independent group of allreduce.Join:
// RINGO_TOKEN or RINGO_TOKEN_FILE, the certificates in RINGO_TLS_CERT, RINGO_TLS_KEY and RINGO_TLS_CA, or else the
// user key in ~/.ringo.key. The store may have users outside this process's job, so RINGO_INSECURE and a token that
// the launcher has generated do not apply.
//
// The exception is the launcher's own store. If the address is the value of RINGO_STORE, all unset fields,
// including Job, have the values that the launcher's group uses.
type ClientConfig struct {
	// Token is the job's shared secret; see [ServerConfig].
	Token []byte
	// TLS names this process's certificates; see [ServerConfig].
	TLS transport.TLSFiles
	// Insecure disables the default credentials; see [ServerConfig].
	Insecure bool
	// Job is the job ID. It must match the server's, or be non-empty if that has AnyJob set.
	Job string
}

// Dial connects to the store at addr, which is "host:port" or has any form of RINGO_STORE: ringo://HOST:PORT,
// tcp://HOST:PORT, file:///DIR, or a URL with a scheme from [RegisterScheme]. It never starts a store. The caller
// closes the result after the last group that uses it.
//
// For the built-in store, Dial tries all addresses of the host in parallel. Because ranks start in any order, it
// retries until ctx is done, and then returns [ErrUnreachable]. It fails early if the address is occupied for 5 s:
// with [ErrDenied] by a server with other credentials or another version, and with [ErrInUse] by another job or an
// unrelated service. A service that waits for a request, such as an HTTP server, counts as unreachable.
//
// The client reconnects by itself, and only ever to the same store; see [ErrLost].
func Dial(ctx context.Context, addr string, config ClientConfig) (Store, error) {
	l, err := launcher.CompleteStore(env.Get, launcher.Launch{
		Store:    addr,
		Job:      config.Job,
		Token:    config.Token,
		TLS:      config.TLS,
		Insecure: config.Insecure,
	})
	if err != nil {
		return nil, fmt.Errorf("rendezvous: %w", err)
	}

	// The advice in these errors names variables, which Dial does not always read.
	store, err := rdzv.Connect(ctx, l)
	switch {
	case errors.Is(err, rdzv.ErrNeedsJob):
		return nil, fmt.Errorf("%w; with Dial, set ClientConfig.Job", err)
	case errors.Is(err, auth.ErrToken):
		return nil, fmt.Errorf("%w; with Dial, you can also set ClientConfig.Token, "+
			"or ClientConfig.Insecure for a store without credentials", err)
	case err != nil:
		return nil, err
	}
	return store, nil
}

// RegisterScheme makes allreduce.Join and [Dial] call open if the store's address has the given URL scheme, as in
// SCHEME://HOST. Each call must return a new client, which the group or the caller of Dial closes. The store must
// keep the keys of different job IDs apart, and both functions refuse a job without one.
//
// RegisterScheme panics if open is nil, or if scheme is empty, tcp, ringo or file.
func RegisterScheme(scheme string, open func(context.Context, *url.URL, ClientConfig) (Store, error)) {
	scheme = strings.ToLower(scheme) // like url.Parse
	switch scheme {
	case "", "tcp", "ringo", "file":
		panic(fmt.Sprintf("rendezvous: RegisterScheme: scheme %q is reserved", scheme)) //nolint:forbidigo // programmer error
	}
	if open == nil {
		panic("rendezvous: RegisterScheme: open is nil") //nolint:forbidigo // programmer error
	}

	rdzv.RegisterScheme(scheme, func(ctx context.Context, u *url.URL, c rdzv.ClientConfig) (rdzv.Store, error) {
		return open(ctx, u, ClientConfig{Token: c.Token, TLS: c.TLS, Insecure: c.Insecure, Job: c.Job})
	})
}
