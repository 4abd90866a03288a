package jobspec

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/input/text"
	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

func TestScriptDemand(t *testing.T) {
	cluster, err := inventory.Parse(inventory.Options{}, inventory.File{Text: []byte(`
NodeName=a CPUs=64 RealMemory=512000 Gres=gpu:h100:6,gpu:l4:2 Features=ib,nvme
NodeName=b CPUs=16 RealMemory=65536 Gres=gpu:a100:4 Features=ib
NodeName=c CPUs=32`)})
	require.NoError(t, err)

	// Each result lists the job's ranks, and then the slots of every node that can run it.
	wantByOptions := map[string]string{
		"-n 6 # -n 7":                                "6 ranks a:64 b:16 c:32",
		"-n6 --gpus-per-task 1 -c8":                  "6 ranks a:8 b:2",
		"-n6 --gpus-per-task=a100:1":                 "6 ranks b:4",
		"-n6 -G6 --mem-per-gpu=32G":                  "6 ranks a:8 b:2",
		"-N 2 --gres=gpu:8":                          "16 ranks a:8",
		"--nodes=2-4 --ntasks-per-node=4 --mem=100g": "8 ranks a:4 c:4",
		"-N2 --tasks-per-node=1 --gpus-per-node=4":   "8 ranks a:4 b:4",
		`-J "my # job" -n2 -C "ib&nvme"`:             "2 ranks a:64",
		"-n2 --constraint='x|ib' -x a":               "2 ranks b:16",
		"--gres=gpu:4 -c32":                          "4 ranks a:4",
		"-n1 --gres=gpu:4":                           "4 ranks a:4 b:4",
		"--ntasks-per-node=20":                       "20 ranks a:20 c:20",
		"-G16 -c32":                                  "16 ranks a:8",
		"-G16 --gpus-per-node=8 -c32":                "16 ranks a:8",
		"-n6 --ntasks-per-gpu=1":                     "6 ranks a:8 b:4",
		"-n6 --gpus-per-task=l4:1":                   "6 ranks a:2",
		"-n2 --constr=nvme -w ./hosts":               "2 ranks a:64",
		"-w a,b --gres=gpu:2":                        "4 ranks a:2 b:2",
		"-n16 --gres=gpu:2":                          "16 ranks a:64 b:16",
		"-n16 --gres=gpu:6":                          "16 ranks a:64",
		"-N1-3 -G16":                                 "16 ranks a:8 b:4",
		"-N1-3 -n40":                                 "40 ranks a:64 b:16 c:32",
		"-n2 -w b,c":                                 "2 ranks b:16 c:32",
	}

	for options, want := range wantByOptions {
		s, err := ParseScript("#!/bin/sh\n\n#SBATCH " + options + "\n##SBATCH -n 99\n")
		require.NoError(t, err, options)
		ranks := s.CountRanks(cluster).Ranks
		d, err := s.Demand(ranks)
		require.NoError(t, err, options)
		selected, err := cluster.Select(d)
		require.NoError(t, err, options)

		got := fmt.Sprint(ranks, " ranks")
		for _, n := range selected.Topology.Nodes() {
			got += fmt.Sprintf(" %s:%d", n.Name, n.Slots)
		}
		assert.Equal(t, want, got, options)
	}
}

func TestScriptRanks(t *testing.T) {
	cluster, err := inventory.Parse(inventory.Options{}, inventory.File{Text: []byte(`
NodeName=a[1-4] Gres=gpu:8 Features=large
NodeName=b Gres=gpu:4 Features=small`)})
	require.NoError(t, err)

	const ask = 0
	for options, want := range map[string]int{
		"-N4":                              4,
		"-N4 -n32":                         32,
		"-N4 --exclusive -C large":         32,
		"-N4 --exclusive":                  ask,
		"-N4 --exclus --ntasks-per-node=2": 8,
		"-N4 -n4 --gpus-per-task=8":        32,
		"-n4 --gpus-per-task=8":            ask,
		"-t 10":                            ask,
		"-HN2 -Q --gres=gpu:8":             16,
		"-N2\n#SLURM --gres=gpu:8":         16,
		"-N2 --exclusive=user -C large":    2,
	} {
		s, err := ParseScript("#!/bin/sh\n#SBATCH " + options + "\nsrun ./train\n")
		require.NoError(t, err)
		count := s.CountRanks(cluster)
		assert.Equal(t, want, count.Ranks, "%s: %s", options, count.Basis)
	}
}

// sbatch stops reading the directives of other systems at the first command, too.
func TestInsertFollowsAllDirectives(t *testing.T) {
	const header = "#!/bin/sh\n#SBATCH -n2\n#DW jobdw capacity=1GB\n"
	s, err := ParseScript(header + "# start\nsrun x\n")
	require.NoError(t, err)
	assert.Equal(t, header+beginMarker+endMarker+"# start\nsrun x\n", s.Insert(""))
}

