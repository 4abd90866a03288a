// Package kubetest runs a Kubernetes control plane for tests: etcd, kube-apiserver,
// kube-controller-manager and kube-scheduler, as processes on the loopback interface. There are no
// kubelets, so pods are scheduled but never run.
package kubetest

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"
)

// Config selects the features of a control plane.
type Config struct {
	// Gates holds the feature gates of kube-apiserver and kube-controller-manager, such as
	// "A=true,B=true". SchedulerGates holds those of the schedulers.
	Gates, SchedulerGates string
	// APIs is the value of --runtime-config. Controllers lists additional controllers.
	APIs, Controllers string
	// ExtraScheduler is the path of an optional second scheduler. ExtraSchedulerConfig is its
	// KubeSchedulerConfiguration, without the clientConnection section.
	ExtraScheduler, ExtraSchedulerConfig string
}

// Cluster is a running control plane.
type Cluster struct {
	// Kubeconfig is the path of a kubeconfig file with administrator credentials.
	Kubeconfig string
	// Server is the URL of the API server, which accepts the bearer token "admin".
	Server string

	find      func(name string) (string, error)
	dir       string
	processes []*exec.Cmd
	stopped   chan struct{}
}

// Start starts a control plane. find returns the path of a program such as "kube-apiserver". The
// caller must call Stop even if Start returns an error.
func Start(ctx context.Context, cfg Config, find func(name string) (string, error)) (c *Cluster, err error) {
	c = &Cluster{find: find, stopped: make(chan struct{})}
	if c.dir, err = os.MkdirTemp("", "controlplane"); err != nil {
		return c, err
	}
	if err := c.writeSecrets(); err != nil {
		return c, err
	}
	ports, err := freePorts(3)
	if err != nil {
		return c, err
	}
	etcd, peer := fmt.Sprintf("http://127.0.0.1:%d", ports[0]), fmt.Sprintf("http://127.0.0.1:%d", ports[1])
	if err := c.run("etcd", "--data-dir", c.path("etcd"),
		"--listen-client-urls", etcd, "--advertise-client-urls", etcd,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer,
		"--unsafe-no-fsync", "--log-level", "warn"); err != nil {
		return c, err
	}
	if err := c.run("kube-apiserver", "--etcd-servers="+etcd,
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", fmt.Sprintf("--secure-port=%d", ports[2]),
		"--cert-dir="+c.path("certs"), "--service-cluster-ip-range=10.0.0.0/24",
		"--endpoint-reconciler-type=none", "--authorization-mode=RBAC",
		"--service-account-issuer=https://controlplane.test", "--service-account-key-file="+c.path("key.pub"),
		"--service-account-signing-key-file="+c.path("key"),
		"--token-auth-file="+c.path("tokens"), "--runtime-config="+cfg.APIs,
		// No controller creates service accounts, and no kubelet reports nodes as ready.
		"--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
		"--feature-gates="+cfg.Gates); err != nil {
		return c, err
	}
	server := fmt.Sprintf("https://127.0.0.1:%d", ports[2])
	c.Server, c.Kubeconfig = server, c.kubeconfig("admin", server)
	if err := c.awaitReady(ctx); err != nil {
		return c, err
	}
	if err := c.run("kube-controller-manager",
		"--kubeconfig="+c.kubeconfig("kube-controller-manager", server), "--leader-elect=false", "--secure-port=0",
		"--kube-api-qps=1000", "--kube-api-burst=2000",
		"--controllers="+strings.TrimSuffix("job-controller,garbage-collector-controller,"+cfg.Controllers, ","),
		"--feature-gates="+cfg.Gates); err != nil {
		return c, err
	}
	if err := c.run("kube-scheduler",
		"--kubeconfig="+c.kubeconfig("kube-scheduler", server), "--leader-elect=false", "--secure-port=0",
		"--kube-api-qps=1000", "--kube-api-burst=2000", "--feature-gates="+cfg.SchedulerGates); err != nil || cfg.ExtraScheduler == "" {
		return c, err
	}
	text := fmt.Sprintf("%s\nclientConnection: {kubeconfig: %q, qps: 1000, burst: 2000}\n",
		cfg.ExtraSchedulerConfig, c.kubeconfig("kube-scheduler", server))
	if err := os.WriteFile(c.path("second.yaml"), []byte(text), 0o600); err != nil {
		return c, err
	}
	return c, c.Start(cfg.ExtraScheduler, "--config="+c.path("second.yaml"), "--secure-port=0", "--feature-gates="+cfg.SchedulerGates)
}

func (c *Cluster) path(name string) string { return filepath.Join(c.dir, name) }

// run starts the named program.
func (c *Cluster) run(name string, args ...string) error {
	path, err := c.find(name)
	if err != nil {
		return err
	}
	return c.Start(path, args...)
}

// Start runs an additional process, with KUBECONFIG set, until the cluster is stopped.
func (c *Cluster) Start(path string, args ...string) error {
	log, err := os.Create(c.path(filepath.Base(path) + ".log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(path, args...)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, sysProcAttr()
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig)
	started := make(chan error)
	go func() { // Pdeathsig fires when the parent thread exits, so keep that thread alive until Stop.
		runtime.LockOSThread()
		started <- cmd.Start()
		<-c.stopped
	}()
	if err := <-started; err != nil {
		return err
	}
	c.processes = append(c.processes, cmd)
	return nil
}

// awaitReady waits until the API server is ready.
func (c *Cluster) awaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.Server+"/readyz", nil)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer admin")
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	for {
		if response, err := transport.RoundTrip(request); err == nil {
			if response.Body.Close(); response.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-ctx.Done():
			log := c.Log("kube-apiserver")
			return fmt.Errorf("kube-apiserver did not become ready: %w\n%s", ctx.Err(), log[max(0, len(log)-4000):])
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// Log returns the output of the named process, or an error message if it cannot be read.
func (c *Cluster) Log(name string) string {
	text, err := os.ReadFile(c.path(name + ".log"))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// Stop kills all processes and removes their files.
func (c *Cluster) Stop() error {
	var errs []error
	for i := range c.processes { // in reverse start order
		p := c.processes[len(c.processes)-1-i]
		errs = append(errs, p.Process.Kill())
		_ = p.Wait() // always reports the kill
	}
	close(c.stopped)
	return errors.Join(append(errs, os.RemoveAll(c.dir))...)
}

// writeSecrets writes the service account key pair and the static token file.
func (c *Cluster) writeSecrets() error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		return err
	}
	private := x509.MarshalPKCS1PrivateKey(key)
	const tokens = "admin,admin,1,system:masters\n" +
		"kube-scheduler,system:kube-scheduler,2\n" +
		"kube-controller-manager,kcm,3,system:masters\n"
	return errors.Join(
		os.WriteFile(c.path("key"), pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: private}), 0o600),
		os.WriteFile(c.path("key.pub"), pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}), 0o600),
		os.WriteFile(c.path("tokens"), []byte(tokens), 0o600))
}

// kubeconfig writes a kubeconfig file and returns its path. The user name doubles as the token.
func (c *Cluster) kubeconfig(user, server string) string {
	file := c.path(user + ".yaml")
	text := fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: c,
 clusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}],
 users: [{name: c, user: {token: %s}}],
 contexts: [{name: c, context: {cluster: c, user: c}}]}
`, server, user)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return err.Error() // surfaces when a process fails to open this path
	}
	return file
}

// freePorts returns n currently unused ports. The components cannot choose their own.
func freePorts(n int) (ports []int, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close()
		ports = append(ports, l.Addr().(*net.TCPAddr).Port)
	}
	return ports, nil
}
