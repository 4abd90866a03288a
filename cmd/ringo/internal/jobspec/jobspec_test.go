package jobspec

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
		"-n2 -w b,c":                                 "2 ranks b:16 c:32",
	}

	for options, want := range wantByOptions {
		s, err := ParseScript("#!/bin/sh\n\n#SBATCH " + options + "\n##SBATCH -n 99\n")
		require.NoError(t, err, options)
		d, err := s.Demand(s.Ranks())
		require.NoError(t, err, options)
		selected, err := cluster.Select(d)
		require.NoError(t, err, options)

		got := fmt.Sprint(s.Ranks(), " ranks")
		for _, n := range selected.Topology.Nodes() {
			got += fmt.Sprintf(" %s:%d", n.Name, n.Slots)
		}
		assert.Equal(t, want, got, options)
	}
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
		"has no Job":                  strings.Replace(job, "batch/", "batch.volcano.sh/", 1),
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

func TestProgramRejectsUnknownFields(t *testing.T) {
	_, err := ParseProgram([]byte(`{"tolerations": []}`))
	assert.ErrorContains(t, err, `unknown field "tolerations"`)
}

func FuzzScript(f *testing.F) {
	f.Add("#!/bin/sh\n#SBATCH -N2 -n 4 --gres=gpu:a:2 --mem=1G -C 'a|b' -x n[1-2]\nsrun x\n")
	f.Fuzz(func(t *testing.T, text string) {
		s, err := ParseScript(text)
		if err != nil {
			return
		}
		d, err := s.Demand(max(s.Ranks(), 1))
		if err != nil {
			return
		}
		assert.Positive(t, d.Ranks)
		d.Reject(&inventory.Node{Features: []string{"a"}}) // must not panic
	})
}
