// Package etcdtest runs a three-member etcd cluster for tests and fault campaigns. It needs etcd 3.4
// or later in PATH (see "make setup") and does not link the etcd client.
package etcdtest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// Size is the number of members.
const Size = 3

// Config configures a cluster. The zero value is valid.
type Config struct {
	// Host is the IP address on which the members serve clients. The default is 127.0.0.1.
	Host string
	// Wrapper is a command that execs each member, such as "ip netns exec NAME".
	Wrapper []string
	// CertFile and KeyFile enable TLS for clients.
	CertFile, KeyFile string
	// Flags are passed to each member.
	Flags []string
}

// Cluster is a running etcd cluster. It is not safe for concurrent use. Peer traffic and metrics use
// Unix sockets, so they work from any network namespace.
type Cluster struct {
	// Endpoints holds the client address of each member as "host:port".
	Endpoints []string

	cfg     Config
	dir     string
	members [Size]*exec.Cmd // nil if not running
}

// Available returns an error if etcd is not installed.
func Available() error {
	_, err := exec.LookPath("etcd")
	return err
}

// Start starts a cluster and waits until every member is healthy. The caller must close it.
func Start(ctx context.Context, cfg Config) (*Cluster, error) {
	dir, err := os.MkdirTemp("", "ringo-etcd")
	if err != nil {
		return nil, err
	}

	c := &Cluster{cfg: cfg, dir: dir}
	if err := c.startMembers(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (c *Cluster) startMembers(ctx context.Context) error {
	host := cmp.Or(c.cfg.Host, "127.0.0.1")
	for i := range Size {
		port, err := freePort()
		if err != nil {
			return err
		}
		c.Endpoints = append(c.Endpoints, net.JoinHostPort(host, port))
		if err := c.Restart(i); err != nil {
			return err
		}
	}
	return c.WaitHealthy(ctx)
}

// Ports lie below the ephemeral range, so that no outgoing connection can take one while its member is down.
const (
	firstPort = 10000
	numPorts  = 9000
)

var (
	portOffset = rand.IntN(numPorts) // keeps concurrent processes apart
	portsTried atomic.Int32
)

// freePort picks a port for a member. It takes them in turn, because an earlier member of this or another
// cluster may not be listening yet.
func freePort() (string, error) {
	const attempts = 100
	var lastErr error
	for range attempts {
		port := fmt.Sprint(firstPort + (portOffset+int(portsTried.Add(1)))%numPorts)
		l, err := net.Listen("tcp", ":"+port)
		if err == nil {
			return port, l.Close()
		}
		lastErr = err
	}
	return "", lastErr
}

// URL returns the value of RINGO_STORE for the cluster.
func (c *Cluster) URL() string { return "etcd://" + strings.Join(c.Endpoints, ",") + "/ringo" }

// Restart kills member i if it is running and starts it with its data. It does not wait.
func (c *Cluster) Restart(i int) error {
	c.Kill(i)

	log, err := os.OpenFile(c.logFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	args := c.commandLine(i)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = c.dir // etcd creates its data directory and its Unix sockets here
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return err
	}
	c.members[i] = cmd
	return nil
}

// commandLine returns the command that runs member i.
func (c *Cluster) commandLine(i int) []string {
	var peers []string
	for k := range Size {
		peers = append(peers, memberName(k)+"="+peerURL(k))
	}
	clientURL := "http://" + c.Endpoints[i]
	if c.cfg.CertFile != "" {
		clientURL = "https://" + c.Endpoints[i]
	}

	etcd := []string{
		"etcd", "--name", memberName(i), "--initial-cluster", strings.Join(peers, ","),
		"--listen-peer-urls", peerURL(i), "--initial-advertise-peer-urls", peerURL(i),
		"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
		"--listen-metrics-urls", "unix://" + metricsSocket(i),
		"--cert-file", c.cfg.CertFile, "--key-file", c.cfg.KeyFile,
		"--pre-vote", "--auto-compaction-retention", "5m",
	}
	return slices.Concat(c.cfg.Wrapper, etcd, c.cfg.Flags)
}

func memberName(i int) string { return fmt.Sprint("m", i) }

// etcd wants the name of a Unix socket in the form host:port.
func peerURL(i int) string       { return fmt.Sprint("unix://127.0.0.1:", i+1) }
func metricsSocket(i int) string { return fmt.Sprint("metrics:", i) }

// logFile returns the path of the log that all members share.
func (c *Cluster) logFile() string { return filepath.Join(c.dir, "log") }

// Kill kills member i, if it is running, and waits for it to exit.
func (c *Cluster) Kill(i int) {
	if m := c.members[i]; m != nil {
		_ = m.Process.Kill() // it may have exited
		_ = m.Wait()
		c.members[i] = nil
	}
}

// Wipe kills member i and deletes its data.
func (c *Cluster) Wipe(i int) error {
	c.Kill(i)
	return os.RemoveAll(filepath.Join(c.dir, memberName(i)+".etcd"))
}

// Signal sends s, such as SIGSTOP, to the running member i.
func (c *Cluster) Signal(i int, s os.Signal) error { return c.members[i].Process.Signal(s) }

// Leader waits until the cluster has a leader and returns its index.
func (c *Cluster) Leader(ctx context.Context) (int, error) {
	for i := 0; ; i = (i + 1) % Size {
		if strings.Contains(c.get(ctx, i, "/metrics"), "\netcd_server_is_leader 1") {
			return i, nil
		}
		if err := c.pause(ctx, "a leader"); err != nil {
			return 0, err
		}
	}
}

// WaitHealthy waits until every running member serves requests.
func (c *Cluster) WaitHealthy(ctx context.Context) error {
	for i, m := range c.members {
		if m == nil {
			continue
		}
		for !strings.Contains(c.get(ctx, i, "/health"), `"health":"true"`) {
			if err := c.pause(ctx, fmt.Sprint("member ", i)); err != nil {
				return err
			}
		}
	}
	return nil
}

// pause waits between polls. If ctx is done, it returns an error with the end of the members' log.
func (c *Cluster) pause(ctx context.Context, awaited string) error {
	const (
		pollInterval = 20 * time.Millisecond
		maxLogBytes  = 2000
	)
	if sleep.For(ctx, pollInterval) {
		return nil
	}

	log, _ := os.ReadFile(c.logFile())
	tail := log[max(0, len(log)-maxLogBytes):]
	return fmt.Errorf("etcdtest: waiting for %s: %w\n%s", awaited, context.Cause(ctx), tail)
}

// get returns a page of member i's metrics server, or "" on error.
func (c *Cluster) get(ctx context.Context, i int, path string) string {
	socket := filepath.Join(c.dir, metricsSocket(i))
	dial := func(context.Context, string, string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	client := http.Client{
		Timeout:   2 * time.Second,
		Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true},
	}

	resp, err := client.Get("http://etcd" + path)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return string(body)
}

// Close kills all members and deletes their data.
func (c *Cluster) Close() error {
	for i := range Size {
		c.Kill(i)
	}
	return os.RemoveAll(c.dir)
}
