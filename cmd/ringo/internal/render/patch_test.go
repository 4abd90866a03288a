package render_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/ringo-ccl/ringo/cmd/internal/inventory"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/placement"
)

// rankTemplates holds the number of pod templates with ranks in each input file.
var rankTemplates = map[string]int{"job.yaml": 1, "jobset.yaml": 1, "pytorchjob.yaml": 2}

func source(t testing.TB, file string) string {
	text, err := os.ReadFile(filepath.Join("testdata", "input", file))
	require.NoError(t, err)
	return string(text)
}

func input(t testing.TB, h *placement.Hint, file string) render.Input {
	m, err := jobspec.ParseManifest([]byte(source(t, file)))
	require.NoError(t, err)
	s, err := jobspec.ParseScript("#!/bin/bash\n#SBATCH -n 16 --gpus-per-task=1\n\nsrun ./train\n")
	require.NoError(t, err)
	return render.Input{Hint: h, Cluster: &inventory.Cluster{}, Manifest: m, Script: s, Command: program().Command, Queue: "team-a"}
}

// leaves returns the path, type and value of each scalar in a manifest.
func leaves(t *testing.T, text string) (all []string) {
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case nil:
		case map[string]any:
			for key, child := range v {
				walk(path+"."+key, child)
			}
		case []any:
			for i, child := range v {
				walk(fmt.Sprint(path, ".", i), child)
			}
		default:
			all = append(all, fmt.Sprintf("%s=%#v", path, v))
		}
	}
	for d := yaml.NewDecoder(strings.NewReader(text)); ; {
		var o map[string]any
		if err := d.Decode(&o); err != nil {
			require.ErrorIs(t, err, io.EOF)
			return all
		}
		walk(fmt.Sprint(o["kind"]), o)
	}
}

func TestPatchPreservesManifest(t *testing.T) {
	h := hint(t, cluster(t, true), nil)
	for file, templates := range rankTemplates {
		in := input(t, h, file)
		assert.Equal(t, 16, in.Manifest.Ranks(), file)
		for _, target := range render.Targets() {
			if !target.Kubernetes {
				continue
			}
			r, err := target.Render(in)
			require.NoError(t, err, "%s for %s", file, target.Name)
			for _, s := range r.Submissions {
				got := leaves(t, s.Text)
				assert.Subset(t, got, leaves(t, source(t, file)))
				assert.Contains(t, s.Text, "# a comment")
				assert.Equal(t, templates, strings.Count(fmt.Sprint(got), "RINGO_HINT"), "only ranks get the hint:\n%s", s.Text)
			}
		}
	}
}

func TestPatchConflicts(t *testing.T) {
	for want, c := range map[string]struct{ target, field string }{
		"sets schedulerName to mine":     {"volcano", "spec:\n      schedulerName: mine"},
		"already contains a hint":        {"kubernetes", "metadata: {labels: {" + render.GroupLabel + ": x}}\n    spec:"},
		"already sets kueue.x-k8s.io/po": {"kueue", "metadata: {annotations: {kueue.x-k8s.io/podset-required-topology: x}}\n    spec:"},
		"line 13: a value of type !!int": {"podgroup", "spec:\n      schedulingGroup: 1"},
	} {
		in := input(t, hint(t, cluster(t, true), nil), "job.yaml")
		var err error
		in.Manifest, err = jobspec.ParseManifest([]byte(strings.Replace(source(t, "job.yaml"), "  spec:", "  "+c.field, 1)))
		require.NoError(t, err)
		_, err = render.Lookup(c.target).Render(in)
		assert.ErrorContains(t, err, want)
	}
}

func TestGangRejectsOrderedStart(t *testing.T) {
	const template = "template: {spec: {template: {spec: {containers: [{}]}}}}"
	m, err := jobspec.ParseManifest([]byte("{apiVersion: jobset.x-k8s.io/v1alpha2, kind: JobSet, metadata: {name: x}, " +
		"spec: {replicatedJobs: [{name: a, " + template + "}, {name: b, dependsOn: [{name: a}], " + template + "}]}}"))
	require.NoError(t, err)
	in := render.Input{Hint: hint(t, cluster(t, true), nil), Cluster: &inventory.Cluster{}, Manifest: m}
	for _, target := range []string{"podgroup", "ringsched", "volcano"} {
		_, err = render.Lookup(target).Render(in)
		assert.ErrorContains(t, err, "would never be complete", target)
	}
	_, err = render.Lookup("kubernetes").Render(in)
	assert.NoError(t, err)
}

func TestKueueCountsPods(t *testing.T) {
	h := hint(t, cluster(t, true), func(j *placement.Job) { j.Segment, j.SegmentIn = 8, "node" })
	for file, want := range map[string]string{"jobset.yaml": `podset-slice-size: "2"`, "pytorchjob.yaml": "podset-group-name: ranks"} {
		r, err := render.Lookup("kueue").Render(input(t, h, file))
		require.NoError(t, err)
		assert.Equal(t, rankTemplates[file], strings.Count(r.Submissions[0].Text, want), file)
	}
}

func TestSlurmOptions(t *testing.T) {
	for _, c := range []struct {
		ranks       int
		format      inventory.Format
		given, want string
	}{
		{8, inventory.SlurmTree, "-n8", "--nodes=1"},
		{32, inventory.SlurmTree, "-t 10", "--ntasks=32 --nodes=4 --switches=2"},
		{32, inventory.SlurmTree, "--gpus=32", "--nodes=4 --switches=2"},
		{8, inventory.SlurmTree, "--gres=gpu:8", "--nodes=1"},
		{32, inventory.SlurmTree, "-N4 --switches=3", ""},
		{32, inventory.SlurmBlock, "-N4", "--segment=1"},
	} {
		in := render.Input{Cluster: &inventory.Cluster{Format: c.format}, Hint: hint(t, cluster(t, false), func(j *placement.Job) {
			j.Ranks, j.RemainingS, j.Segment, j.SegmentIn = c.ranks, 0, 8, "rack"
		})}
		patch := func(text string) string {
			var err error
			in.Script, err = jobspec.ParseScript(text)
			require.NoError(t, err)
			r, err := render.Lookup("slurm").Render(in)
			require.NoError(t, err)
			return r.Submissions[0].Text
		}
		header, body := "#!/bin/sh\n#SBATCH "+c.given+"\n", "\n# start\nsrun x\n#SBATCH -N 9\n"
		text := patch(header + body)
		require.True(t, strings.HasPrefix(text, header) && strings.HasSuffix(text, body), text)
		var added []string
		for line := range strings.Lines(text[len(header) : len(text)-len(body)]) {
			if option, ok := strings.CutPrefix(line, "#SBATCH "); ok {
				added = append(added, strings.TrimSpace(option))
			}
		}
		assert.Equal(t, c.want, strings.Join(added, " "))
		assert.Equal(t, text, patch(text), "patching again replaces the hint")
	}
}

// FuzzPatch checks that a manifest is either rejected or patched without changing its size.
func FuzzPatch(f *testing.F) {
	for file := range rankTemplates {
		f.Add(source(f, file))
	}
	in := input(f, hint(f, cluster(f, true), nil), "job.yaml")
	f.Fuzz(func(t *testing.T, text string) {
		var err error
		if in.Manifest, err = jobspec.ParseManifest([]byte(text)); err != nil {
			return
		}
		if r, err := render.Lookup("kubernetes").Render(in); err == nil {
			patched, err := jobspec.ParseManifest([]byte(r.Submissions[0].Text))
			require.NoError(t, err)
			assert.Equal(t, in.Manifest.Ranks(), patched.Ranks())
		}
	})
}
