package cluster

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/reduce"
)

// stagingRanks returns the ranks that have copied data between GPU and host memory.
func (o outcome) stagingRanks() []int {
	var ranks []int
	for _, r := range o {
		if r.Counters.Driver.HostBytes() > 0 {
			ranks = append(ranks, r.Rank)
		}
	}
	return ranks
}

// TestGPUDirectThroughDistantNIC checks that only the connections between rails are staged if a GPU cannot
// use the NIC of the other socket.
func TestGPUDirectThroughDistantNIC(t *testing.T) {
	cases := map[string]struct {
		change emulator.Change
		cause  cause.Code
		text   string
	}{
		"loses writes": {emulator.GPUDirectFaultAcrossSockets(emulator.GPUDirectLosesWrites), cause.GPUDirectCorrupt, "sockets"},
		"unsupported":  {emulator.GPUDirectFaultAcrossSockets(emulator.GPUDirectUnsupported), cause.GPUDirectRefused, "cuda:0"},
		"user's limit": {emulator.Setenv("RINGO_NET_GDR_LEVEL=PXB"), cause.GPUDirectDistance, "limited to PXB"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			host := emulator.RoCERails(2).With(emulator.TwoSockets, c.change)
			r := run(t, emulator.New(t, host.Times(2)...),
				step{Op: allToAll, Bytes: 2 << 20},
				step{Op: allToAll, Bytes: 2 << 20, Unregistered: true},
				step{Op: shift, Bytes: 1 << 20},
				step{Op: allReduce, Bytes: 2 << 20})

			warning := requireOneWarning(t, r, c.cause)
			assert.Contains(t, warning, c.text)
			assert.Contains(t, warning, "mlx5_1")
			assert.NotRegexp(t, "ACS|peermem", warning)

			// The higher rank of a connection moves to the rail of the lower one.
			assert.Equal(t, []int{2, 3}, r.steps[0].stagingRanks())
			assert.InEpsilon(t, 0.5, r.steps[0].viaHost(), slack-1, "one block of four in each direction")
			assert.Equal(t, []int{2, 3}, r.steps[2].stagingRanks())
			assert.Empty(t, r.steps[3].stagingRanks())
		})
	}
}

// TestGPUDirectFaultOnOnePort checks that a port that fails with all GPUs is named once, and affects only
// the ranks that use it.
func TestGPUDirectFaultOnOnePort(t *testing.T) {
	losesWrites := func(h *emulator.Host) { h.Ports[1].GPUDirect = emulator.GPUDirectLosesWrites }
	host := emulator.RoCERails(2).With(emulator.TwoSockets)
	r := run(t, emulator.New(t, host, host.With(losesWrites)),
		step{Op: allReduce, Bytes: 2 << 20},
		step{Op: allToAll, Bytes: 2 << 20})

	assert.Contains(t, requireOneWarning(t, r, cause.GPUDirectCorrupt), "mlx5_1:1 cannot write to cuda:1")
	assert.Equal(t, []int{3}, r.steps[0].stagingRanks())
	assert.Equal(t, []int{2, 3}, r.steps[1].stagingRanks())
	for _, rank := range r.steps[0] {
		assert.Equal(t, rank.Rank == 3, rank.Info.GPUDirectError != nil, "rank %d has an error", rank.Rank)
	}
}

// TestGPUDirectFaultOnOneNIC checks that a rank with two NICs keeps GPUDirect on the one that works.
func TestGPUDirectFaultOnOneNIC(t *testing.T) {
	for port, fault := range []emulator.GPUDirect{emulator.GPUDirectUnsupported, emulator.GPUDirectReadsZeros} {
		t.Run(fmt.Sprint("port ", port), func(t *testing.T) {
			host := portsPerGPU(2)
			host.Ordering = emulator.OrderedForNone
			r := run(t, emulator.New(t, host, host.With(emulator.GPUDirectFaultBetween(0, port, fault))),
				step{Op: allReduce, Bytes: 8 << 20, Once: true},
				step{Op: allReduce, Bytes: 4 << 20, Once: true, Type: reduce.BF16, Unregistered: true},
				step{Op: shift, Bytes: 1 << 20, Once: true})

			assert.Len(t, r.warnings(), 1)
			for i, o := range r.steps[:2] {
				assert.Equal(t, []int{1}, o.stagingRanks(), "step %d", i)
				assert.Positive(t, o[1].Counters.NIC.GPUBytes, "step %d", i)
			}
		})
	}
}

// TestRegistrationFailsOnAnotherRail lets a NIC that has passed the pattern test refuse one buffer.
func TestRegistrationFailsOnAnotherRail(t *testing.T) {
	const firstOnOtherRail = "6" // after two pattern tests, two buffers and the scratch memory
	host := emulator.RoCERails(2)
	refuses := host.With(emulator.Setenv("RINGO_TEST_CUDA_FAIL=cuMemGetHandleForAddressRange:" + firstOnOtherRail + ":2"))
	r := run(t, emulator.New(t, host, refuses), step{Op: allToAll, Bytes: 2 << 20})

	assert.Len(t, warningsOf(r, cause.GPUDirectRefused), 2, "one for each rank of the second host")
	assert.InEpsilon(t, 0.25, r.steps[0].viaHost(), slack-1, "one block of four in one direction")
}

// TestForwardingBetweenNICs has a rank receive through one NIC and forward through another, or through host
// memory. Either needs a flush.
func TestForwardingBetweenNICs(t *testing.T) {
	onRail := func(rail int) emulator.Host {
		h := emulator.RoCERails(2)
		h.Ranks = 1
		h.GPUs[0], h.GPUs[rail] = h.GPUs[rail], h.GPUs[0]
		h.Ordering = emulator.OrderedForNone
		return h
	}

	for name, fault := range map[string]emulator.GPUDirect{"direct": emulator.GPUDirectWorks, "staged": emulator.GPUDirectFails} {
		t.Run(name, func(t *testing.T) {
			last := onRail(1).With(emulator.GPUDirectFaultBetween(0, 0, fault))
			r := run(t, emulator.New(t, onRail(0), onRail(1), last),
				step{Op: allGather, Bytes: 6 << 20},
				step{Op: allReduce, Bytes: 6 << 20})
			assert.Equal(t, "direct", r.steps[1][2].Info.GPU.Path)
		})
	}
}

// TestGPUDirectOnGrace checks the default for a NIC on the GPU's own CPU, and what overrides it.
func TestGPUDirectOnGrace(t *testing.T) {
	host := emulator.GH200(1)
	limited := host.With(emulator.Setenv("RINGO_NET_GDR_LEVEL=PXB"))
	broken := host.With(emulator.GPUDirectFault(emulator.GPUDirectReadsZeros))
	otherSocket := host.With(func(h *emulator.Host) { h.Ports[0].NUMA = 1 })
	otherCPU := host.With(func(h *emulator.Host) { h.Grace = false })
	r := run(t, emulator.New(t, host, limited, broken, otherSocket, otherCPU), step{Op: allReduce, Bytes: 2 << 20})

	assert.Equal(t, []int{1, 2, 3, 4}, r.steps[0].stagingRanks())
	assert.Len(t, warningsOf(r, cause.GPUDirectDistance), 1)
	assert.Len(t, warningsOf(r, cause.GPUDirectCorrupt), 1)
	assert.NotContains(t, r.outputs[2], "disable the IOMMU")
}
