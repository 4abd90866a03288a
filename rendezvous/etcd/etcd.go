// Package etcd implements [rendezvous.Store] on etcd 3.4 or later. With a replicated cluster, a job
// can recover from the loss of any host, including one that runs the store.
//
// Import the package to enable etcd:// addresses:
//
//	import _ "github.com/ringo-ccl/ringo/rendezvous/etcd"
//
// Then set RINGO_STORE on all ranks:
//
//	etcd://[USER[:PASSWORD]@]HOST:PORT[,HOST:PORT...][/PREFIX][?OPTION=VALUE&...]
//
// A job's keys are under /PREFIX/JOB/, where JOB is its escaped ID and PREFIX defaults to "ringo".
// A list of several IPv6 endpoints must use host names. The options are:
//
//	cacert=FILE         use TLS and trust the CA certificates in this PEM file
//	cert=FILE&key=FILE  use TLS and present this client certificate
//	tls=true            use TLS and trust the system's CA certificates
//	password-file=FILE  read USER's password from a file
//
// etcd retains deleted keys until compaction, so run it with --auto-compaction-retention. It rounds
// leases up to whole seconds and to a minimum, 2 s by default, and restarts them when it elects a
// leader.
//
// Renewals pass through gRPC's goroutines, which wait their turn behind those of the program. A process
// that keeps hundreds of goroutines runnable per CPU can therefore lose its lease: with the default peer
// timeout and GOMAXPROCS=1, one with 128 kept it and one with 256 did not. Limit their number, raise
// RINGO_PEER_TIMEOUT, or use a standalone store, which has no such limit.
package etcd

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// Settings of the gRPC connections.
const (
	// Pings move watches off a silent member and keep firewalls open. 10 s is gRPC's minimum.
	pingInterval = 10 * time.Second
	pingTimeout  = 3 * time.Second

	connectTimeout    = 10 * time.Second
	maxReconnectDelay = time.Second
)

func init() { //nolint:gochecknoinits // importing the package registers it, like a database/sql driver
	rendezvous.RegisterScheme("etcd", openURL)
}

// openURL connects to the cluster at an etcd:// address, with a key prefix for the client's job.
func openURL(ctx context.Context, u *url.URL, client rendezvous.ClientConfig) (rendezvous.Store, error) {
	cfg, err := parseURL(u)
	if err != nil {
		return nil, fmt.Errorf("etcd: invalid store address: %w", err)
	}
	cfg.Prefix += url.PathEscape(client.Job) + "/" // escaped, so that job "a/b" is not within job "a"
	return Dial(ctx, cfg)
}

// Config configures a connection to an etcd cluster.
type Config struct {
	// Endpoints lists the cluster's members as "host:port".
	Endpoints []string
	// Prefix is prepended to all keys. It must not be empty or overlap with that of another job.
	Prefix string
	// TLS enables TLS if it is not nil.
	TLS *tls.Config
	// Username and Password identify an etcd user with read and write access to Prefix. Set both or
	// neither.
	Username, Password string
}

// parseURL reads the settings in u and the files that it names. Its errors never contain the password.
func parseURL(u *url.URL) (Config, error) {
	// An unescaped /, ? or # in the password moves the rest of it into a part that errors quote.
	if strings.Contains(u.Path+u.RawQuery+u.Fragment, "@") {
		return Config{}, errors.New("unexpected @ after the host; percent-encode the password or use password-file")
	}

	endpoints := strings.Split(u.Host, ",")
	for _, e := range endpoints {
		host, port, _ := net.SplitHostPort(e) // both are empty after an error
		if host == "" || port == "" {
			return Config{}, fmt.Errorf("endpoint %q: want HOST:PORT, as in etcd://host1:2379,host2:2379/prefix", e)
		}
	}

	prefix := cmp.Or(strings.Trim(u.Path, "/"), "ringo")
	password, _ := u.User.Password()
	cfg := Config{
		Endpoints: endpoints,
		Prefix:    "/" + prefix + "/",
		Username:  u.User.Username(),
		Password:  password,
	}

	options, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return Config{}, err
	}
	if err := cfg.applyOptions(options); err != nil {
		return Config{}, err
	}
	return cfg, nil
}

// applyOptions applies the query of an address to cfg.
func (cfg *Config) applyOptions(options url.Values) error {
	useTLS := false
	for name := range options {
		switch name {
		case "tls", "cacert", "cert", "key":
			useTLS = true
		case "password-file":
			text, err := readSecret(options.Get(name))
			if err != nil {
				return fmt.Errorf("password-file: %w", err)
			}
			cfg.Password = strings.TrimRight(string(text), "\r\n")
		default:
			return fmt.Errorf("unknown option %q; want cacert, cert, key, tls or password-file", name)
		}
	}
	if !useTLS {
		return nil
	}

	var err error
	cfg.TLS, err = loadTLS(options)
	return err
}

