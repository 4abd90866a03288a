package kubernetes

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/kubetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const (
	rackLabel = "cloud.google.com/gce-topology-subblock"
	// node is formatted with the name, the pool, the key of its taint and the memory.
	node = `---
apiVersion: v1
kind: Node
metadata: {name: %s, labels: {kubernetes.io/hostname: %[1]s, pool: %s, ` + rackLabel + `: %.1[1]s}}
spec: {taints: [{key: %[3]s, effect: NoSchedule}]}
status: {capacity: {cpu: 64, memory: %s, nvidia.com/gpu: 8, pods: 110}}
`
	job = `apiVersion: batch/v1
kind: Job
metadata: {name: train}
spec:
  parallelism: 16
  template:
    spec:
      restartPolicy: Never
      hostIPC: false
      terminationGracePeriodSeconds: 0
      nodeSelector: {pool: gpu}
      tolerations: [{key: sku, operator: Exists}]
      volumes: [{name: shm, emptyDir: {sizeLimit: 1024Mi}}]
      containers:
        - {name: rank, image: train, resources: {limits: {nvidia.com/gpu: 1, memory: 32Gi}}}
`
	// definition is formatted with the plural, the group, the kind and the version.
	definition = `---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: %s.%s}
spec:
  group: %[2]s
  scope: Namespaced
  names: {plural: %[1]s, kind: %[3]s}
  versions:
    - {name: %s, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
`
	preferRack  = `{"version": 1, "bytes": 256e6, "step_s": 0.3}`
	requireRack = `{"version": 1, "bytes": 256e6, "step_s": 0.3, "require": "rack"}`
)

// cluster runs commands for one test.
type cluster struct {
	*testing.T
	ringo string
}

func TestHints(t *testing.T) {
	testenv.Long(t)
	testenv.Need(t, "kubernetes", func() error {
		_, err := exec.LookPath("kube-apiserver")
		return err
	})
	ringo, err := testenv.Build(t.TempDir(), "../../../../cmd/ringo")
	require.NoError(t, err)

	plane, err := kubetest.Start(t.Context(), kubetest.Config{Controllers: "resourcequota-controller"}, exec.LookPath)
	t.Cleanup(func() { assert.NoError(t, plane.Stop()) })
	require.NoError(t, err)
	t.Setenv("KUBECONFIG", plane.Kubeconfig)
	t.Setenv("KUBECACHEDIR", t.TempDir())

	// A node's first letter is its rack. The job fits only in racks d and e: a2 has a taint that it does
	// not tolerate, b2 is in another pool, and c2 has too little memory.
	nodes := fmt.Sprintf(node, "a2", "gpu", "broken", "512Gi")
	nodes += fmt.Sprintf(node, "b2", "other", "sku", "512Gi")
	nodes += fmt.Sprintf(node, "c2", "gpu", "sku", "64Gi")
	for name := range strings.FieldsSeq("a1 b1 c1 d1 d2 e1 e2") {
		nodes += fmt.Sprintf(node, name, "gpu", "sku", "512Gi")
	}
	cluster{T: t}.kubectl(nodes, "create -f -")

	// The subtests share the cluster, and later ones install resources that earlier ones expect to be missing.
	for _, test := range []struct {
		name string
		run  func(cluster)
	}{
		{"Examples", testExamples},
		{"Spares", testSpares},
		{"Verify", testVerify},
		{"Affinity", testAffinity},
		{"Quota", testQuota},
		{"FailedJob", testFailedJob},
		{"CustomResources", testCustomResources},
		{"Attempts", testAttempts},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(cluster{t, ringo}) })
	}
}

func (c cluster) run(input, program string, args ...string) (stdout, stderr string, err error) {
	ctx, cancel := context.WithTimeout(c.Context(), 3*time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, program, args...)
	var out, log strings.Builder
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &log
	err = cmd.Run()
	return out.String(), log.String(), err
}

// kubectl runs a command that must succeed. args are separated by spaces.
func (c cluster) kubectl(input, args string) string {
	c.Helper()
	stdout, stderr, err := c.run(input, "kubectl", strings.Fields(args)...)
	require.NoError(c, err, stderr)
	return stdout
}

// file writes text to a new file and returns its path.
func (c cluster) file(text string) string {
	name := filepath.Join(c.TempDir(), "file")
	require.NoError(c, os.WriteFile(name, []byte(text), 0o600))
	return name
}

