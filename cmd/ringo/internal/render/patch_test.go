package render_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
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

// rankTemplates holds the number of pod templates with ranks in each input file. Each has 16 ranks.
var rankTemplates = map[string]int{
	"job.yaml": 1, "jobset.yaml": 1, "mpijob.yaml": 1, "trainjob.yaml": 1, "trainjob-patched.yaml": 1, "trainjob-2.1.yaml": 1,
	"leaderworkerset.yaml": 2, "pytorchjob.yaml": 2, "jaxjob.yaml": 1, "paddlejob.yaml": 1, "tfjob.yaml": 1,
	"xgboostjob.yaml": 1, "raycluster.yaml": 1, "rayjob.yaml": 1, "rayservice.yaml": 1, "statefulset.yaml": 1, "appwrapper.yaml": 1,
}

// source returns an input file, with the label that Kueue requires.
func source(t testing.TB, file string) string {
	text, err := os.ReadFile(filepath.Join("testdata", "input", file))
	require.NoError(t, err)
	const name = "\n  name: train"
	return strings.ReplaceAll(string(text), name, "\n  labels: {kueue.x-k8s.io/queue-name: team-a}"+name)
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

// mayAdd matches what a patch may add to a manifest. None of it is a count or a request.
var mayAdd = regexp.MustCompile(`^PodGroup\.|\.(metadata\.(labels|annotations)|env|affinity|schedulingGroup|targetJobs)\.|` +
	`\.(suspend|schedulerName|manager)=|\.runtimePatches\..*\.replicatedJobs\.\d+\.name=`)

func TestPatchPreservesManifest(t *testing.T) {
	h := hint(t, cluster(t, true), nil)
	for file, templates := range rankTemplates {
		in := input(t, h, file)
		assert.Equal(t, 16, in.Manifest.CountRanks().Ranks, file)
		original := leaves(t, source(t, file))

		for _, target := range render.Targets() {
			if !target.Kubernetes {
				continue
			}
			s, err := target.Render(in)
			needsGang := target.Name != "kubernetes" && target.Name != "kueue"
			if needsGang && in.Manifest.CheckGang() != nil {
				assert.ErrorContains(t, err, "use --for kueue")
				continue
			}
			require.NoError(t, err, "%s for %s", file, target.Name)

			got := leaves(t, s.Text)
			assert.Subset(t, got, original)
			for _, leaf := range got {
				if !slices.Contains(original, leaf) {
					assert.Regexp(t, mayAdd, leaf, "%s for %s", file, target.Name)
				}
			}
			assert.Contains(t, s.Text, "# a comment")
			assert.Equal(t, templates, strings.Count(fmt.Sprint(got), "RINGO_HINT"), "only ranks get the hint:\n%s", s.Text)
		}
	}
}

// The groups of a LeaderWorkerSet must not attract each other.
func TestGroupsAreSeparate(t *testing.T) {
	s, err := render.Lookup("kubernetes").Render(input(t, hint(t, cluster(t, true), nil), "leaderworkerset.yaml"))
	require.NoError(t, err)
	assert.Equal(t, strings.Count(s.Text, "topologyKey"), strings.Count(s.Text, "- leaderworkerset.sigs.k8s.io/group-index"))
	assert.NotContains(t, s.Text, "nodeAffinity")
}

func TestPatchConflicts(t *testing.T) {
	// Each case replaces the "spec:" line of the pod template with field.
	casesByError := map[string]struct{ target, field string }{
		"sets schedulerName to mine":     {"volcano", "spec:\n      schedulerName: mine"},
		"already contains a hint":        {"kubernetes", "metadata: {labels: {" + render.GroupLabel + ": x}}\n    spec:"},
		"already sets kueue.x-k8s.io/po": {"kueue", "metadata: {annotations: {kueue.x-k8s.io/podset-required-topology: x}}\n    spec:"},
		"line 10: a value of type !!int": {"podgroup", "spec:\n      schedulingGroup: 1"},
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
	for _, target := range []string{"podgroup", "volcano"} {
		_, err = render.Lookup(target).Render(in)
		assert.ErrorContains(t, err, "would never be complete", target)
	}

	_, err = render.Lookup("kubernetes").Render(in)
	assert.NoError(t, err)
}

// Kueue resumes only the AppWrapper, so the workload in it must not be suspended.
func TestWrapperIsQueued(t *testing.T) {
	s, err := render.Lookup("kueue").Render(input(t, hint(t, cluster(t, true), nil), "appwrapper.yaml"))
	require.NoError(t, err)

	got := leaves(t, s.Text)
	assert.Contains(t, got, "AppWrapper.spec.suspend=true")
	assert.Equal(t, 1, strings.Count(s.Text, "suspend"))
}

func TestStatefulSet(t *testing.T) {
	set := source(t, "statefulset.yaml")
	m, err := jobspec.ParseManifest([]byte(set + "---\n" + source(t, "job.yaml")))
	require.NoError(t, err)
	assert.Equal(t, "Job", m.Kind, "a StatefulSet next to a job is a service")

	m, err = jobspec.ParseManifest([]byte(strings.Replace(set, "Parallel", "OrderedReady", 1)))
	require.NoError(t, err)
	assert.ErrorContains(t, m.CheckGang(), "set podManagementPolicy to Parallel")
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
		assert.Equal(t, rankTemplates[file], strings.Count(r.Text, want), file)
	}
}

func TestSlurmOptions(t *testing.T) {
	// A node holds 8 ranks and a rack, which is a leaf switch or base block, holds 2 nodes.
	tests := []struct {
		ranks       int
		format      inventory.Format
		given, want string
	}{
		{ranks: 8, format: inventory.SlurmTree, given: "-N1", want: ""},
		{ranks: 8, format: inventory.SlurmTree, given: "-n8", want: "--switches=1"},
		{ranks: 32, format: inventory.SlurmTree, given: "-t 10", want: "--switches=2"},
		{ranks: 32, format: inventory.SlurmTree, given: "-N4-4 --gres=gpu:8", want: "--switches=2"},
		{ranks: 32, format: inventory.SlurmTree, given: "-N5 -n32", want: "--switches=3"},
		{ranks: 32, format: inventory.SlurmTree, given: "-n32 --ntasks-per-node=8 --mem=1G", want: "--switches=2"},
		// The grant of these depends on the number of nodes that Slurm chooses.
		{ranks: 32, format: inventory.SlurmTree, given: "--gpus=32", want: ""},
		{ranks: 32, format: inventory.SlurmTree, given: "-n32 --gres=gpu:2", want: ""},
		{ranks: 32, format: inventory.SlurmTree, given: "-n32 --exclusive", want: ""},
		{ranks: 32, format: inventory.SlurmTree, given: "-N4-6", want: ""},
		{ranks: 32, format: inventory.SlurmBlock, given: "-n32", want: ""},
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

func TestSlurmConfigurationAffectsGrant(t *testing.T) {
	const (
		tasks     = "-n16 --gpus-per-task=1"
		partition = "PartitionName=p Nodes=ALL "
		threads   = "SelectTypeParameters=CR_Core\nNodeName=m ThreadsPerCore=2"
	)
	for _, test := range []struct {
		conf, options string
		added         bool
	}{
		{"DefMemPerNode=1000", tasks, false},
		{"DefMemPerNode=1000", tasks + " -N2", true},
		{"DefMemPerNode=1000", tasks + " --mem-per-cpu=1G", true},
		{"DefMemPerNode=1000\n" + partition + "DefMemPerCPU=10", tasks, true},
		{"DefMemPerCPU=10\n" + partition + "DefMemPerNode=1000", tasks, false},
		{partition + "DefMemPerNode=UNLIMITED OverSubscribe=NO", tasks, true},
		{partition + "OverSubscribe=EXCLUSIVE", tasks, false},
		{partition + "Exclusive=NODE", tasks, false},
		{partition + "Exclusive=topo", tasks, false},
		{partition + "Exclusive=USER", tasks, true},
		{partition + "Default=YES\nPartitionName=q OverSubscribe=EXCLUSIVE", tasks, true},
		{"SelectType=select/linear", tasks + " --mem-per-cpu=1G", false},
		{"SelectType=select/cons_tres", tasks, false},
		{"SelectType=select/cons_tres\nDefMemPerGPU=10", tasks, true},
		{"SelectTypeParameters=CR_Socket", tasks, false},
		{threads, tasks, false},
		{threads, tasks + " -c4", true},
	} {
		conf := inventory.File{Text: []byte("NodeName=n[0-7]\n" + test.conf)}
		c, err := inventory.Parse(inventory.Options{DefaultPartition: true}, conf)
		require.NoError(t, err)

		in := render.Input{Cluster: c, Hint: hint(t, cluster(t, false), nil)}
		text := patchScript(t, in, "#!/bin/sh\n#SBATCH "+test.options+"\n")
		assert.Equal(t, test.added, strings.Contains(sbatchOptions(text), "--switches"), "%+v", test)
	}
}

// TestSwitchesWithoutWait has jobs that should not wait. Slurm would take a missing time for its longest wait.
func TestSwitchesWithoutWait(t *testing.T) {
	for name, change := range map[string]func(*placement.Job){
		"it hardly communicates": func(j *placement.Job) { j.Bytes = 1e3 },
		"it is about to end":     func(j *placement.Job) { j.RemainingS = 0.01 },
	} {
		in := render.Input{Cluster: &inventory.Cluster{Format: inventory.SlurmTree}, Hint: hint(t, cluster(t, false), change)}
		_, inserted, _ := strings.Cut(patchScript(t, in, "#!/bin/sh\n#SBATCH -N2\n"), "BEGIN")
		assert.Equal(t, "--switches=1@0-00:00:01", sbatchOptions(inserted), name)
	}
}

func TestSwitchesCoverRequiredNodes(t *testing.T) {
	const conf = "SwitchName=a Nodes=g[1-16]\nSwitchName=b Nodes=g[17-32]\nSwitchName=s Switches=a,b"
	c, err := inventory.Parse(inventory.Options{}, inventory.File{Text: []byte(conf)})
	require.NoError(t, err)
	in := render.Input{Cluster: c, Hint: hint(t, cluster(t, false), func(j *placement.Job) { j.RemainingS = 0 })}

	for nodes, want := range map[string]string{"g1,g17": "--switches=2", "g[1-2]": "--switches=1", "./hosts": ""} {
		_, inserted, _ := strings.Cut(patchScript(t, in, "#!/bin/sh\n#SBATCH -N2 -w "+nodes+"\n"), "BEGIN")
		assert.Equal(t, want, sbatchOptions(inserted), nodes)
	}
}

// patchScript adds the hint of in to a batch script.
func patchScript(t *testing.T, in render.Input, text string) string {
	script, err := jobspec.ParseScript(text)
	require.NoError(t, err)
	in.Script = script
	r, err := render.Lookup("slurm").Render(in)
	require.NoError(t, err)
	return r.Text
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

		patched, err := jobspec.ParseManifest([]byte(r.Text))
		require.NoError(t, err)
		assert.Equal(t, m.CountRanks(), patched.CountRanks())
	})
}

func TestKueueSlicesAreNotAboveTheirPodSet(t *testing.T) {
	annotations := func(required string) string {
		h := hint(t, cluster(t, true), func(j *placement.Job) {
			j.Segment = 8
			j.SegmentIn = "block"
			j.Require = required
		})
		s, err := renderJob(t, "kueue", h)
		require.NoError(t, err)
		return strings.Join(regexp.MustCompile(`podset-.*`).FindAllString(s.Text, -1), ", ")
	}

	assert.Equal(t, "podset-required-topology: example.com/rack", annotations("rack"))
	assert.Equal(t, `podset-preferred-topology: example.com/block, podset-slice-required-topology: example.com/block, podset-slice-size: "8"`,
		annotations(""))
}

func TestSegmentFitsBaseBlock(t *testing.T) {
	h := hint(t, cluster(t, false), func(j *placement.Job) {
		j.Ranks = 32
		j.Segment = 16
		j.SegmentIn = "rack"
	})
	for blockSize, want := range []string{"-N4 --segment=2", "-N4", "-N4 --segment=2"} {
		in := render.Input{Cluster: &inventory.Cluster{Format: inventory.SlurmBlock, BlockSize: blockSize}, Hint: h}
		assert.Equal(t, want, sbatchOptions(patchScript(t, in, "#!/bin/sh\n#SBATCH -N4\n")), blockSize)
	}
}

func TestVolcanoJob(t *testing.T) {
	h := hint(t, cluster(t, true), func(j *placement.Job) { j.Require = "rack" })
	in := input(t, h, "volcanojob.yaml")
	assert.Equal(t, 16, in.Manifest.CountRanks().Ranks)

	s, err := render.Lookup("volcano").Render(in)
	require.NoError(t, err)
	assert.Equal(t, "research", s.Queue)
	assert.Subset(t, leaves(t, s.Text), []string{`Job.spec.networkTopology.mode="hard"`, "Job.spec.networkTopology.highestTierAllowed=1"})
	assert.NotContains(t, s.Text, "PodGroup")

	_, err = render.Lookup("kubernetes").Render(in)
	assert.ErrorContains(t, err, "use --for volcano")
}
