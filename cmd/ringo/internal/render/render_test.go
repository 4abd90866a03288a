package render_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/ringo/internal/jobspec"
	"github.com/ringo-ccl/ringo/cmd/ringo/internal/render"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/placement/inventory"
)

var update = flag.Bool("update", false, "update the golden files")

// cluster returns 2 blocks × 2 racks × 2 nodes with 8 slots each. Consecutive node names are in
// different racks.
func cluster(t testing.TB, labels bool) *placement.Topology {
	levels := []placement.Level{
		{Name: "node", LatencyUS: 5, GBPerS: 300},
		{Name: "rack", LatencyUS: 5, GBPerS: 40},
		{Name: "block", LatencyUS: 10, GBPerS: 20},
		{Name: "cluster", LatencyUS: 20, GBPerS: 10},
	}
	if labels {
		levels[0].Label = "kubernetes.io/hostname"
		levels[1].Label = "example.com/rack"
		levels[2].Label = "example.com/block"
	}

	var nodes []placement.Node
	for i := range 8 {
		rack := i % 4
		block := rack / 2
		nodes = append(nodes, placement.Node{Name: fmt.Sprint("n", i), Location: fmt.Sprintf("b%d/r%d", block, rack), Slots: 8})
	}
	topology, err := placement.NewTopology(levels, nodes)
	require.NoError(t, err)
	return topology
}

// hint returns the hint for a job of 16 ranks, after applying edit to the job if it is not nil.
func hint(t testing.TB, topology *placement.Topology, edit func(*placement.Job)) *placement.Hint {
	j := &placement.Job{Version: 1, Name: "train", Ranks: 16, Bytes: 256e6, StepS: 0.05, RemainingS: 4 * 3600}
	if edit != nil {
		edit(j)
	}
	h, err := placement.Advise(topology, nil, j)
	require.NoError(t, err)
	return h
}

// renderJob renders a hint for a job with one pod or task per rank.
func renderJob(t *testing.T, target string, h *placement.Hint) (*render.Submission, error) {
	resize := strings.NewReplacer("parallelism: 2", fmt.Sprint("parallelism: ", h.Ranks), "gpu: 8", "gpu: 1")
	m, err := jobspec.ParseManifest([]byte(resize.Replace(source(t, "job.yaml"))))
	require.NoError(t, err)
	s, err := jobspec.ParseScript(fmt.Sprintf("#!/bin/sh\n#SBATCH -n %d\n", h.Ranks))
	require.NoError(t, err)

	return render.Lookup(target).Render(render.Input{Hint: h, Cluster: &inventory.Cluster{}, Manifest: m, Script: s})
}

func TestGolden(t *testing.T) {
	h := hint(t, cluster(t, true), nil)
	// Fixed predictions keep the files independent of the cost model.
	h.Reasons = []string{"One rack is fastest."}
	slowdowns := []float64{1, 1, 2, 3} // node, rack, block, cluster
	waits := []float64{0, 4000, 8000, 0}
	for i := range h.Levels {
		pref := &h.Levels[i]
		pref.AllReduceS = float64(i + 1)
		pref.Slowdown = slowdowns[i]
		pref.WaitS = waits[i]
	}

	for _, target := range render.Targets() {
		r, err := target.Render(input(t, h, "job.yaml"))
		require.NoError(t, err, target.Name)

		text := r.Text
		for _, feature := range r.Unsupported {
			text += "unsupported: " + feature + "\n"
		}
		checkGolden(t, target.Name+".txt", text)
	}
}

func checkGolden(t *testing.T, name, got string) {
	t.Helper()
	file := filepath.Join("testdata", name)
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err, "run with -update")
	assert.Equal(t, string(want), got, "%s differs; run with -update if the change is intended", file)
}

// A scheduler with hard constraints gets the innermost level that has room, up to the required one.
func TestConfinement(t *testing.T) {
	for _, test := range []struct {
		free          []int // n0 and n4 share a rack, and n1 their block
		require, want string
	}{
		{free: []int{8, 0, 0, 0, 8, 0, 0, 0}, want: "rack"},
		{free: []int{8, 8, 0, 0, 0, 0, 0, 0}, want: "block"},
		{free: []int{8, 0, 8, 0, 0, 0, 0, 0}, want: "cluster"},
		{free: []int{8, 0, 0, 0, 0, 0, 0, 0}, want: "cluster"},
		{free: []int{8, 0, 8, 0, 0, 0, 0, 0}, require: "block", want: "block"},
	} {
		h, err := placement.Advise(cluster(t, true), test.free, &placement.Job{Name: "x", Ranks: 16, Bytes: 1e8, Require: test.require})
		require.NoError(t, err)
		for _, target := range []string{"podgroup", "volcano"} {
			s, err := renderJob(t, target, h)
			require.NoError(t, err)
			assert.Equal(t, test.want, s.Level, "%s: %+v", target, test)
		}
	}
}

// kube-scheduler cannot tell apart two racks whose label has the same value.
func TestRacksWithOneName(t *testing.T) {
	const note = "Telling block=b0/rack=r0 from block=b1/rack=r0, because kube-scheduler compares only the label example.com/rack."
	node := func(name, block, rack string) *inventory.Node {
		return &inventory.Node{Name: name, Labels: map[string]string{"example.com/block": block, "example.com/rack": rack}}
	}
	h := hint(t, cluster(t, true), func(j *placement.Job) { j.Require = "rack" })

	for _, target := range []string{"kubernetes", "podgroup"} {
		notes := func(nodes ...*inventory.Node) string {
			in := input(t, h, "job.yaml")
			in.Cluster = &inventory.Cluster{Nodes: nodes}
			s, err := render.Lookup(target).Render(in)
			require.NoError(t, err)
			return strings.Join(s.Unsupported, "\n")
		}

		assert.Contains(t, notes(node("n0", "b0", "r0"), node("n1", "b1", "r0")), note)
		assert.NotContains(t, notes(node("n0", "b0", "r0"), node("n1", "b0", "r0"), node("n2", "b1", "r1")), "Telling")
	}
}

func TestJobLargerThanAnyDomain(t *testing.T) {
	h := hint(t, cluster(t, true), func(j *placement.Job) { j.Ranks = 40 }) // a block holds 32
	for target, want := range map[string]string{
		"kueue":      "podset-preferred-topology: example.com/block",
		"kubernetes": "topologyKey: example.com/block",
		"podgroup":   "topologyKey: example.com/block",
		"volcano":    "mode: soft",
		"slurm":      "#SBATCH --switches=3",
	} {
		s, err := renderJob(t, target, h)
		require.NoError(t, err, target)
		assert.Contains(t, s.Text, want, target)
	}
}

func TestErrors(t *testing.T) {
	unlabeled := hint(t, cluster(t, false), func(j *placement.Job) { j.Require = "rack" })
	_, err := renderJob(t, "kubernetes", unlabeled)
	assert.ErrorContains(t, err, "level rack has no node label")

	noFreeSlots := make([]int, 8)
	full, err := placement.Advise(cluster(t, true), noFreeSlots, &placement.Job{Name: "x", Ranks: 16})
	require.NoError(t, err)
	_, err = renderJob(t, "openmpi", full)
	assert.ErrorContains(t, err, "not enough free slots")
}
