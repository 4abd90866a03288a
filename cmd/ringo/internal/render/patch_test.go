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

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

// rankTemplates holds the number of pod templates with ranks in each input file.
var rankTemplates = map[string]int{"job.yaml": 1, "jobset.yaml": 1, "pytorchjob.yaml": 2}

func source(t testing.TB, file string) string {
	text, err := os.ReadFile(filepath.Join("testdata", "input", file))
	require.NoError(t, err)
	return string(text)
}

// input returns an Input that suits every target, with the manifest in file.
func input(t testing.TB, h *placement.Hint, file string) render.Input {
	m, err := jobspec.ParseManifest([]byte(source(t, file)))
	require.NoError(t, err)
	s, err := jobspec.ParseScript("#!/bin/bash\n#SBATCH -n 16 --gpus-per-task=1\n\nsrun ./train\n")
	require.NoError(t, err)
	return render.Input{
		Hint:     h,
		Cluster:  &inventory.Cluster{},
		Manifest: m,
		Script:   s,
		Command:  program().Command,
		Queue:    "team-a",
	}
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

	d := yaml.NewDecoder(strings.NewReader(text))
	for {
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
	// Each case replaces the "spec:" line of the pod template with field.
	casesByError := map[string]struct{ target, field string }{
		"sets schedulerName to mine":     {"volcano", "spec:\n      schedulerName: mine"},
		"already contains a hint":        {"kubernetes", "metadata: {labels: {" + render.GroupLabel + ": x}}\n    spec:"},
		"already sets kueue.x-k8s.io/po": {"kueue", "metadata: {annotations: {kueue.x-k8s.io/podset-required-topology: x}}\n    spec:"},
		"line 13: a value of type !!int": {"podgroup", "spec:\n      schedulingGroup: 1"},
	}
	for want, c := range casesByError {
		text := strings.Replace(source(t, "job.yaml"), "  spec:", "  "+c.field, 1)
		m, err := jobspec.ParseManifest([]byte(text))
		require.NoError(t, err)

		in := input(t, hint(t, cluster(t, true), nil), "job.yaml")
		in.Manifest = m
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
	h := hint(t, cluster(t, true), func(j *placement.Job) {
		j.Segment = 8
		j.SegmentIn = "node"
	})
	annotationByFile := map[string]string{
		"jobset.yaml":     `podset-slice-size: "2"`, // a segment of 8 ranks, in pods with 4 GPUs
		"pytorchjob.yaml": "podset-group-name: ranks",
	}
	for file, want := range annotationByFile {
		r, err := render.Lookup("kueue").Render(input(t, h, file))
		require.NoError(t, err)
		assert.Equal(t, rankTemplates[file], strings.Count(r.Submissions[0].Text, want), file)
	}
}

func TestSlurmOptions(t *testing.T) {
	// A node holds 8 ranks and a rack, which is a leaf switch or base block, holds 2 nodes.
	tests := []struct {
		ranks       int
		format      inventory.Format
		given, want string
	}{
		{ranks: 8, format: inventory.SlurmTree, given: "-n8", want: "--nodes=1"},
		{ranks: 32, format: inventory.SlurmTree, given: "-t 10", want: "--ntasks=32 --nodes=4 --switches=2"},
		{ranks: 32, format: inventory.SlurmTree, given: "--gpus=32", want: "--nodes=4 --switches=2"},
		{ranks: 8, format: inventory.SlurmTree, given: "--gres=gpu:8", want: "--nodes=1"},
		{ranks: 32, format: inventory.SlurmTree, given: "-N4 --switches=3", want: ""},
		{ranks: 32, format: inventory.SlurmBlock, given: "-N4", want: "--segment=1"},
	}
	for _, c := range tests {
		h := hint(t, cluster(t, false), func(j *placement.Job) {
			j.Ranks = c.ranks
			j.RemainingS = 0
			j.Segment = 8
			j.SegmentIn = "rack"
		})
		in := render.Input{Cluster: &inventory.Cluster{Format: c.format}, Hint: h}

		header := "#!/bin/sh\n#SBATCH " + c.given + "\n"
		body := "\n# start\nsrun x\n#SBATCH -N 9\n" // a directive after the first command has no effect
		text := patchScript(t, in, header+body)
		require.True(t, strings.HasPrefix(text, header) && strings.HasSuffix(text, body), text)

		inserted := text[len(header) : len(text)-len(body)]
		assert.Equal(t, c.want, sbatchOptions(inserted))
		assert.Equal(t, text, patchScript(t, in, text), "patching again replaces the hint")
	}
}

// patchScript adds the hint of in to a batch script.
func patchScript(t *testing.T, in render.Input, text string) string {
	script, err := jobspec.ParseScript(text)
	require.NoError(t, err)
	in.Script = script
	r, err := render.Lookup("slurm").Render(in)
	require.NoError(t, err)
	return r.Submissions[0].Text
}

// sbatchOptions returns the options of all #SBATCH lines in text, separated by spaces.
func sbatchOptions(text string) string {
	var options []string
	for line := range strings.Lines(text) {
		if option, ok := strings.CutPrefix(line, "#SBATCH "); ok {
			options = append(options, strings.TrimSpace(option))
		}
	}
	return strings.Join(options, " ")
}

// FuzzPatch checks that a manifest is either rejected or patched without changing its size.
func FuzzPatch(f *testing.F) {
	for file := range rankTemplates {
		f.Add(source(f, file))
	}
	in := input(f, hint(f, cluster(f, true), nil), "job.yaml")

	f.Fuzz(func(t *testing.T, text string) {
		m, err := jobspec.ParseManifest([]byte(text))
		if err != nil {
			return
		}
		in.Manifest = m
		r, err := render.Lookup("kubernetes").Render(in)
		if err != nil {
			return
		}

		patched, err := jobspec.ParseManifest([]byte(r.Submissions[0].Text))
		require.NoError(t, err)
		assert.Equal(t, m.Ranks(), patched.Ranks())
	})
}
