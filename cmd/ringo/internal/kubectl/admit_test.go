//go:build unix

package kubectl_test

import (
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
			wantErr: "pods of spec.template: kubectl create",
		},
		{name: "forbidden", replies: replies{dryRun: forbidden}, wantUnchecked: []string{"pod admission (permission denied)"}},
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