func (c cluster) hint(description, manifest, flags string) (stdout, stderr string, err error) {
	args := []string{"hint", "--job", c.file(description), "--manifest", c.file(manifest)}
	return c.run("", c.ringo, append(args, strings.Fields(flags)...)...)
}

// succeeds runs ringo hint, checks its log and returns its output.
func (c cluster) succeeds(description, manifest, flags, message string) string {
	c.Helper()
	stdout, stderr, err := c.hint(description, manifest, flags)
	require.NoError(c, err, stderr)
	assert.Contains(c, stderr, message)
	return stdout
}

// fails checks that ringo hint fails with message and prints no manifest.
func (c cluster) fails(description, manifest, flags, message string) {
	c.Helper()
	stdout, stderr, err := c.hint(description, manifest, flags)
	assert.Error(c, err, stderr)
	assert.Empty(c, stdout)
	assert.Contains(c, stderr, message)
}

// nodesOf waits until the 16 pods of a job are scheduled and returns their distinct nodes.
func (c cluster) nodesOf(name string) (nodes []string) {
	c.Helper()
	require.Eventually(c, func() bool {
		out, _, _ := c.run("", "kubectl", "get", "pods", "-l", "job-name="+name, "-o", "jsonpath={..nodeName}")
		nodes = strings.Fields(out)
		return len(nodes) == 16
	}, 2*time.Minute, 200*time.Millisecond)
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// edited returns job with pairs of old and new strings replaced.
func edited(oldNew ...string) string { return strings.NewReplacer(oldNew...).Replace(job) }

// read returns a file of the repository.
func (c cluster) read(name string) string {
	text, err := os.ReadFile(filepath.Join("../../../..", name))
	require.NoError(c, err)
	return string(text)
}

// tolerant adds a toleration to every pod template of a manifest.
func tolerant(manifest string) string {
	return regexp.MustCompile(`(?m)^( +)containers:`).ReplaceAllString(manifest, "${1}tolerations: [{operator: Exists}]\n$0")
}

func testExamples(c cluster) {
	c.kubectl("", "create --dry-run=server --validate=strict -f ../../../../deploy/kubernetes")
	c.succeeds(c.read("deploy/job.json"), tolerant(c.read("deploy/kubernetes/job.yaml")), "--verify", "unsupported: Gang scheduling")
}

// testSpares acts as the kubelet for the pods of train.yaml, and checks how the Job controller responds.
func testSpares(c cluster) {
	const (
		inNamespace = "-n spares "
		// exited is formatted with the phase, the conditions and the exit status. The time is long enough
		// ago for the controller to replace the pod without a delay.
		exited = `{"status":{"phase":%q,"conditions":[%s],"containerStatuses":[{"name":"rank",` +
			`"state":{"terminated":{"exitCode":%d,"finishedAt":"2020-01-01T00:00:00Z"}}}]}}`
	)
	exit := func(index, status int, conditions string) {
		list := fmt.Sprint(inNamespace, "get pods -o name --field-selector=status.phase=Pending ",
			"-l batch.kubernetes.io/job-completion-index=", index)
		var pod string
		require.Eventually(c, func() bool {
			pod, _, _ = c.run("", "kubectl", strings.Fields(list)...)
			return pod != ""
		}, 2*time.Minute, 100*time.Millisecond, "index %d has no pod", index)

		phase := "Succeeded"
		if status != 0 {
			phase = "Failed"
		}
		c.kubectl("", inNamespace+"patch "+pod+" --subresource=status -p "+fmt.Sprintf(exited, phase, conditions, status))
	}

	c.kubectl("", "create namespace spares")
	c.kubectl(c.read("deploy/kubernetes/train.yaml"), inNamespace+"create -f -")

	// Index 0 is preempted, and its replacement is killed. The spare and the other ranks finish.
	exit(0, 137, `{"type":"DisruptionTarget","status":"True"}`)
	exit(0, 137, "")
	for index := 1; index <= 4; index++ {
		exit(index, 0, "")
	}

	// Four successes are not enough, since one of them could be that of an unused spare.
	c.kubectl("", inNamespace+"wait job/train --for=jsonpath={.status.succeeded}=4 --timeout=2m")
	assert.Empty(c, c.kubectl("", inNamespace+"get job/train -o jsonpath={.status.conditions}"))

	exit(0, 0, "") // with ErrFinished
	c.kubectl("", inNamespace+"wait job/train --for=condition=Complete --timeout=2m")
	assert.Equal(c, "1", c.kubectl("", inNamespace+"get job/train -o jsonpath={.status.failed}"), "the preemption must not count")
}

func testVerify(c cluster) {
	c.succeeds(preferRack, job, "--verify --for ringsched", "pod affinity instead of ringsched")
	c.fails(preferRack, job, "--verify --for podgroup", "use --for kubernetes")
	c.fails(preferRack, job, "--verify --for volcano", "Volcano is not installed")
	c.fails(preferRack, queued, "--verify --for kueue", "Kueue is not installed")
	c.fails(preferRack, queued, "--submit --for kueue", "Kueue is not installed")
	c.fails(preferRack, edited("hostIPC: false", "priorityClassName: gold"), "--verify", "no PriorityClass with name gold")
	c.fails(preferRack, edited("hostIPC: false", "hostnameOverride: x"), "--verify", "dropped Job.spec.template.spec.hostnameOverride")
	c.fails(preferRack, edited("emptyDir: {sizeLimit: 1024Mi}", "persistentVolumeClaim: {claimName: data}"), "--verify", `"data" not found`)

	// Verification must use the cluster, not the topology file. Of the 10 nodes, 9 are in the pool "gpu",
	// 8 of those have the taint "sku", and 7 of those have memory for two pods of 200Gi.
	stale := "--verify --topology " + c.file("NodeName=n[1-4] Gres=gpu:8")
	c.fails(preferRack, edited("key: sku", "key: other"), stale, "untolerated taint sku:NoSchedule (8)")
	c.fails(preferRack, edited("32Gi", "200Gi"), stale, "14 of the 16 pods of train fit")
	c.fails(preferRack, edited("pool: gpu", "pool: other"), stale, "nodeSelector does not match (9)")
	assert.Empty(c, c.kubectl("", "get jobs,pods -o name"))
}

// queued is job with the label that submits it to Kueue's queue q.
var queued = edited("{name: train}", "{name: train, labels: {kueue.x-k8s.io/queue-name: q}}")

func testAffinity(c cluster) {
	c.kubectl(job, "create -f -")
	scattered := c.nodesOf("train")
	c.Logf("nodes without a hint: %v", scattered)
	assert.Greater(c, len(scattered), 2) // two nodes with 8 GPUs each would be enough
	c.kubectl("", "delete jobs --all --cascade=foreground")

	// With a hint, two jobs take the two racks that fit, one rendered offline and one submitted.
	offline := "--topology " + c.file(c.kubectl("", "get nodes -o yaml"))
	c.kubectl(c.succeeds(preferRack, job, offline, "untolerated taint broken"), "apply -f -")
	assert.Equal(c, []string{"d1", "d2"}, c.nodesOf("train"))

	c.succeeds(requireRack, edited("train", "second"), "--submit", "placed: all ranks are in one rack")
	assert.Equal(c, []string{"e1", "e2"}, c.nodesOf("second"))

	// What is left is enough for a third job, but not in one rack. Rack c has the most room: 8 pods on
	// c1, and 2 in the memory of c2.
	third := edited("{name: train}", "{generateName: third-}")
	c.fails(requireRack, third, "--verify", "cannot be scheduled until others finish: in one rack, 10 of the 16 pods")
	c.fails(requireRack, third, "--submit", "could start partially")
	c.succeeds(preferRack, third, "--submit", "the ranks span the cluster")
	c.kubectl("", "delete jobs --all --cascade=foreground")
}

// A job that fails before it has pods must end the wait.
func testFailedJob(c cluster) {
	c.fails(preferRack, edited("  parallelism", "  activeDeadlineSeconds: 0\n  parallelism"), "--submit", "it ended before")
	c.kubectl("", "delete jobs --all --cascade=foreground")
}

func testQuota(c cluster) {
	c.kubectl("", "create namespace team")
	c.kubectl("", "-n team create quota gpus --hard=requests.nvidia.com/gpu=12")
	c.kubectl("", "-n team wait quota/gpus --for=jsonpath={.status.used} --timeout=2m")
	c.fails(preferRack, edited("{name: train}", "{name: train, namespace: team}"), "--verify", "ResourceQuota gpus leaves 12")
}

// define adds resources without a schema or controller. Each has the form "plural group Kind version".
func (c cluster) define(resources ...string) {
	text := ""
	for _, r := range resources {
		f := strings.Fields(r)
		text += fmt.Sprintf(definition, f[0], f[1], f[2], f[3])
	}

	c.kubectl(text, "create -f -")
	c.kubectl(text, "wait --for=condition=Established --timeout=2m -f -")
}

// The API server validates the patched pod templates, because --verify submits them as pods.
func testCustomResources(c cluster) {
	c.define("jobsets jobset.x-k8s.io JobSet v1alpha2", "pytorchjobs kubeflow.org PyTorchJob v1",
		"localqueues kueue.x-k8s.io LocalQueue v1", "clusterqueues kueue.x-k8s.io ClusterQueue v1",
		"resourceflavors kueue.x-k8s.io ResourceFlavor v1", "topologies kueue.x-k8s.io Topology v1")
	for _, file := range []string{"jobset.yaml", "pytorchjob.yaml"} {
		manifest := tolerant(c.read("cmd/ringo/internal/render/testdata/input/" + file))
		c.kubectl(c.succeeds(requireRack, manifest, "--verify", "verified"), "create --dry-run=server -f -")
	}

	apply := func(kind, body string) {
		c.kubectl("apiVersion: kueue.x-k8s.io/v1\nmetadata: {name: q}\nkind: "+kind+"\n"+body, "apply -f -")
	}

	const flags = "--verify --for kueue"
	// Verification follows the chain from the LocalQueue to the Topology.
	apply("LocalQueue", "")
	c.fails(preferRack, queued, flags, "LocalQueue q is not active")

	apply("LocalQueue", "spec: {clusterQueue: q}\nstatus: {conditions: [{type: Active, status: 'True'}]}")
	apply("ClusterQueue", "spec: {resourceGroups: [{flavors: [{name: q}]}]}")
	apply("ResourceFlavor", "spec: {topologyName: q}")
	apply("Topology", "spec: {levels: [{nodeLabel: other}]}")
	c.fails(preferRack, queued, flags, "has a Topology with the levels")

	apply("Topology", "spec: {levels: [{nodeLabel: "+rackLabel+"}]}")
	c.succeeds(preferRack, queued, flags, "verified")
}

// testAttempts acts as a gang scheduler that rejects the first attempt. The user's other objects
// must survive the resubmission.
func testAttempts(c cluster) {
	c.define("queues scheduling.volcano.sh Queue v1beta1", "podgroups scheduling.volcano.sh PodGroup v1beta1")
	c.kubectl("apiVersion: scheduling.volcano.sh/v1beta1\nkind: Queue\nmetadata: {name: default}\nstatus: {state: Open}", "create -f -")

	const settings = "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}\n"
	uid := c.kubectl(settings, "apply -f - -o jsonpath={.metadata.uid}")

	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		_, stderr, err := c.hint(preferRack, edited("parallelism: 16", "parallelism: 1")+settings, "--submit --for volcano")
		assert.NoError(c, err, stderr)
		assert.Contains(c, stderr, "no rack had capacity")
	})

	nextPod := func(previous string) (name string) {
		require.Eventually(c, func() bool {
			name, _, _ = c.run("", "kubectl", "get", "pods", "-o", "jsonpath={.items[*].metadata.name}")
			return name != "" && name != previous
		}, 2*time.Minute, 200*time.Millisecond)
		return name
	}

	// The first attempt requires a rack. Report its pod as unschedulable, and bind that of the second.
	first := nextPod("")
	assert.Equal(c, "hard", c.kubectl("", "get podgroups train -o jsonpath={..mode}"))
	c.kubectl("", "patch pod "+first+` --subresource=status -p {"status":{"conditions":[{"type":"PodScheduled","status":"False"}]}}`)

	second := nextPod(first)
	c.kubectl("apiVersion: v1\nkind: Binding\ntarget: {name: a1}\nmetadata: {name: "+second+"}", "create -f -")
	assert.Equal(c, uid, c.kubectl("", "get configmap settings -o jsonpath={.metadata.uid}"))
}
