//go:build unix

package kubectl_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestVerifyAdmission(t *testing.T) {
	const dryRun = "create --dry-run=server *Pod"
	runVerifyTests(t, nil, []verifyTest{
		{
			name:    "rejected by a controller",
			replies: replies{dryRun: fails(`pods "train-" is forbidden: violates PodSecurity`)},
			wantErr: "pods of train: kubectl create",
		},
		{
			name:    "selector added",
			replies: replies{dryRun: prints(`{"spec": {"nodeSelector": {"rack": "b"}, ` + gpuContainer + `}}`)},
			wantErr: "2 of the 4 pods of train fit",
		},
		{
			name:          "without permission the template is used",
			manifest:      job(5),
			replies:       replies{dryRun: forbidden},
			wantErr:       "4 of the 5 pods of train fit",
			wantUnchecked: []string{"pod admission (permission denied)"},
		},
		{name: "unmodeled constraint", manifest: job(4, `"schedulingGates": [{}]`), wantUnchecked: []string{"schedulingGates"}},
	})
}

// TestAdmissionOmitsFutureObjects checks that the dry run of a pod does not refer to objects that only
// the submission will create.
func TestAdmissionOmitsFutureObjects(t *testing.T) {
	manifest := job(4, `"schedulingGroup": {}, "serviceAccountName": "mine", "priorityClassName": "mine"`)
	for _, test := range []struct{ defined, omitted, kept string }{
		{"ServiceAccount", "serviceAccountName", "priorityClassName"},
		{"PriorityClass", "priorityClassName", "serviceAccountName"},
	} {
		c := newCluster(t)
		require.NoError(t, c.Verify(t.Context(), inOneRack(t, manifest+other(test.defined, "mine", ""))))

		calls := c.calls()
		pod := calls[slices.IndexFunc(calls, func(c call) bool { return strings.HasSuffix(c.description, " Pod") })].input
		assert.Contains(t, pod, test.kept)
		assert.NotContains(t, pod, test.omitted)
		assert.NotContains(t, pod, "schedulingGroup")
	}
}

func TestVerifyClaims(t *testing.T) {
	const mounts = "which nodes can mount the volume data"
	volume := job(4, `"volumes": [{"name": "scratch"}, {"persistentVolumeClaim": {"claimName": "data"}}]`)
	claim := job(4, `"resourceClaims": [{"resourceClaimName": "nic"}]`)
	template := job(4, `"resourceClaims": [{"resourceClaimTemplateName": "imex"}]`)
	computeDomain := func(template string) string {
		return other("ComputeDomain", "domain", "channel: {resourceClaimTemplate: {name: "+template+"}}")
	}

	runVerifyTests(t, replies{"get PersistentVolumeClaim": notFound, "get ResourceClaim": notFound}, []verifyTest{
		{
			name:          "existing volume",
			manifest:      volume,
			replies:       replies{"get PersistentVolumeClaim data": prints("{}")},
			wantUnchecked: []string{mounts},
		},
		{name: "missing volume", manifest: volume, wantErr: "get PersistentVolumeClaim data", wantUnchecked: []string{mounts}},
		{name: "volume in the manifest", manifest: volume + other("PersistentVolumeClaim", "data", ""), wantUnchecked: []string{mounts}},
		{
			name:          "forbidden volume",
			manifest:      volume,
			replies:       replies{"get PersistentVolumeClaim": forbidden},
			wantUnchecked: []string{"PersistentVolumeClaim data (permission denied)", mounts},
		},
		{
			name:          "existing claim",
			manifest:      claim,
			replies:       replies{"get ResourceClaim nic": prints("{}")},
			wantUnchecked: []string{"resourceClaims"},
		},
		{name: "missing claim", manifest: claim, wantErr: "get ResourceClaim nic"},
		{name: "missing template", manifest: template + computeDomain("another"), wantErr: "get ResourceClaimTemplate imex"},
		{name: "template of a ComputeDomain", manifest: template + computeDomain("imex"), wantUnchecked: []string{"resourceClaims"}},
	})
}

// The errors for a job that can never run, and for one that has to wait.
const (
	neverFits = "the pods cannot be scheduled: "
	fitsLater = "the pods cannot be scheduled until others finish: "
)

// jobSet returns the manifest of a JobSet. The arguments come from replicatedJob.
func jobSet(jobs ...string) string {
	return `{"apiVersion": "jobset.x-k8s.io/v1alpha2", "kind": "JobSet", "metadata": {"name": "train"},
		"spec": {"replicatedJobs": [` + strings.Join(jobs, ",") + `]}}`
}

func replicatedJob(name string, pods int, podSpec string) string {
	return fmt.Sprintf(`{"name": %q, "template": {"spec": {"parallelism": %d, "template": {"spec": {%s}}}}}`, name, pods, podSpec)
}

