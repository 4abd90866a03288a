package kube

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/ringo-ccl/ringo/internal/test/kubetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

// The cluster has 2 blocks × 2 racks × 2 accelerator domains × 2 nodes with 8 GPUs each.
const (
	gpus        = "nvidia.com/gpu"
	accelerator = "network.topology.nvidia.com/accelerator"
	leaf        = "network.topology.nvidia.com/leaf"
	spine       = "network.topology.nvidia.com/spine"
	nodes       = 16
	gpusPerNode = 8
)

// The number of nodes in one domain of each level.
const (
	acceleratorNodes = 2
	rackNodes        = 4
	blockNodes       = 8
)

// programs holds the paths of the binaries that the tests run.
var programs struct{ dir, ringo, kubectl string }

func TestMain(m *testing.M) {
	flag.Parse()

	status := 1
	err := buildPrograms()
	if err == nil {
		status = m.Run()
	}

	for _, c := range started {
		err = errors.Join(err, c.Stop())
	}
	err = errors.Join(err, os.RemoveAll(programs.dir))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = 1
	}
	os.Exit(status)
}

func buildPrograms() (err error) {
	if programs.dir, err = os.MkdirTemp("", "programs"); err != nil {
		return err
	}
	if err = os.Setenv("CGO_ENABLED", "0"); err != nil { // reuse the cached Kubernetes build
		return err
	}

	if programs.ringo, err = testenv.Build(programs.dir, "../../../../cmd/ringo"); err != nil {
		return err
	}
	programs.kubectl, err = tool("", "k8s.io/kubernetes/cmd/kubectl")
	return err
}

// started caches the running control planes by configuration.
var started = map[kubetest.Config]*cluster{}

// cluster is a control plane with nodes. Tests share it sequentially.
type cluster struct {
	*controlPlane
	t testing.TB // current test
}

// withConfig returns a cluster with the given configuration and no pods.
func withConfig(t testing.TB, cfg kubetest.Config) *cluster {
	c := started[cfg]
	if c == nil {
		plane, err := startControlPlane(t.Context(), cfg)
		c = &cluster{controlPlane: plane}
		started[cfg] = c // even after an error, so that TestMain stops it
		require.NoError(t, err)
		for i := range nodes {
			c.addNode(t, i)
		}
	}

	c.t = t
	t.Cleanup(c.clear)
	return c
}

func (c *cluster) addNode(t testing.TB, i int) {
	resources := v1.ResourceList{
		gpus:              resource.MustParse(fmt.Sprint(gpusPerNode)),
		v1.ResourceCPU:    resource.MustParse("64"),
		v1.ResourceMemory: resource.MustParse("512Gi"),
		v1.ResourcePods:   resource.MustParse("110"),
	}
	name := fmt.Sprintf("n%02d", i)
	labels := map[string]string{
		v1.LabelHostname: name,
		"pool":           "gpu",
		accelerator:      fmt.Sprint("a", i/acceleratorNodes),
		leaf:             fmt.Sprint("l", i/rackNodes),
		spine:            fmt.Sprint("s", i/blockNodes),
	}

	_, err := c.Client.CoreV1().Nodes().Create(t.Context(), &v1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: labels},
		Status: v1.NodeStatus{
			Capacity:    resources,
			Allocatable: resources,
			Conditions:  []v1.NodeCondition{{Type: v1.NodeReady, Status: v1.ConditionTrue}},
		},
	}, metav1.CreateOptions{})
	require.NoError(t, err)
}

// clear removes the test's pods and gangs.
func (c *cluster) clear() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	if c.t.Failed() {
		for _, name := range []string{"kube-scheduler", "kueue", "scheduler"} {
			log := c.Log(name)
			c.t.Logf("%s: …%s", name, log[max(0, len(log)-3000):])
		}
	}

	// Errors are ignored: not every cluster has these kinds of objects.
	c.kubectl(ctx, "delete", "jobs,services", "--all", "--cascade=orphan", "--wait=true")
	c.deletePods(ctx, "")
	out, err := c.kubectl(ctx, "api-resources", "--api-group=scheduling.k8s.io", "-o", "name")
	if err == nil && strings.Contains(out, "podgroups") {
		c.kubectl(ctx, "delete", "podgroups.scheduling.k8s.io", "--all", "--wait=true")
	}
}

