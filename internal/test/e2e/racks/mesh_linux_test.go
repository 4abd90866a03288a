package racks

import (
	"flag"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

var allMeshes = flag.Bool("all-meshes", false, "run meshes on more layouts")

// TestMeshUplinkBytes shuffles 8 ranks across racks, and counts the bytes on the uplinks. A job on NewMesh may send 1.1
// times as many as the same job with the best of all assignments.
func TestMeshUplinkBytes(t *testing.T) {
	n := meshRacks(t)
	random := testenv.Rand(t)
	tests := []struct {
		program string
		racks   []int // the number of ranks in each
	}{
		{"light-mesh", []int{3, 4, 1}}, // sorting by location would split both data groups
		{"weighted-mesh", []int{2, 2, 2, 2}},
		{"light-mesh", []int{4, 4}},
		{"light-mesh", []int{3, 3, 2}},
	}
	if !*allMeshes {
		tests = tests[:2]
	}

	for _, test := range tests {
		var on []int
		for rack, ranks := range test.racks {
			for i := range ranks {
				on = append(on, rack*hostsPerRack+i)
			}
		}
		random.Shuffle(len(on), func(i, j int) { on[i], on[j] = on[j], on[i] })

		inRankOrder := measureMesh(t, n, test.program, on, "01234567")
		best := measureMesh(t, n, test.program, on, bestPositions(meshJobs[test.program], on))
		mesh := measureMesh(t, n, test.program, on, "")

		t.Logf("%s on %v: %.1f MB in rank order, %.1f MB with NewMesh, %.1f MB at best",
			test.program, test.racks, inRankOrder/1e6, mesh/1e6, best/1e6)
		assert.InEpsilon(t, best, mesh, 0.1, "%s on hosts %v", test.program, on)
	}
}

// meshRacks returns the cluster of TestMeasuredHints, but with fast links.
func meshRacks(t *testing.T) *testhosts.Network {
	testenv.Long(t)
	n := testhosts.New(t, measuredRacks*hostsPerRack)
	require.NoError(t, n.Racks(measuredRacks, "10gbit", "10gbit"))
	return n
}

// measureMesh runs a program with the given value of plan.Positions, and returns the uplink bytes of one step.
func measureMesh(t *testing.T, n *testhosts.Network, program string, on []int, positions string) float64 {
	const steps = 3

	before, err := n.UplinkBytes()
	require.NoError(t, err)
	runSteps(t, n, plan{Program: program, Steps: steps, Untimed: true, Positions: positions}, on, "")
	after, err := n.UplinkBytes()
	require.NoError(t, err)

	return float64(after-before) / steps
}

// bestPositions tries all assignments of the ranks on the given hosts, and returns one with the fewest uplink bytes.
// It shares no code with package placement.
func bestPositions(j meshJob, on []int) (best string) {
	least := math.Inf(1)
	positions := make([]byte, len(on)) // by rank; 0 while it has none
	var racks []int                    // by position

	var extend func()
	extend = func() {
		if len(racks) == len(on) {
			if bytes := j.uplinkBytes(racks); bytes < least {
				least = bytes
				best = string(positions)
			}
			return
		}

		for rank, host := range on {
			if positions[rank] == 0 {
				positions[rank] = '0' + byte(len(racks))
				racks = append(racks, host/hostsPerRack)
				extend()
				racks = racks[:len(racks)-1]
				positions[rank] = 0
			}
		}
	}

	extend()
	return best
}

// uplinkBytes returns the payload that leaves racks in one step, given the rack of each position.
func (j meshJob) uplinkBytes(racks []int) (bytes float64) {
	replicas := len(racks) / j.stages
	for stage := range j.stages {
		var used [measuredRacks]bool
		spanned := 0
		for _, rack := range racks[stage*replicas:][:replicas] {
			if !used[rack] {
				used[rack] = true
				spanned++
			}
		}
		if spanned > 1 { // a ring leaves each of its racks once
			bytes += float64(spanned) * ringBytes(replicas)
		}
	}

	for position := replicas; position < len(racks); position++ {
		if racks[position] != racks[position-replicas] {
			bytes += float64(2 * microbatches * j.activationBytes) // forward and backward
		}
	}
	return bytes
}