// readSecret returns the contents of a file with a password, a key or certificates. It repeats input.Secret,
// because users can combine this module with another version of the library, whose internal packages may differ.
func readSecret(path string) ([]byte, error) {
	const maxBytes = 4 << 20
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	data, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if len(data) > maxBytes {
		return nil, fmt.Errorf("%s has more than %d MiB; check that this is the right file", path, maxBytes>>20)
	}
	return bytes.TrimPrefix(data, []byte("\uFEFF")), err
}

func loadTLS(options url.Values) (*tls.Config, error) {
	if options.Has("tls") && options.Get("tls") != "true" {
		return nil, errors.New("want tls=true; omit the option to disable TLS")
	}
	cfg := &tls.Config{}

	if options.Has("cacert") {
		file := options.Get("cacert")
		pem, err := readSecret(file)
		if err != nil {
			return nil, fmt.Errorf("cacert: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if ok := cfg.RootCAs.AppendCertsFromPEM(pem); !ok {
			return nil, fmt.Errorf("cacert: %s contains no PEM certificate", file)
		}
	}

	if options.Has("cert") || options.Has("key") {
		// Load the files for each connection, since a job may outlive its certificate. Load them
		// once now to report a mistake early.
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			chain, chainErr := readSecret(options.Get("cert"))
			key, keyErr := readSecret(options.Get("key"))
			if err := cmp.Or(chainErr, keyErr); err != nil {
				return nil, err
			}

			cert, err := tls.X509KeyPair(chain, key)
			return &cert, err
		}
		if _, err := cfg.GetClientCertificate(nil); err != nil {
			return nil, fmt.Errorf("cert and key must name a PEM certificate and its private key: %w", err)
		}
	}
	return cfg, nil
}

// Dial connects to an etcd cluster and verifies access to cfg.Prefix. It retries until ctx is done,
// and then returns [rendezvous.ErrUnreachable]. A rejected certificate or password gives [rendezvous.ErrDenied].
func Dial(ctx context.Context, cfg Config) (rendezvous.Store, error) {
	if len(cfg.Endpoints) == 0 || cfg.Prefix == "" {
		return nil, errors.New("etcd: Config.Endpoints and Config.Prefix must not be empty")
	}
	hasUser := cfg.Username != ""
	hasPassword := cfg.Password != ""
	if hasUser != hasPassword {
		return nil, errors.New("etcd: only one of user name and password is set; set both or neither")
	}

	s := &store{
		name:    "etcd at " + strings.Join(cfg.Endpoints, ","),
		prefix:  cfg.Prefix,
		members: len(cfg.Endpoints),
		login:   login{username: cfg.Username, password: cfg.Password},
		leases:  map[rendezvous.LeaseID]context.CancelFunc{},
	}
	client, err := newClient(cfg, &s.login)
	if err != nil {
		return nil, s.translate(err)
	}
	s.client = client
	s.ctx, s.cancel = context.WithCancelCause(context.Background())

	// Counting the keys connects, logs in and tests the user's access, but transfers no data.
	err = s.retry(ctx, func(ctx context.Context) error {
		_, err := s.client.Get(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err
	})
	if err != nil {
		s.Close()
		return nil, err
	}
	s.dialed = true
	return s, nil
}

// newClient returns a client that connects on first use.
func newClient(cfg Config, l *login) (*clientv3.Client, error) {
	reconnect := grpc.ConnectParams{
		Backoff: backoff.Config{
			BaseDelay:  retryDelay,
			Multiplier: 1.6, // gRPC's default, as is the jitter
			Jitter:     0.2,
			MaxDelay:   maxReconnectDelay,
		},
		MinConnectTimeout: connectTimeout,
	}
	return clientv3.New(clientv3.Config{
		Endpoints:            cfg.Endpoints,
		TLS:                  cfg.TLS,
		Logger:               zap.NewNop(),
		DialKeepAliveTime:    pingInterval,
		DialKeepAliveTimeout: pingTimeout,
		MaxUnaryRetries:      1, // store.retry repeats requests
		DialOptions: []grpc.DialOption{
			grpc.WithPerRPCCredentials(l),
			grpc.WithChainUnaryInterceptor(failFast),
			grpc.WithConnectParams(reconnect),
		},
	})
}

// failFast makes a call return the dial error if no member is reachable. By default the call would
// wait and report only that its context is done.
func failFast(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	opts = append(opts, grpc.WaitForReady(false))
	return invoke(ctx, method, req, reply, cc, opts...)
}