func TestScriptKeepsUserLines(t *testing.T) {
	const (
		header   = "#!/bin/sh\n#SBATCH -N2\n"
		hint     = "#SBATCH --switches=1\n# A reason.\nexport RINGO_HINT='{}'\n"
		block    = beginMarker + hint + endMarker
		empty    = beginMarker + endMarker
		added    = "#SBATCH --gres=gpu:8\n"
		document = "cat > next.sh <<EOF\n" + block + "EOF\n"
	)
	for _, test := range []struct{ script, want string }{
		{header + block + "srun x\n", header + empty + "srun x\n"},
		{header + beginMarker + added + hint + "module load x\n" + endMarker, header + added + empty + "module load x\n"},
		{header + document, header + empty + document},
	} {
		s, err := ParseScript(test.script)
		require.NoError(t, err)
		assert.Equal(t, test.want, s.Insert(""))
	}
}

func TestScriptRejectsHeterogeneousJobs(t *testing.T) {
	for _, separator := range []string{"hetjob", "hetjob # workers", "PACKJOB", "-c4 hetjob", "-c4 : -c8"} {
		_, err := ParseScript("#!/bin/sh\n#SBATCH -N1\n#SBATCH " + separator + "\n#SBATCH -N4\n")
		assert.ErrorContains(t, err, "heterogeneous", separator)
	}
}

func TestScriptNamesUnmodeledOptions(t *testing.T) {
	s, err := ParseScript("#!/bin/sh\n#SBATCH -n4 -M other --contiguous\n#PBS -l mem=8gb\n")
	require.NoError(t, err)
	assert.Equal(t, []string{"--clusters=other", "--contiguous", "the #PBS directives"}, s.Unmodeled())
	assert.Contains(t, s.VariableGrant(), "#PBS")

	s, err = ParseScript("#!/bin/sh\n#SBATCH --gres=gpu:1,nvme:1\n")
	require.NoError(t, err)
	assert.Equal(t, []string{"--gres=gpu:1,nvme:1"}, s.Unmodeled())
}

func TestManifestRanks(t *testing.T) {
	pods := strings.NewReplacer(
		"CPU", "{spec: {containers: [{}]}}",
		"GPU1", "{spec: {containers: [{resources: {limits: {nvidia.com/gpu: 1}}}]}}",
		"GPU8", "{spec: {containers: [{resources: {limits: {nvidia.com/gpu: 8}}}]}}",
		"CLAIM", "{spec: {resourceClaims: [{}], containers: [{resources: {claims: [{}]}}]}}",
	)

	const ask = 0
	for _, test := range []struct {
		kind, spec  string
		pods, ranks int
	}{
		{"Job", "parallelism: 4, completions: 3, template: GPU8", 3, 24},
		{"Job", "parallelism: 4, template: CLAIM", 4, ask},
		{"MPIJob", "runLauncherAsWorker: true, mpiReplicaSpecs: {Launcher: {template: CPU}, Worker: {replicas: 2, template: GPU1}}", 3, 3},
		{"RayCluster", "workerGroupSpecs: [{replicas: 1, minReplicas: 3, maxReplicas: 2147483647, template: GPU1}]", 3, 3},
		{"RayCluster", "workerGroupSpecs: [{replicas: 5, maxReplicas: 2, template: GPU1}, {replicas: 1, suspend: true, template: GPU1}]", 2, 2},
		{"PyTorchJob", "pytorchReplicaSpecs: {Master: {template: GPU1}, Worker: {replicas: 2, template: GPU8}}", 3, 17},
		{"PyTorchJob", "nprocPerNode: auto, pytorchReplicaSpecs: {Worker: {replicas: 2, template: GPU8}}", 2, 16},
		{"PyTorchJob", "nprocPerNode: auto, pytorchReplicaSpecs: {Worker: {replicas: 2, template: CPU}}", 2, ask},
		{"MPIJob", "slotsPerWorker: 4, mpiReplicaSpecs: {Launcher: {template: CPU}, Worker: {replicas: 2, template: CPU}}", 2, 8},
		{"MPIJob", "mpiReplicaSpecs: {Launcher: {template: GPU1}, Worker: {replicas: 2, template: GPU8}}", 2, 2},
		{"MPIJob", "runLauncherAsWorker: true, mpiReplicaSpecs: {Launcher: {template: CPU}, Worker: {replicas: 2, template: CPU}}", 3, 3},
		{"LeaderWorkerSet", "replicas: 5, leaderWorkerTemplate: {size: 4, workerTemplate: GPU8}", 4, 32},
		{"LeaderWorkerSet", "leaderWorkerTemplate: {size: 4, leaderTemplate: GPU8, workerTemplate: GPU8}", 4, 32},
		{"LeaderWorkerSet", "leaderWorkerTemplate: {size: 4, leaderTemplate: CPU, workerTemplate: GPU8}", 3, 24},
		{"TrainJob", "trainer: {numNodes: 3, resourcesPerNode: {limits: {nvidia.com/gpu: 8}}}", 3, 24},
		{"TrainJob", "trainer: {numNodes: 3, numProcPerNode: 2}", 3, 6},
		{"TrainJob", "trainer: {numNodes: 3}", 3, ask},
		{"RayCluster", "headGroupSpec: {template: CPU}, " +
			"workerGroupSpecs: [{replicas: 2, numOfHosts: 3, template: GPU1}, {template: GPU8}]", 6, 6},
	} {
		k := kinds[slices.IndexFunc(kinds, func(k kind) bool { return k.name == test.kind })]
		text := fmt.Sprintf("{apiVersion: %s/v1, kind: %s, metadata: {name: x}, spec: {%s}}", k.apiGroup, k.name, pods.Replace(test.spec))
		m, err := ParseManifest([]byte(text))
		require.NoError(t, err, test)
		assert.Equal(t, test.pods, m.Pods(), test)
		assert.Equal(t, test.ranks, m.CountRanks().Ranks, test)
	}

	_, err := ParseManifest([]byte("{apiVersion: trainer.kubeflow.org/v1alpha1, kind: TrainJob, metadata: {name: x}, spec: {}}"))
	assert.ErrorContains(t, err, "set spec.trainer.numNodes")
}

