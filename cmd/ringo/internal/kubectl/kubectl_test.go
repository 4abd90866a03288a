//go:build unix

package kubectl_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

func TestHasPodGroups(t *testing.T) {
	for _, test := range []struct {
		name    string
		reply   reply
		want    bool
		wantErr string
	}{
		{name: "served", reply: prints(`{"resources": [{"name": "podgroups"}]}`), want: true},
		{name: "only other resources", reply: prints(`{"resources": [{"name": "workloads"}]}`)},
		{name: "no such API", reply: notFound},
		{name: "error", reply: unavailable, wantErr: "kubectl get --raw /apis/scheduling.k8s.io/v1beta1: connection refused"},
		{name: "error without a message", reply: "exit 3", wantErr: ": exit status 3"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newCluster(t)
			c.answer(replies{"get --raw": test.reply})

			got, err := c.HasPodGroups(t.Context())
			requireError(t, err, test.wantErr)
			assert.Equal(t, test.want, got)
		})
	}
}

func TestKubectlIsNotInstalled(t *testing.T) {
	c := newCluster(t)
	c.Command = []string{"no-such-kubectl"}
	_, err := c.HasPodGroups(t.Context())
	assert.ErrorContains(t, err, "no-such-kubectl is required to access the cluster but is not installed")
}

func TestCancellationReturnsItsCause(t *testing.T) {
	cause := errors.New("interrupted")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(cause)

	_, err := newCluster(t).HasPodGroups(ctx)
	assert.Equal(t, cause, err)
}

// TestNamespace checks that only queries get --namespace. kubectl rejects the flag if an object names
// another namespace.
func TestNamespace(t *testing.T) {
	for namespace, flag := range map[string]string{"": "", "lab": " --namespace=lab"} {
		c := newCluster(t)
		c.Namespace = namespace
		require.NoError(t, c.Verify(t.Context(), inOneRack(t, job(1))))

		calls := c.calls()
		assert.Equal(t, "create --dry-run=server -o json -f - Job", calls[0].description)
		assert.Equal(t, "get nodes -o json"+flag, calls[len(calls)-1].description)
	}
}

func TestCluster(t *testing.T) {
	const pods = "get pods --all-namespaces"
	for _, test := range []struct {
		name     string
		replies  replies
		wantUsed int // GPUs of node a1
		wantLog  string
		wantErr  string
	}{
		{name: "with pods", replies: replies{pods: list(boundPod("a1"))}, wantUsed: 1},
		{
			name:    "pods are forbidden",
			replies: replies{pods: forbidden},
			wantLog: "not checked: resources used by other pods (permission denied)\n",
		},
		{name: "pods are unavailable", replies: replies{pods: unavailable}, wantErr: "connection refused"},
		{name: "nodes are forbidden", replies: replies{"get nodes": forbidden}, wantErr: "is forbidden"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newCluster(t)
			c.answer(test.replies)

			cluster, err := c.Cluster(t.Context(), inventory.Options{})
			requireError(t, err, test.wantErr)
			assert.Equal(t, test.wantLog, c.log.String())
			if err == nil {
				require.Len(t, cluster.Nodes, 3)
				assert.Equal(t, test.wantUsed, cluster.Nodes[0].Used.GPUs())
			}
		})
	}
}