func TestVerifyFit(t *testing.T) {
	const pods = "get pods --all-namespaces"
	workers := func(n int) string { return replicatedJob("workers", n, gpuContainer) }
	onNode := func(name string) string { return `"nodeSelector": {"name": "` + name + `"}, ` }

	runVerifyTests(t, nil, []verifyTest{
		{
			name:     "too large",
			manifest: job(5),
			wantErr:  neverFits + "in one rack, 4 of the 5 pods of train fit; nodes: filled by this job (2)",
		},
		{
			name:    "the error describes the best rack",
			replies: replies{"get nodes": list(node("a1", "a", 1), node("b1", "b", 3), node("b2", "b", 0), node("c1", "c", 2))},
			wantErr: "3 of the 4 pods of train fit; nodes: filled by this job (1), insufficient nvidia.com/gpu (1)",
		},
		{name: "only the second rack fits", replies: replies{"get nodes": list(node("a1", "a", 1), node("b1", "b", 4))}},
		{
			name:    "nodes without a rack do not form one",
			replies: replies{"get nodes": list(node("a1", "a", 0), node("x1", "", 8))},
			wantErr: "0 of the 4 pods",
		},
		{name: "no racks", replies: replies{"get nodes": list(node("x1", "", 8))}, wantErr: "no node has the label rack"},
		{name: "nodes unavailable", replies: replies{"get nodes": unavailable}, wantErr: "connection refused"},
		{name: "busy", replies: replies{pods: list(boundPod("a2"))}, wantErr: fitsLater + "in one rack, 3 of the 4 pods"},
		{
			name:     "sets share the nodes",
			manifest: jobSet(workers(3), replicatedJob("chiefs", 2, gpuContainer)),
			wantErr:  "1 of the 2 pods of chiefs fit",
		},
		{
			name:     "a set takes only what it needs",
			manifest: jobSet(workers(3), replicatedJob("chief", 1, onNode("a1")+gpuContainer)),
		},
		{
			// The chief could have more pods than the workers, which are limited to one per node, but on fewer nodes.
			name: "the set with the fewest nodes goes first",
			manifest: jobSet(
				replicatedJob("workers", 2, `"containers": [{"ports": [{"hostPort": 1}], "resources": {"limits": {"nvidia.com/gpu": "1"}}}]`),
				replicatedJob("chiefs", 2, onNode("a1")+`"containers": [{"resources": {"limits": {"nvidia.com/gpu": "2"}}}]`)),
			replies: replies{"get nodes": list(node("a1", "a", 4), node("a2", "a", 1), node("a3", "a", 1))},
		},
		{
			name:     "a launcher may run in another rack",
			manifest: jobSet(workers(4), replicatedJob("launcher", 1, onNode("b1")+`"containers": [{}]`)),
		},
	})

	t.Run("without a constraint", func(t *testing.T) {
		assert.NoError(t, newCluster(t).Verify(t.Context(), anywhere(t, job(6))))
		assert.ErrorContains(t, newCluster(t).Verify(t.Context(), anywhere(t, job(7))), "in one cluster, 6 of the 7 pods")
	})
}

func TestVerifyQuota(t *testing.T) {
	gpuQuota := func(hard, used int, spec string) replies {
		return replies{"get resourcequotas": list(fmt.Sprintf(`{"metadata": {"name": "gpus"}, "spec": {%s},
			"status": {"hard": {"requests.nvidia.com/gpu": "%d"}, "used": {"requests.nvidia.com/gpu": "%d"}}}`, spec, hard, used))}
	}

	runVerifyTests(t, nil, []verifyTest{
		{name: "just enough", replies: gpuQuota(5, 1, "")},
		{name: "too small", replies: gpuQuota(3, 1, ""), wantErr: neverFits + "ResourceQuota gpus leaves 3 of requests.nvidia.com/gpu, want 4"},
		{name: "in use", replies: gpuQuota(5, 2, ""), wantErr: fitsLater + "ResourceQuota gpus leaves 3 of"},
		{name: "overdrawn", replies: gpuQuota(4, 9, ""), wantErr: fitsLater + "ResourceQuota gpus leaves 0 of"},
		{name: "with scopes", replies: gpuQuota(0, 0, `"scopes": ["BestEffort"]`)},
		{name: "with a scope selector", replies: gpuQuota(0, 0, `"scopeSelector": {}`)},
		{
			name:     "rounding errors", // 3 × 0.1 exceeds 0.3 in floating point
			manifest: job(3, `"overhead": {"cpu": "0.1"}`),
			replies:  replies{"get resourcequotas": list(`{"status": {"hard": {"cpu": "0.3"}}}`)},
		},
		{name: "unavailable", replies: replies{"get resourcequotas": unavailable}, wantErr: "connection refused"},
		{name: "forbidden", replies: replies{"get resourcequotas": forbidden}, wantUnchecked: []string{"resource quotas (permission denied)"}},
	})
}