func (c *cluster) kubectl(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, programs.kubectl, append([]string{"--kubeconfig", c.Kubeconfig}, args...)...).CombinedOutput()
	return string(out), err
}

func gpuContainers(count int) []v1.Container {
	limits := v1.ResourceList{gpus: resource.MustParse(fmt.Sprint(count))}
	return []v1.Container{{Name: "main", Image: "unused", Resources: v1.ResourceRequirements{Limits: limits}}}
}

// occupy creates an unrelated pod that holds count GPUs on a node.
func (c *cluster) occupy(node, count int) *v1.Pod {
	if count == 0 {
		return nil
	}
	pod, err := c.Client.CoreV1().Pods("default").Create(c.t.Context(), &v1.Pod{
		ObjectMeta: metav1.ObjectMeta{GenerateName: "other-"},
		Spec:       v1.PodSpec{NodeName: fmt.Sprintf("n%02d", node), Containers: gpuContainers(count)},
	}, metav1.CreateOptions{})
	require.NoError(c.t, err)
	return pod
}

// fragment occupies one GPU in each accelerator domain, and returns the pods by domain.
func (c *cluster) fragment() (others []*v1.Pod) {
	for domain := range nodes / acceleratorNodes {
		others = append(others, c.occupy(domain*acceleratorNodes, 1))
	}
	return others
}

// createUngroupedPod creates one rank of job without a PodGroup.
func (c *cluster) createUngroupedPod(job string) {
	_, err := c.Client.CoreV1().Pods("default").Create(c.t.Context(), &v1.Pod{
		ObjectMeta: metav1.ObjectMeta{GenerateName: job + "-", Labels: map[string]string{"job-name": job}},
		Spec:       v1.PodSpec{Containers: gpuContainers(1)},
	}, metav1.CreateOptions{})
	require.NoError(c.t, err)
}

// remove deletes a job and its pods.
func (c *cluster) remove(job string) {
	out, err := c.kubectl(c.t.Context(), "delete", "job", job, "--cascade=orphan")
	require.NoError(c.t, err, out)
	c.deletePods(c.t.Context(), "job-name="+job)
}

// deletePods force-deletes pods, because there is no kubelet to confirm their termination.
func (c *cluster) deletePods(ctx context.Context, selector string) {
	now := int64(0)
	err := c.Client.CoreV1().Pods("default").DeleteCollection(ctx,
		metav1.DeleteOptions{GracePeriodSeconds: &now}, metav1.ListOptions{LabelSelector: selector})
	require.NoError(c.t, err)
}

// release frees the GPUs of a pod from occupy.
func (c *cluster) release(pod *v1.Pod) {
	now := int64(0)
	err := c.Client.CoreV1().Pods("default").Delete(c.t.Context(), pod.Name, metav1.DeleteOptions{GracePeriodSeconds: &now})
	require.NoError(c.t, err)
}

// jobManifest is formatted with the name of a job and its number of pods.
const jobManifest = `apiVersion: batch/v1
kind: Job
metadata:
  name: %s
  labels: {kueue.x-k8s.io/queue-name: team-a}
spec:
  completionMode: Indexed
  completions: %[2]d
  parallelism: %[2]d
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: rank
          image: registry.example/train
          resources: {limits: {nvidia.com/gpu: "1"}}
`

// jobFiles holds the paths of a job's files.
type jobFiles struct{ description, manifest string }

// job writes the files of a job with one rank per pod.
func job(t testing.TB, name string, ranks int, edit func(*placement.Job)) jobFiles {
	j := placement.Job{Version: 1, Name: name, Ranks: ranks, Bytes: 256e6, StepS: 0.3}
	if edit != nil {
		edit(&j)
	}

	text, err := json.Marshal(j)
	require.NoError(t, err)

	dir := t.TempDir()
	files := jobFiles{description: filepath.Join(dir, "job.json"), manifest: filepath.Join(dir, "job.yaml")}
	require.NoError(t, os.WriteFile(files.description, text, 0o600))
	require.NoError(t, os.WriteFile(files.manifest, fmt.Appendf(nil, jobManifest, name, ranks), 0o600))
	return files
}

// requiring returns an edit for job that requires one domain of level.
func requiring(level string) func(*placement.Job) {
	return func(j *placement.Job) { j.Require = level }
}

