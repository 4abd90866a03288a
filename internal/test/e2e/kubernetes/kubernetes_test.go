package kubernetes

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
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
metadata: {name: %s, labels: {kubernetes.io/hostname: %[1]s, pool: %s, ` + rackLabel + `: '%.1[1]s'}}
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
	// scoreAllNodes configures a second scheduler, which does not sample the nodes.
	scoreAllNodes = `apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
leaderElection: {leaderElect: false}
profiles: [{schedulerName: all-nodes, percentageOfNodesToScore: 100}]
`
	preferRack  = `{"version": 1, "bytes": 256e6, "step_s": 0.3}`
	requireRack = `{"version": 1, "bytes": 256e6, "step_s": 0.3, "require": "rack"}`
)

var rounds = flag.Int("rounds", 2, "number of jobs for each setting in TestHints/ManyNodes")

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

	scheduler, err := exec.LookPath("kube-scheduler")
	require.NoError(t, err)
	plane, err := kubetest.Start(t.Context(), kubetest.Config{ExtraScheduler: scheduler, ExtraSchedulerConfig: scoreAllNodes}, exec.LookPath)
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
		{"FailedJob", testFailedJob},
		{"KueueTopology", testKueueTopology},
		{"Kinds", testKinds},
		{"WholeNodes", testWholeNodes},
		{"ManyNodes", testManyNodes},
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
	c.succeeds(c.read("deploy/job.json"), tolerant(c.read("deploy/kubernetes/job.yaml")), "--verify",
		"not covered by this hint: Gang scheduling")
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
	c.fails(preferRack, job, "--verify --for podgroup", "use --for kubernetes")
	c.fails(preferRack, job, "--verify --for volcano", "Volcano is not installed")
	c.fails(preferRack, queued, "--verify --for kueue", "Kueue is not installed")
	c.fails(preferRack, queued, "--submit --for kueue", "Kueue is not installed")
	c.fails(preferRack, edited("hostIPC: false", "priorityClassName: gold"), "--verify", "no PriorityClass with name gold")
	c.fails(preferRack, edited("hostIPC: false", "hostnameOverride: x"), "--verify", "dropped Job.spec.template.spec.hostnameOverride")

	// Of the 10 nodes, 9 are in the pool "gpu", 8 of those have the taint "sku", and 7 of those have memory
	// for two pods of 200Gi.
	c.fails(preferRack, edited("key: sku", "key: other"), "--verify", "untolerated taint sku:NoSchedule (8)")
	c.fails(preferRack, edited("32Gi", "200Gi"), "--verify", "at most 14 are available")
	c.fails(preferRack, edited("pool: gpu", "pool: other"), "--verify", "nodeSelector does not match (9)")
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

	// What is left is enough for a third job, but not in one rack.
	third := edited("{name: train}", "{generateName: third-}")
	c.succeeds(requireRack, third, "--verify", "The job does not fit now")
	c.fails(requireRack, third, "--submit", "could start partially")
	c.succeeds(preferRack, third, "--submit", "the ranks span the cluster")
	c.kubectl("", "delete jobs --all --cascade=foreground")
}

// A job that fails before it has pods must end the wait.
func testFailedJob(c cluster) {
	c.fails(preferRack, edited("  parallelism", "  activeDeadlineSeconds: 0\n  parallelism"), "--submit", "it ended before")
	c.kubectl("", "delete jobs --all --cascade=foreground")
}

// define adds resources without a schema or controller. Each has the form "plural group Kind version".
func (c cluster) define(resources ...string) {
	text := ""
	for _, r := range resources {
		f := strings.Fields(r)
		text += fmt.Sprintf(definition, f[0], f[1], f[2], f[3])
	}

	c.kubectl(text, "create -f -")
	c.awaitDefinitions()
}

// awaitDefinitions waits until all custom resources are served. "kubectl wait" fails on a definition that
// has no conditions yet.
func (c cluster) awaitDefinitions() {
	const states = `jsonpath={range.items[*]}{.status.conditions[?(@.type=="Established")].status},{end}`
	require.Eventually(c, func() bool {
		out, _, err := c.run("", "kubectl", "get", "customresourcedefinitions", "-o", states)
		return err == nil && strings.ReplaceAll(out, "True,", "") == ""
	}, 2*time.Minute, 200*time.Millisecond)
}