func TestInvalidManifests(t *testing.T) {
	const job = `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "x"},
		"spec": {"parallelism": 3, "template": {"spec": {"containers": [{}]}}}}`
	m, err := ParseManifest([]byte(job))
	require.NoError(t, err)
	_, err = m.Demand(8)
	assert.ErrorContains(t, err, "8 ranks do not divide evenly among the 3 pods")

	textByError := map[string]string{
		"second workload":             job + "\n---\n" + job,
		"has no workload":             strings.Replace(job, "batch/", "example.com/", 1),
		`a Job of "example.com/v1"`:   strings.Replace(job, "batch/", "example.com/", 1),
		`line 2: parallelism is "$N"`: strings.Replace(job, "3", "$N", 1),
		"has no pods":                 strings.Replace(job, "3", "0", 1),
		"has no containers":           strings.Replace(job, "{}", "", 1),
		"contains itself":             "a: &a [*a]",
	}
	for want, text := range textByError {
		_, err := ParseManifest([]byte(text))
		assert.ErrorContains(t, err, want)
	}
}

func TestUnmodeled(t *testing.T) {
	s, err := ParseScript("#!/bin/sh\n#SBATCH -x ./bad -w a --reservation r")
	require.NoError(t, err)
	assert.Equal(t, []string{"--exclude=./bad", "--reservation=r"}, s.Unmodeled())

	m, err := ParseManifest([]byte(`{apiVersion: kubeflow.org/v1, kind: PyTorchJob, metadata: {name: x}, spec: {pytorchReplicaSpecs: {
		Master: {template: {spec: {containers: [{}], nodeSelector: {pool: a}}}},
		Worker: {template: {spec: {containers: [{}]}}, replicas: 2}}}}`))
	require.NoError(t, err)
	assert.Equal(t, []string{"the requests and constraints of Master, which differ from those of Worker"}, m.Unmodeled())
}

func TestExportQuotes(t *testing.T) {
	const value = `{"a b": "it's $HOME"}`
	s, err := ParseScript("#!/bin/sh\nprintenv NAME\n")
	require.NoError(t, err)
	export, ok := s.Export("NAME", value)
	require.True(t, ok)

	out, err := exec.Command("sh", "-c", s.Insert(export)).Output()
	require.NoError(t, err)
	assert.Equal(t, value+"\n", string(out))
}

func FuzzScript(f *testing.F) {
	f.Add("#!/bin/sh\n#SBATCH -N2 -n 4 --gres=gpu:a:2 --mem=1G -C 'a|b' -x n[1-2]\nsrun x\n")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := ParseScript(text)
		if err != nil {
			return
		}
		d, err := s.Demand(max(s.CountRanks(&inventory.Cluster{}).Ranks, 1))
		if err != nil {
			return
		}
		assert.Positive(t, d.Ranks)
		d.Reject(&inventory.Node{Features: []string{"a"}}) // must not panic
	})
}

func TestSavedDifferently(t *testing.T) {
	const manifest = "apiVersion: batch/v1\nkind: Job\nmetadata:\n  name: x\nspec:\n  parallelism: 3\n" +
		"  template: {spec: {containers: [{}]}}\n"
	resave.Check(t, manifest, func(data []byte) (int, error) {
		m, err := ParseManifest(decoded(t, data))
		if err != nil {
			return 0, err
		}
		return m.Pods(), nil
	})

	resave.Check(t, "#!/bin/sh\n#SBATCH -N 2\n#SBATCH --partition=train\nsrun x\n", func(data []byte) (map[string]string, error) {
		s, err := ParseScript(string(decoded(t, data)))
		if err != nil {
			return nil, err
		}
		return s.Options, nil
	})
}

// decoded returns the text that the command passes on for a file.
func decoded(t *testing.T, data []byte) []byte {
	content, err := text.Decode(data)
	require.NoError(t, err)
	return content
}
