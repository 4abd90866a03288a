// Package etcdtest runs a three-member etcd cluster for tests and fault campaigns. It needs etcd 3.4
// or later in PATH (see "make etcd") and does not link the etcd client.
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
	"time"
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
	for i := 0; i < Size && err == nil; i++ {
		if err = c.addEndpoint(); err == nil {
			err = c.Restart(i)
		}
	}
	if err == nil {
		err = c.WaitHealthy(ctx)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// addEndpoint picks a free port below the ephemeral range, which no outgoing connection can take
// while its member is down.
func (c *Cluster) addEndpoint() (err error) {
	for range 100 {
		port := fmt.Sprint(10000 + Size*rand.IntN(3000) + len(c.Endpoints))
		var l net.Listener
		if l, err = net.Listen("tcp", ":"+port); err == nil {
			c.Endpoints = append(c.Endpoints, net.JoinHostPort(cmp.Or(c.cfg.Host, "127.0.0.1"), port))
			return l.Close()
		}
	}
	return err
}

// URL returns the value of RINGO_STORE for the cluster.
func (c *Cluster) URL() string { return "etcd://" + strings.Join(c.Endpoints, ",") + "/ringo" }

// Restart kills member i if it is running and starts it with its data. It does not wait.
func (c *Cluster) Restart(i int) error {
	c.Kill(i)
	var peers []string
	for k := range Size {
		peers = append(peers, fmt.Sprintf("m%d=unix://127.0.0.1:%d", k, k+1))
	}
	name, peer, _ := strings.Cut(peers[i], "=")
	client := "http://" + c.Endpoints[i]
	if c.cfg.CertFile != "" {
		client = "https://" + c.Endpoints[i]
	}
	args := slices.Concat(c.cfg.Wrapper, []string{
		"etcd", "--name", name, "--initial-cluster", strings.Join(peers, ","),
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-metrics-urls", fmt.Sprint("unix://metrics:", i),
		"--cert-file", c.cfg.CertFile, "--key-file", c.cfg.KeyFile,
		"--pre-vote", "--auto-compaction-retention", "5m",
	}, c.cfg.Flags)
	log, err := os.OpenFile(filepath.Join(c.dir, "log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Stderr = c.dir, log
	if err := cmd.Start(); err != nil {
		return err
	}
	c.members[i] = cmd
	return nil
}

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
	return os.RemoveAll(filepath.Join(c.dir, fmt.Sprintf("m%d.etcd", i)))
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
		for m != nil && !strings.Contains(c.get(ctx, i, "/health"), `"health":"true"`) {
			if err := c.pause(ctx, fmt.Sprint("member ", i)); err != nil {
				return err
			}
		}
	}
	return nil
}

// pause waits between polls. If ctx is done, it returns an error with the end of the members' log.
func (c *Cluster) pause(ctx context.Context, awaited string) error {
	select {
	case <-time.After(20 * time.Millisecond):
		return nil
	case <-ctx.Done():
		log, _ := os.ReadFile(filepath.Join(c.dir, "log"))
		return fmt.Errorf("etcdtest: waiting for %s: %w\n%s", awaited, context.Cause(ctx), log[max(0, len(log)-2000):])
	}
}

// get returns a page of member i's metrics server, or "" on error.
func (c *Cluster) get(ctx context.Context, i int, path string) string {
	client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(c.dir, fmt.Sprint("metrics:", i)))
		},
	}}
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
