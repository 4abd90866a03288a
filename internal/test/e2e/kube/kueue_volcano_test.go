package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/ringo-ccl/ringo/internal/test/kubetest"
	"github.com/ringo-ccl/ringo/placement"
)

// object is an unstructured Kubernetes object.
type object = map[string]any

// field returns the nested object at path. It panics if the path does not exist.
func field(o object, path ...string) object {
	for _, name := range path {
		o = o[name].(object)
	}
	return o
}

// moduleDir returns the source directory of a module required by the go.mod in workDir. It downloads the
// module if necessary.
func moduleDir(t testing.TB, workDir, module string) string {
	cmd := exec.Command("go", "mod", "download", "-json", module)
	cmd.Dir = workDir
	cmd.Env = append(os.Environ(), "GOWORK=off")
	out, err := cmd.Output()
	require.NoError(t, err, "%s", out)

	var download struct{ Dir string }
	require.NoError(t, json.Unmarshal(out, &download))
	return download.Dir
}

// objects decodes the YAML files that match pattern.
func objects(t testing.TB, pattern string) (all []object) {
	files, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.NotEmpty(t, files, pattern)

	for _, f := range files {
		text, err := os.ReadFile(f)
		require.NoError(t, err)

		decoder := yaml.NewYAMLOrJSONDecoder(bytes.NewReader(text), 4096)
		for {
			var o object
			err := decoder.Decode(&o)
			if errors.Is(err, io.EOF) {
				break
			}
			require.NoError(t, err, f)
			if o != nil { // an empty document
				all = append(all, o)
			}
		}
	}
	return all
}

// install applies objects, retrying until the API server accepts them.
func (c *cluster) install(all []object) {
	text := []byte{}
	for _, o := range all {
		b, err := json.Marshal(o)
		require.NoError(c.t, err)
		text = append(text, b...)
		text = append(text, "\n---\n"...)
	}

	file := filepath.Join(c.t.TempDir(), "objects")
	require.NoError(c.t, os.WriteFile(file, text, 0o600))

	c.eventuallyKubectl("apply", "--server-side", "-f", file)
}

// eventually retries f until it succeeds. On timeout, it fails the test with the last error of f.
func (c *cluster) eventually(f func(context.Context) error) {
	c.t.Helper()
	var last error
	err := wait.PollUntilContextTimeout(c.t.Context(), 200*time.Millisecond, time.Minute, true,
		func(ctx context.Context) (bool, error) {
			last = f(ctx)
			return last == nil, nil
		})
	require.NoError(c.t, err, "last error: %v", last)
}

