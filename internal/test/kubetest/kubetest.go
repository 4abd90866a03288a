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
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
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
func Start(ctx context.Context, cfg Config, find func(name string) (string, error)) (*Cluster, error) {
	c := &Cluster{find: find, stopped: make(chan struct{})}
	return c, c.startComponents(ctx, cfg)
}

func (c *Cluster) startComponents(ctx context.Context, cfg Config) error {
	dir, err := os.MkdirTemp("", "controlplane")
	if err != nil {
		return err
	}
	c.dir = dir
	if err := c.writeSecrets(); err != nil {
		return err
	}
	ports, err := freePorts(3)
	if err != nil {
		return err
	}

	etcdURL := fmt.Sprintf("http://127.0.0.1:%d", ports[0])
	etcdPeerURL := fmt.Sprintf("http://127.0.0.1:%d", ports[1])
	if err := c.startEtcd(etcdURL, etcdPeerURL); err != nil {
		return err
	}
	if err := c.startAPIServer(ctx, cfg, etcdURL, ports[2]); err != nil {
		return err
	}
	if err := c.startControllerManager(cfg); err != nil {
		return err
	}
	if err := c.startScheduler(cfg); err != nil {
		return err
	}
	if cfg.ExtraScheduler == "" {
		return nil
	}
	return c.startExtraScheduler(cfg)
}

func (c *Cluster) startEtcd(clientURL, peerURL string) error {
	return c.run("etcd", "--data-dir", c.path("etcd"),
		"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL, "--initial-cluster", "default="+peerURL,
		"--unsafe-no-fsync", "--log-level", "warn")
}

// startAPIServer also sets c.Server and c.Kubeconfig, and waits until the server is ready.
func (c *Cluster) startAPIServer(ctx context.Context, cfg Config, etcdURL string, port int) error {
	err := c.run("kube-apiserver", "--etcd-servers="+etcdURL,
		"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", fmt.Sprintf("--secure-port=%d", port),
		"--cert-dir="+c.path("certs"), "--service-cluster-ip-range=10.0.0.0/24",
		"--endpoint-reconciler-type=none", "--authorization-mode=RBAC",
		"--service-account-issuer=https://controlplane.test", "--service-account-key-file="+c.path("key.pub"),
		"--service-account-signing-key-file="+c.path("key"),
		"--token-auth-file="+c.path("tokens"), "--runtime-config="+cfg.APIs,
		// No controller creates service accounts, and no kubelet reports nodes as ready.
		"--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
		"--feature-gates="+cfg.Gates)
	if err != nil {
		return err
	}

	c.Server = fmt.Sprintf("https://127.0.0.1:%d", port)
	c.Kubeconfig = c.writeKubeconfig("admin")
	return c.awaitReady(ctx)
}

func (c *Cluster) startControllerManager(cfg Config) error {
	kubeconfig := c.writeKubeconfig("kube-controller-manager")
	controllers := strings.TrimSuffix("job-controller,garbage-collector-controller,"+cfg.Controllers, ",")
	return c.run("kube-controller-manager", "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--kube-api-qps=1000", "--kube-api-burst=2000", "--controllers="+controllers, "--feature-gates="+cfg.Gates)
}

func (c *Cluster) startScheduler(cfg Config) error {
	kubeconfig := c.writeKubeconfig("kube-scheduler")
	return c.run("kube-scheduler", "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--kube-api-qps=1000", "--kube-api-burst=2000", "--feature-gates="+cfg.SchedulerGates)
}

func (c *Cluster) startExtraScheduler(cfg Config) error {
	kubeconfig := c.writeKubeconfig("kube-scheduler")
	text := fmt.Sprintf("%s\nclientConnection: {kubeconfig: %q, qps: 1000, burst: 2000}\n", cfg.ExtraSchedulerConfig, kubeconfig)
	configFile := c.path("second.yaml")
	if err := os.WriteFile(configFile, []byte(text), 0o600); err != nil {
		return err
	}
	return c.Start(cfg.ExtraScheduler, "--config="+configFile, "--secure-port=0", "--feature-gates="+cfg.SchedulerGates)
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
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = sysProcAttr()
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig)

	// Pdeathsig fires when the parent thread exits, so keep that thread alive until Stop.
	started := make(chan error)
	go func() {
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
	const (
		timeout      = 2 * time.Minute
		pollInterval = 100 * time.Millisecond
		maxLogBytes  = 4000
	)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.Server+"/readyz", nil)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer admin")

	for !succeeds(request) {
		if !sleep.For(ctx, pollInterval) {
			log := c.Log("kube-apiserver")
			tail := log[max(0, len(log)-maxLogBytes):]
			return fmt.Errorf("kube-apiserver did not become ready: %w\n%s", ctx.Err(), tail)
		}
	}
	return nil
}

// succeeds sends request to a server with a self-signed certificate and reports whether it answers OK.
func succeeds(request *http.Request) bool {
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return false
	}
	response.Body.Close()
	return response.StatusCode == http.StatusOK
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
	for _, p := range slices.Backward(c.processes) {
		errs = append(errs, p.Process.Kill())
		_ = p.Wait() // always reports the kill
	}
	close(c.stopped)

	errs = append(errs, os.RemoveAll(c.dir))
	return errors.Join(errs...)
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
	privatePEM := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	publicPEM := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})

	// The columns are the token, the user name, the user ID and an optional group.
	const tokens = "admin,admin,1,system:masters\n" +
		"kube-scheduler,system:kube-scheduler,2\n" +
		"kube-controller-manager,kcm,3,system:masters\n"
	return errors.Join(
		os.WriteFile(c.path("key"), privatePEM, 0o600),
		os.WriteFile(c.path("key.pub"), publicPEM, 0o600),
		os.WriteFile(c.path("tokens"), []byte(tokens), 0o600))
}

// writeKubeconfig writes a kubeconfig file for one of the tokens of writeSecrets and returns its path.
func (c *Cluster) writeKubeconfig(token string) string {
	file := c.path(token + ".yaml")
	text := fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: c,
 clusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}],
 users: [{name: c, user: {token: %s}}],
 contexts: [{name: c, context: {cluster: c, user: c}}]}
`, c.Server, token)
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
		defer l.Close() // not before the function returns, so that the ports differ
		ports = append(ports, l.Addr().(*net.TCPAddr).Port)
	}
	return ports, nil
}