func testKueueTopology(c cluster) {
	c.define("localqueues kueue.x-k8s.io LocalQueue v1", "clusterqueues kueue.x-k8s.io ClusterQueue v1",
		"resourceflavors kueue.x-k8s.io ResourceFlavor v1", "topologies kueue.x-k8s.io Topology v1")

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

// schemas lists the projects' CustomResourceDefinitions, as a Go module and a pattern of files in it.
var schemas = map[string]string{
	"github.com/kubeflow/mpi-operator@v0.8.2":            "manifests/base/kubeflow.org_mpijobs.yaml",
	"github.com/kubeflow/trainer/v2@v2.2.1":              trainJobSchema,
	"github.com/kubeflow/training-operator@v1.9.4":       "manifests/base/crds/kubeflow.org_[^m]*.yaml", // not its MPIJob
	"github.com/project-codeflare/appwrapper@v1.1.2":     "config/crd/bases/*.yaml",
	"github.com/ray-project/kuberay/ray-operator@v1.8.0": "config/crd/bases/ray.io_ray*.yaml",
	"sigs.k8s.io/jobset@v0.12.0":                         "config/components/crd/bases/*.yaml",
	"sigs.k8s.io/lws@v0.10.0":                            "config/crd/bases/leaderworkerset*.yaml",
	volcanoModule:                                        "config/crd/volcano/bases/*_podgroups.yaml",
}

const (
	volcanoModule  = "volcano.sh/volcano@v1.14.1"
	trainJobSchema = "manifests/base/crds/*_trainjobs.yaml"
	// examples is a directory with a manifest of each kind.
	examples = "cmd/ringo/internal/render/testdata/input/"
)

// install downloads a module and applies the definitions in it.
func (c cluster) install(module, pattern string) {
	download := exec.CommandContext(c.Context(), "go", "mod", "download", "-json", module)
	download.Dir = c.TempDir() // outside of any module
	text, err := download.Output()
	require.NoError(c, err, "%s", text)
	var source struct{ Dir string }
	require.NoError(c, json.Unmarshal(text, &source))

	files, err := filepath.Glob(filepath.Join(source.Dir, pattern))
	require.NoError(c, err)
	require.NotEmpty(c, files, module)
	c.kubectl("", "apply --server-side --validate=false -f "+strings.Join(files, ","))
}

// testKinds checks a patched example of each kind against the schema of its project. No controller runs.
func testKinds(c cluster) {
	for module, pattern := range schemas {
		c.install(module, pattern)
	}
	c.install(volcanoModule, "config/crd/volcano/bases/batch.volcano.sh_jobs.yaml")
	c.awaitDefinitions()

	files, err := os.ReadDir("../../../../" + examples)
	require.NoError(c, err)
	const forOldTrainer = "trainjob-2.1.yaml"
	for _, file := range files {
		if file.Name() != forOldTrainer {
			c.checkKind(file.Name())
		}
	}

	c.kubectl("", "delete customresourcedefinition trainjobs.trainer.kubeflow.org")
	c.install("github.com/kubeflow/trainer/v2@v2.1.0", trainJobSchema)
	c.awaitDefinitions()
	c.checkKind(forOldTrainer)
}

func (c cluster) checkKind(file string) {
	manifest := c.read(examples + file)
	manifest = strings.Replace(manifest, "  name: train", "  labels: {kueue.x-k8s.io/queue-name: q}\n  name: train", 1)

	// The copy of the nodes has no taints, which the examples do not tolerate.
	nodes := strings.ReplaceAll(c.kubectl("", "get nodes -o json"), "NoSchedule", "PreferNoSchedule")
	topology := " --topology " + c.file(nodes)

	targets := []string{"volcano"}
	if file != "volcanojob.yaml" { // no other scheduler takes that kind
		c.succeeds(requireRack, manifest, "--verify"+topology, "verified")
		targets = append(targets, "kueue")
	}

	for _, target := range targets {
		patched, stderr, err := c.hint(preferRack, manifest, "--for "+target+topology)
		if strings.Contains(stderr, "cannot be put in a PodGroup") {
			continue
		}
		require.NoError(c, err, "%s: %s", file, stderr)
		c.kubectl(patched, "create --dry-run=server --validate=strict -f -")
	}
}

// Two pods of 8 GPUs in one rack are the best placement of 16 ranks.
func testWholeNodes(c cluster) {
	manifest := edited("parallelism: 16", "parallelism: 2", "nvidia.com/gpu: 1", "nvidia.com/gpu: 8")
	c.succeeds(preferRack, manifest, "--submit", "placed: all ranks are in one rack, as the hint prefers")
}

// testManyNodes places 16 pods of one GPU in an empty cluster of 256 nodes. kube-scheduler scores only
// about half of them for each pod, so a preference can miss the nodes of the other pods.
func testManyNodes(c cluster) {
	const racks, nodesPerRack = 16, 16

	c.kubectl("", "delete jobs --all --cascade=foreground")
	c.kubectl("", "delete --raw /api/v1/nodes")
	var nodes strings.Builder
	for i := range racks * nodesPerRack {
		name := fmt.Sprintf("%c%02d", 'a'+i/nodesPerRack, i%nodesPerRack)
		fmt.Fprintf(&nodes, node, name, "gpu", "sku", "512Gi")
	}
	c.kubectl(nodes.String(), "create --validate=false -f -")

	// splits returns the number of jobs that span several racks, which --submit must report.
	splits := func(description, manifest string) (n int) {
		for range *rounds {
			_, stderr, err := c.hint(description, manifest, "--submit")
			require.NoError(c, err, stderr)
			assert.Contains(c, stderr, "scores only a sample")

			used := c.nodesOf("train")
			firstRack, lastRack := used[0][0], used[len(used)-1][0]
			if firstRack == lastRack {
				assert.Contains(c, stderr, "all ranks are in one rack")
			} else {
				assert.Contains(c, stderr, "the ranks span the cluster")
				n++
			}
			c.kubectl("", "delete jobs --all --cascade=foreground")
		}
		return n
	}

	c.Logf("a preference splits %d of %d jobs", splits(preferRack, job), *rounds)
	assert.Zero(c, splits(requireRack, job))
	assert.Zero(c, splits(preferRack, edited("hostIPC: false", "schedulerName: all-nodes")))
}
