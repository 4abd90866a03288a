//go:build unix

package kubectl_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/kubectl"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
)

// fakeScript stands in for kubectl. It describes each call by its arguments and the kinds of the
// objects on its standard input, as in "create -o json -f - Job", records it, and runs the first
// matching case. It uses only built-in commands, so a call takes about a millisecond.
const fakeScript = `
call="$*"
while read -r object; do
	kind=${object#*'"kind":"'}
	call="$call ${kind%%%%'"'*}"
	input=$input$object
done
printf '%%s\t%%s\n' "$call" "$input" >>"$0.calls"
case $call in
%s
*) echo "unexpected call" >&2; exit 1 ;;
esac
`

// A reply is the shell command with which the fake answers a call.
type reply string

// replies maps patterns to replies. A pattern matches the start of a call, and * matches any text.
type replies map[string]reply

func prints(stdout string) reply { return reply("printf %s " + jobspec.ShellQuote(stdout)) }
func fails(stderr string) reply  { return prints(stderr) + " >&2; exit 1" }

// accepts returns the submitted object unchanged.
const accepts reply = `printf %s "$input"`

var (
	unavailable = fails("connection refused")
	forbidden   = fails(`Error from server (Forbidden): things is forbidden: User "ann" cannot list resource "things"`)
	notFound    = fails("Error from server (NotFound): not found")
)

// A fakeCluster is a Client whose kubectl is a fakeScript.
type fakeCluster struct {
	*kubectl.Client
	t      *testing.T
	script string   // its path
	cases  []string // the latest first
	log    strings.Builder
}

// newCluster returns an idle cluster that accepts all objects. Nodes a1 and a2 are in rack a, and b1 is
// in rack b. Each has two GPUs.
func newCluster(t *testing.T) *fakeCluster {
	c := &fakeCluster{t: t, script: filepath.Join(t.TempDir(), "kubectl")}
	c.Client = &kubectl.Client{Command: []string{"sh", c.script}, Log: &c.log}
	require.NoError(t, os.WriteFile(c.script+".calls", nil, 0o600))

	c.answer(replies{
		"get nodes":                 list(node("a1", "a", 2), node("a2", "a", 2), node("b1", "b", 2)),
		"get pods --all-namespaces": list(),
		"get Job.batch train":       prints("{}"),
		"apply":                     accepts,
		"create":                    accepts,
		"delete":                    prints(""),
	})
	return c
}

// answer adds replies that take precedence over the earlier ones. Their patterns must not overlap.
func (c *fakeCluster) answer(r replies) {
	for pattern, command := range r {
		glob := "'" + strings.ReplaceAll(pattern, "*", "'*'") + "'*"
		c.cases = slices.Insert(c.cases, 0, fmt.Sprintf("%s) %s ;;", glob, command))
	}
	script := fmt.Sprintf(fakeScript, strings.Join(c.cases, "\n"))
	require.NoError(c.t, os.WriteFile(c.script, []byte(script), 0o600))
}

// A call is one run of the fake.
type call struct{ description, input string }

func (c *fakeCluster) calls() (calls []call) {
	text, err := os.ReadFile(c.script + ".calls")
	require.NoError(c.t, err)
	for line := range strings.Lines(string(text)) {
		description, input, _ := strings.Cut(line, "\t")
		calls = append(calls, call{description, input})
	}
	return calls
}

// changes returns the calls that modify the cluster, without their flags, as in "create Job".
func (c *fakeCluster) changes() (changes []string) {
	for _, call := range c.calls() {
		verb, flags, _ := strings.Cut(call.description, " ")
		readOnly := verb == "get" || verb == "api-versions" || strings.Contains(flags, "--dry-run=server")
		if !readOnly {
			_, kinds, _ := strings.Cut(flags, " -f - ")
			changes = append(changes, verb+" "+kinds)
		}
	}
	return changes
}

func list(items ...string) reply {
	return prints(`{"kind": "List", "items": [` + strings.Join(items, ",") + `]}`)
}

// node returns a node with 8 CPUs. An empty rack counts as a missing label.
func node(name, rack string, gpus int) string {
	return fmt.Sprintf(`{"kind": "Node", "metadata": {"name": %q, "labels": {"rack": %q, "name": %[1]q}},
		"status": {"allocatable": {"cpu": "8", "nvidia.com/gpu": "%[3]d"}}}`, name, rack, gpus)
}

// gpuContainer requests one GPU.
const gpuContainer = `"containers": [{"resources": {"limits": {"nvidia.com/gpu": "1"}}}]`

// boundPod returns a pod that uses one GPU of a node.
func boundPod(node string) string {
	return fmt.Sprintf(`{"kind": "Pod", "spec": {"nodeName": %q, %s}}`, node, gpuContainer)
}

// withCondition returns an object whose second status condition is the given one.
func withCondition(name, status, message string) string {
	return fmt.Sprintf(`{"spec": {"clusterQueue": "shared"}, "status": {"conditions": [
		{"type": "Other", "status": "True"}, {"type": %q, "status": %q, "message": %q}]}}`, name, status, message)
}

// job returns the manifest of a Job whose pods have one GPU and the given additional fields.
func job(pods int, podFields ...string) string {
	return fmt.Sprintf(`{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "train"},
		"spec": {"parallelism": %d, "template": {"spec": {%s}}}}`, pods, strings.Join(append(podFields, gpuContainer), ", "))
}

// other returns a document to append to a manifest.
func other(kind, name, spec string) string {
	return fmt.Sprintf("\n---\n{apiVersion: v1, kind: %s, metadata: {name: %s}, spec: {%s}}", kind, name, spec)
}

// inOneRack returns a submission for the default scheduler that confines the pods to one rack.
func inOneRack(t *testing.T, manifest string) *render.Submission {
	m, err := jobspec.ParseManifest([]byte(manifest))
	require.NoError(t, err)
	return &render.Submission{
		Manifest: m,
		Target:   "kubernetes",
		Queue:    "team",
		Level:    "rack",
		Labels:   []string{"rack"},
	}
}

// requireError checks that err contains want, or that it is nil if want is empty.
func requireError(t *testing.T, err error, want string) {
	t.Helper()
	if want == "" {
		require.NoError(t, err)
	} else {
		require.ErrorContains(t, err, want)
	}
}