// eventuallyKubectl retries a kubectl command until it succeeds.
func (c *cluster) eventuallyKubectl(args ...string) {
	c.t.Helper()
	c.eventually(func(ctx context.Context) error {
		if out, err := c.kubectl(ctx, args...); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// The names under which Kueue looks for its webhook.
const (
	kueueNamespace = "kueue-system"
	kueueService   = "kueue-webhook-service"
	kueueSecret    = "kueue-webhook-server-cert"
)

// withKueue returns a cluster in which Kueue admits jobs from the queue team-a.
func withKueue(t testing.TB) *cluster {
	// The configuration is unique, so no other test shares this cluster.
	c := withConfig(t, kubetest.Config{Gates: "GenericWorkload=true", SchedulerGates: gangGates})

	// The manifests must name the webhook's port before Kueue starts.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	port := l.Addr().(*net.TCPAddr).Port
	l.Close()

	c.install(kueueManifests(t, port))
	c.startKueue(port)
	c.install(objects(t, "kueue.yaml"))
	return c
}

// kueueManifests returns Kueue's manifests, with the webhook pointing to a local port instead of a pod.
func kueueManifests(t testing.TB, port int) []object {
	components := filepath.Join(moduleDir(t, "kueue", "sigs.k8s.io/kueue"), "config/components")
	serviceRef := func(path any) object {
		return object{"namespace": kueueNamespace, "name": kueueService, "port": port, "path": path}
	}

	all := []object{
		{"apiVersion": "v1", "kind": "Namespace", "metadata": object{"name": kueueNamespace}},
		{"apiVersion": "v1", "kind": "Secret", "metadata": object{"namespace": kueueNamespace, "name": kueueSecret}},
		{
			"apiVersion": "v1", "kind": "Service", "metadata": object{"namespace": kueueNamespace, "name": kueueService},
			"spec": object{"type": "ExternalName", "externalName": "localhost", "ports": []any{object{"port": port}}},
		},
	}

	const converted = "localqueues clusterqueues workloads cohorts multikueueclusters"
	for _, o := range objects(t, components+"/crd/bases/*.yaml") {
		plural := field(o, "spec", "names")["plural"].(string)
		if strings.Contains(converted, plural) {
			field(o, "spec")["conversion"] = object{"strategy": "Webhook", "webhook": object{
				"conversionReviewVersions": []any{"v1"}, "clientConfig": object{"service": serviceRef("/convert")},
			}}
		}
		all = append(all, o)
	}

	// Keep only the webhooks for Kueue's own objects and for Jobs, the one framework that is enabled.
	for _, o := range objects(t, components+"/webhook/manifests.yaml") {
		kind := strings.ToLower(strings.TrimSuffix(o["kind"].(string), "WebhookConfiguration"))
		field(o, "metadata")["name"] = "kueue-" + kind + "-webhook-configuration"

		var kept []any
		for _, w := range o["webhooks"].([]any) {
			config := field(w.(object), "clientConfig")
			path := field(config, "service")["path"].(string)
			if strings.Contains(path, "kueue-x-k8s-io") || strings.HasSuffix(path, "-batch-v1-job") {
				config["service"] = serviceRef(path)
				kept = append(kept, w)
			}
		}
		o["webhooks"] = kept
		all = append(all, o)
	}
	return all
}

// startKueue runs Kueue's controller with its webhook on port.
func (c *cluster) startKueue(port int) {
	dir := c.t.TempDir()
	config := filepath.Join(dir, "config.yaml")
	require.NoError(c.t, os.WriteFile(config, fmt.Appendf(nil, `apiVersion: config.kueue.x-k8s.io/v1beta2
kind: Configuration
namespace: %s
health: {healthProbeBindAddress: "127.0.0.1:0"}
metrics: {bindAddress: "0"}
webhook: {port: %d, host: 127.0.0.1, certDir: %s}
leaderElection: {leaderElect: false}
clientConnection: {qps: 200, burst: 400}
internalCertManagement: {enable: true, webhookServiceName: %s, webhookSecretName: %s}
integrations: {frameworks: [batch/job]}
featureGates: {VisibilityOnDemand: false}
`, kueueNamespace, port, dir, kueueService, kueueSecret), 0o600))

	kueue, err := tool("kueue", "sigs.k8s.io/kueue/cmd/kueue")
	require.NoError(c.t, err)
	require.NoError(c.t, c.Start(kueue, "--config="+config))

	// Kueue stores its certificate in a secret. Write that to files, as a kubelet would.
	c.eventually(func(ctx context.Context) error {
		secret, err := c.Client.CoreV1().Secrets(kueueNamespace).Get(ctx, kueueSecret, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if len(secret.Data["tls.crt"]) == 0 {
			return errors.New("the webhook certificate does not exist yet")
		}

		for name, b := range secret.Data {
			if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
				return err
			}
		}
		return nil
	})
}

// Kueue places a gang in the hinted domain, with its ranks in topology order.
func TestKueue(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode")
	}

	c := withKueue(t)
	c.eventually(func(context.Context) error { // the queue takes a moment to become active
		if _, stderr, err := c.hint(job(t, "ring", 16, nil), "--for", "kueue", "--verify"); err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		return nil
	})

	c.submit(job(t, "ring", 16, nil), "kueue")
	assert.Len(t, domains(c.placed("ring", 16), acceleratorNodes), 1)

	c.submit(job(t, "strict", 24, requiring("rack")), "kueue")
	assert.Len(t, domains(c.placed("strict", 24), rackNodes), 1)

	c.submit(job(t, "large", 64, nil), "kueue")
	topology, ranks := placementOf(t, c.placed("large", 64))
	before := topology.Crossings(ranks, nil)
	after := topology.Crossings(ranks, placement.Order(topology, ranks))
	t.Logf("kueue: node, accelerator, rack and block crossings: %v in rank order, %v in topology order", before[:4], after[:4])
	assert.Equal(t, after, before, "Kueue orders the ranks itself")
}

// hyperNodes describes the cluster to Volcano: tier 1 holds the accelerator domains, and each member of
// a higher tier two of the tier below.
func hyperNodes() (all []object) {
	name := func(tier, i int) string { return fmt.Sprintf("tier%d-%d", tier, i) }

	for tier := 1; tier <= 3; tier++ {
		for i := range nodes >> tier {
			var members []any
			if tier == 1 {
				selector := object{"labelMatch": object{"matchLabels": object{accelerator: fmt.Sprint("a", i)}}}
				members = append(members, object{"type": "Node", "selector": selector})
			} else {
				for _, inner := range []int{2 * i, 2*i + 1} {
					selector := object{"exactMatch": object{"name": name(tier-1, inner)}}
					members = append(members, object{"type": "HyperNode", "selector": selector})
				}
			}

			all = append(all, object{
				"apiVersion": "topology.volcano.sh/v1alpha1", "kind": "HyperNode",
				"metadata": object{"name": name(tier, i)}, "spec": object{"tier": tier, "members": members},
			})
		}
	}
	return all
}

// withVolcano returns a cluster with the Volcano scheduler and three tiers of HyperNodes.
func withVolcano(t testing.TB) *cluster {
	// The configuration is unique, so no other test shares this cluster.
	c := withConfig(t, kubetest.Config{SchedulerGates: gangGates})
	c.install(objects(t, moduleDir(t, "volcano", "volcano.sh/volcano")+"/config/crd/volcano/bases/*.yaml"))
	c.install(hyperNodes())

	config := filepath.Join(t.TempDir(), "volcano.conf")
	require.NoError(t, os.WriteFile(config, []byte(`actions: "enqueue, allocate, backfill"
tiers:
- plugins: [{name: priority}, {name: gang}]
- plugins: [{name: predicates}, {name: proportion}, {name: nodeorder}, {name: binpack},
            {name: network-topology-aware, arguments: {weight: 10}}]
`), 0o600))

	scheduler, err := tool("volcano", "volcano.sh/volcano/cmd/scheduler")
	require.NoError(t, err)
	require.NoError(t, c.Start(scheduler, "--kubeconfig="+c.Kubeconfig, "--leader-elect=false", "--scheduler-conf="+config,
		"--enable-healthz=false", "--cache-dumper=false", "--schedule-period=200ms", "--listen-address=127.0.0.1:0"))

	// Open the queue, as Volcano's controller would.
	c.eventuallyKubectl("patch", "queues.scheduling.volcano.sh", "default",
		"--subresource=status", "--type=merge", "-p", `{"status":{"state":"Open"}}`)
	return c
}

// Volcano places a gang in the required domain or leaves it pending.
func TestVolcano(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode")
	}

	c := withVolcano(t)
	c.submit(job(t, "strict", 24, requiring("rack")), "volcano")
	assert.Len(t, domains(c.placed("strict", 24), rackNodes), 1)

	c.submit(job(t, "ring", 48, nil), "volcano")
	topology, ranks := placementOf(t, c.placed("ring", 48))
	order := placement.Order(topology, ranks)
	t.Logf("volcano: node, accelerator, rack and block crossings: %v in rank order, %v in topology order",
		topology.Crossings(ranks, nil)[:4], topology.Crossings(ranks, order)[:4])

	// No block has 64 free GPUs. Once a later job is placed, Volcano has considered this one too.
	c.submit(job(t, "none", 64, requiring("block")), "volcano")
	c.submit(job(t, "late", 8, nil), "volcano")
	c.placed("late", 8)
	assert.Empty(t, nodeNames(c.created("none", 64)))
}