// hint runs ringo hint with the cluster's nodes and pods as the topology.
func (c *cluster) hint(job jobFiles, args ...string) (stdout, stderr string, err error) {
	list, err := c.kubectl(c.t.Context(), "get", "nodes,pods", "-o", "json")
	require.NoError(c.t, err, list)
	return c.hintFor(list, job, args...)
}

// hintFor runs ringo hint with the given topology.
func (c *cluster) hintFor(topology string, job jobFiles, args ...string) (stdout, stderr string, err error) {
	kubectl := programs.kubectl + " --kubeconfig " + c.Kubeconfig
	args = append([]string{"hint", "--job", job.description, "--manifest", job.manifest, "--topology", "-", "--kubectl", kubectl}, args...)
	cmd := exec.CommandContext(c.t.Context(), programs.ringo, args...)

	var out, errs strings.Builder
	cmd.Stdin = strings.NewReader(topology)
	cmd.Stdout = &out
	cmd.Stderr = &errs
	err = cmd.Run()
	return out.String(), errs.String(), err
}

// submit renders and creates a job without waiting for it to be scheduled.
func (c *cluster) submit(job jobFiles, target string) {
	text, stderr, err := c.hint(job, "--for", target)
	require.NoError(c.t, err, stderr)
	c.create(text)
}

// create creates the objects in a manifest.
func (c *cluster) create(text string) {
	file := filepath.Join(c.t.TempDir(), "objects.yaml")
	require.NoError(c.t, os.WriteFile(file, []byte(text), 0o600))
	out, err := c.kubectl(c.t.Context(), "create", "-f", file)
	require.NoError(c.t, err, out)
}

// pods waits until a job's pods satisfy wanted and returns them.
func (c *cluster) pods(job string, wanted func(pods []v1.Pod) bool) []v1.Pod {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()

	api := c.Client.CoreV1().Pods("default")
	for {
		list, err := api.List(ctx, metav1.ListOptions{LabelSelector: "job-name=" + job})
		require.NoError(c.t, err, "waiting for the pods of %s", job)
		if wanted(list.Items) {
			return list.Items
		}

		changes, err := api.Watch(ctx, metav1.ListOptions{LabelSelector: "job-name=" + job, ResourceVersion: list.ResourceVersion})
		require.NoError(c.t, err)
		_, open := <-changes.ResultChan()
		changes.Stop()
		if !open && ctx.Err() != nil {
			require.Fail(c.t, "timed out waiting for pods", "job %s has %d pods, %d of them scheduled",
				job, len(list.Items), len(nodeNames(list.Items)))
		}
	}
}

// placed waits until all ranks of a job are scheduled and returns their pods.
func (c *cluster) placed(job string, ranks int) []v1.Pod {
	c.t.Helper()
	return c.pods(job, func(pods []v1.Pod) bool { return len(nodeNames(pods)) == ranks })
}

// created waits until all pods of a job exist and returns them.
func (c *cluster) created(job string, ranks int) []v1.Pod {
	c.t.Helper()
	return c.pods(job, func(pods []v1.Pod) bool { return len(pods) == ranks })
}

// current returns the pods of a job without waiting.
func (c *cluster) current(job string) []v1.Pod {
	c.t.Helper()
	return c.pods(job, func([]v1.Pod) bool { return true })
}

// nodeNames returns the node of each scheduled pod.
func nodeNames(pods []v1.Pod) (names []string) {
	for _, p := range pods {
		if p.Spec.NodeName != "" {
			names = append(names, p.Spec.NodeName)
		}
	}
	return names
}

// domains returns the distinct domains that the pods occupy, for domains of size nodes.
func domains(pods []v1.Pod, size int) (all []int) {
	for _, name := range nodeNames(pods) {
		var node int
		fmt.Sscanf(name, "n%d", &node)
		all = append(all, node/size)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// scheduledStatus waits for the scheduler's first decision about a gang and returns it.
func (c *cluster) scheduledStatus(job string) metav1.ConditionStatus {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()

	api := c.Client.SchedulingV1beta1().PodGroups("default")
	for {
		g, err := api.Get(ctx, job, metav1.GetOptions{})
		require.NoError(c.t, err)
		for _, condition := range g.Status.Conditions {
			if condition.Type == "PodGroupInitiallyScheduled" {
				return condition.Status
			}
		}

		changes, err := api.Watch(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + job, ResourceVersion: g.ResourceVersion})
		require.NoError(c.t, err)
		<-changes.ResultChan()
		changes.Stop()
	}
}
