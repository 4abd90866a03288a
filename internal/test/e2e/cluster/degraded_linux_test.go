package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/reduce"
)

// throughRecovery has hierarchical collectives and operations that connect all pairs of ranks: in the first
// group, after the loss of rank 1, and in a subgroup.
var throughRecovery = []step{
	{Op: allReduce, Bytes: 2 << 20},
	{Op: allToAll, Bytes: 512 << 10, OnHost: []int{1}, Once: true},
	{Shrink: []int{1}},
	{Op: allReduce, Bytes: 1 << 20, Once: true},
	{Split: 1},
	{Op: broadcast, Bytes: 1 << 20, Root: 1, Unregistered: true, Once: true},
	{Op: shift, Bytes: 512 << 10, Once: true},
}

// warningsOf returns the warnings of r that have the given code.
func warningsOf(r result, code cause.Code) []string {
	return slices.DeleteFunc(r.warnings(), func(line string) bool { return !hasCode(line, code) })
}

func hasCode(line string, code cause.Code) bool {
	return slices.Contains(strings.Fields(line), cause.Key+"="+string(code))
}

// requireOneWarning checks that r has a single warning, with the given code, and returns it.
func requireOneWarning(t *testing.T, r result, code cause.Code) string {
	t.Helper()
	require.Len(t, r.warnings(), 1)
	require.Len(t, warningsOf(r, code), 1, "%s", r.warnings()[0])
	return r.warnings()[0]
}

func assertTransport(t *testing.T, r result, want string) {
	t.Helper()
	for i, o := range r.steps {
		assert.Equal(t, want, o[0].Info.Transport, "step %d: %s", i, o[0].Info.Reason)
	}
}

// TestFallbackToTCP checks that a job whose hosts cannot reach each other over RDMA keeps running.
func TestFallbackToTCP(t *testing.T) {
	healthy := emulator.DGXH100(2)
	withStorage := healthy.With(emulator.StoragePorts)
	cases := map[string]struct {
		hosts []emulator.Host
		cause string
	}{
		"fabric blocked":         {healthy.With(emulator.FabricBlocked).Times(2), "the peer did not respond"},
		"blocked, unused ports":  {emulator.DGXH100(4).With(emulator.FabricBlocked, withRanks(2)).Times(2), "the peer did not respond"},
		"all compute ports down": {[]emulator.Host{healthy, healthy.With(emulator.PortDown(0), emulator.PortDown(1))}, "port state is DOWN"},
		"no messages allowed":    {[]emulator.Host{healthy, healthy.With(emulator.NoMessages)}, "a largest message of 0 bytes"},
		"only storage remains":   {[]emulator.Host{healthy, withStorage.With(emulator.PortDown(0), emulator.PortDown(1))}, "falling back to tcp"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			r := run(t, emulator.New(t, c.hosts...), throughRecovery...)
			assertTransport(t, r, "shm+tcp")
			assert.Contains(t, requireOneWarning(t, r, cause.TransportFallback), c.cause)
			assert.Equal(t, "hierarchical", r.steps[0][0].Choice.Algorithm)
		})
	}
}

var withoutTCP = emulator.Setenv("RINGO_TRANSPORT=shm,verbs")

// TestBlockedFabricWithoutTCP checks that every rank names the cause if there is nothing to fall back to.
func TestBlockedFabricWithoutTCP(t *testing.T) {
	hosts := portsPerGPU(2).With(withoutTCP).Times(3)
	hosts[2] = hosts[2].With(emulator.FabricBlocked)
	r := runCommand(t, emulator.New(t, hosts...), "arbench", "--sizes", "4K", "-n", "1", "-w", "0")

	for rank, output := range r.outputs {
		assert.NotZero(t, r.statuses[rank], "rank %d", rank)
		assert.Contains(t, output, "the peer did not respond", "rank %d", rank)
	}
}

func withRanks(n int) emulator.Change {
	return func(h *emulator.Host) { h.Ranks = n }
}

// TestFailedPort checks that one failed port moves its rank to another port of the compute fabric.
func TestFailedPort(t *testing.T) {
	const failed = 1
	dgx := emulator.DGXH100(2).With(emulator.StoragePorts)
	roce := emulator.RoCERails(2).With(emulator.StoragePorts)
	requested := dgx.With(emulator.Setenv("RINGO_IB_HCA=" + emulator.DeviceName(0) + "," + emulator.DeviceName(1)))
	cases := map[string]struct {
		host  emulator.Host
		fault emulator.Change
		cause string
	}{
		"down":                {dgx, emulator.PortDown(failed), "port state is DOWN"},
		"down, RoCE rails":    {roce, emulator.PortDown(failed), "port state is DOWN"},
		"down, by index":      {dgx.With(emulator.Setenv("RINGO_CROSS_NIC=0")), emulator.PortDown(failed), "port state is DOWN"},
		"blocked":             {dgx, emulator.PortBlocked(failed), "no test message reached another host"},
		"blocked, RoCE rails": {roce, emulator.PortBlocked(failed), "no test message reached another host"},
		"blocked, requested":  {requested, emulator.PortBlocked(failed), "no test message reached another host"},
		"blocked, no TCP":     {portsPerGPU(2).With(withoutTCP), emulator.PortBlocked(failed), "no test message reached another host"},
		"blocked, one rank":   {portsPerGPU(4), emulator.PortBlocked(failed), "no test message reached another host"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			hosts := c.host.Times(4 / c.host.NumRanks())
			hosts[1] = c.host.With(c.fault)
			cluster := emulator.New(t, hosts...)
			r := run(t, cluster, throughRecovery...)

			warnings := warningsOf(r, cause.PortDown)
			require.Len(t, warnings, 1)
			assert.Contains(t, warnings[0], emulator.DeviceName(failed)+":1 ("+c.cause)
			for i, o := range r.steps {
				assert.Contains(t, o[0].Info.Transport, "verbs", "step %d: %s", i, o[0].Info.Reason)
				for port, p := range c.host.Ports {
					if port == failed || p.Network == emulator.StorageNetwork {
						assert.Zero(t, o.total().NIC.Sent[cluster.PortNumber(1, port)], "step %d, port %d", i, port)
					}
				}
			}
		})
	}
}

// TestSubstituteOfFailedPortFails blocks all ports of a host but the one that its rank tries last.
func TestSubstituteOfFailedPortFails(t *testing.T) {
	healthy := emulator.DGXH100(3).With(withRanks(1))
	broken := healthy.With(emulator.PortBlocked(0), emulator.PortBlocked(1))
	r := run(t, emulator.New(t, healthy, broken, healthy), step{Op: allReduce, Bytes: 1 << 20})

	assert.Contains(t, r.steps[0][0].Info.Transport, "verbs", r.steps[0][0].Info.Reason)
	assert.Len(t, warningsOf(r, cause.PortDown), 1)
}

// portsPerGPU returns a host with one GPU, which has n ports on its PCI switch.
func portsPerGPU(n int) emulator.Host {
	h := emulator.DGXH100(1)
	h.Ports = slices.Repeat(h.Ports, n)
	return h
}

// TestSeveralPorts checks that large collectives use all ports of a rank, and small ones only the first.
func TestSeveralPorts(t *testing.T) {
	subnetPerPort := func(h *emulator.Host) {
		for i := range h.Ports {
			h.Ports[i].RoCE = true
			h.Ports[i].Network = i
		}
	}
	twoGPUs := emulator.DGXH100(2)
	twoGPUs.Ports = slices.Repeat(twoGPUs.Ports, 2)
	noGPU := emulator.Host{Ports: portsPerGPU(4).Ports, Ranks: 1}

	cases := map[string]struct {
		hosts []emulator.Host
		ports float64 // of the host that has the fewest
	}{
		"eight":           {portsPerGPU(8).With(emulator.StoragePorts).Times(2), 8},
		"three":           {portsPerGPU(3).Times(2), 3},
		"subnet per port": {portsPerGPU(4).With(subnetPerPort).Times(2), 4},
		"two per rank":    {twoGPUs.Times(2), 4},
		"no GPU":          {noGPU.Times(2), 4},
		"two and three":   {[]emulator.Host{portsPerGPU(2), portsPerGPU(3)}, 2},
		"one and four":    {[]emulator.Host{portsPerGPU(1), portsPerGPU(4)}, 1},
	}
	steps := []step{
		{Op: allReduce, Bytes: 128 << 10}, // also opens the connections
		{Op: allReduce, Bytes: 8 << 20, Once: true},
		{Op: broadcast, Bytes: 3 << 20, Root: 1, Unregistered: true, Once: true},
		{Op: allToAll, Bytes: 3 << 20, OnHost: []int{0}, Once: true},
		{Op: allReduce, Bytes: 1 << 20, Type: reduce.BF16, Once: true},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			cluster := emulator.New(t, c.hosts...)
			r := run(t, cluster, steps...)
			assert.Empty(t, r.warnings())
			assert.InEpsilon(t, 1/c.ports, r.steps[1].busiestNIC(), slack-1)

			small := r.steps[0].total().NIC
			assert.Equal(t, len(cluster.Places()), countPositive(small.Sent[:]), "ports that a small call uses")
		})
	}
}

func countPositive(values []int64) int {
	n := 0
	for _, v := range values {
		if v > 0 {
			n++
		}
	}
	return n
}

// TestSeveralPortsWithLowMemlock checks that a rank whose locked memory limit is low uses one port, also
// with a peer that uses four.
func TestSeveralPortsWithLowMemlock(t *testing.T) {
	c := emulator.New(t, portsPerGPU(4).Times(2)...)
	const limitRank1 = `[ $RINGO_RANK = 0 ] && exec "$@"; ulimit -l 1024; exec setpriv --bounding-set -ipc_lock "$@"`
	r := await(t, c.Start(t, nil, "sh", "-c", limitRank1, "-", emulator.Command("arbench"), "--sizes", "4M", "-n", "1", "-w", "0"))
	r.requireSuccess(t)

	assert.Contains(t, r.outputs[1], "the locked memory limit is too low to use all rails")
	limited := c.Counters(t, 1).NIC
	assert.Equal(t, 1, countPositive(limited.Sent[:]), "ports of the limited rank")
}

// TestGPUDirectFaults checks that a job whose NICs cannot access the GPUs gets correct results over RDMA,
// and one warning.
func TestGPUDirectFaults(t *testing.T) {
	cases := map[string]struct {
		fault emulator.GPUDirect
		cause cause.Code
		text  string
	}{
		"unsupported":  {emulator.GPUDirectUnsupported, cause.GPUDirectRefused, "nvidia-peermem"},
		"fails":        {emulator.GPUDirectFails, cause.GPUDirectCorrupt, "ACS or an IOMMU: mlx5_0:1 cannot read from"},
		"reads zeros":  {emulator.GPUDirectReadsZeros, cause.GPUDirectCorrupt, "ACS or an IOMMU: mlx5_0:1 cannot read from"},
		"loses writes": {emulator.GPUDirectLosesWrites, cause.GPUDirectCorrupt, "ACS or an IOMMU: mlx5_0:1 cannot write to"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			hosts := emulator.DGXH100(2).With(emulator.GPUDirectFault(c.fault)).Times(2)
			r := run(t, emulator.New(t, hosts...), throughRecovery...)
			assertTransport(t, r, "shm+verbs")
			assert.Contains(t, requireOneWarning(t, r, c.cause), c.text)

			for i, o := range r.steps {
				assert.Zero(t, o.total().NIC.GPUBytes, "step %d", i)
				for _, rank := range o {
					require.NotNil(t, rank.Info.GPUDirectError, "step %d", i)
					assert.Equal(t, string(c.cause), rank.Info.GPUDirectError.Cause, "step %d", i)
				}
			}
		})
	}
}

// TestGPUDirectFaultWithoutDevice checks that a GPU that Join does not know of is tested on first use.
func TestGPUDirectFaultWithoutDevice(t *testing.T) {
	host := emulator.DGXH100(2).With(emulator.Setenv(omitDevice + "=1"))
	c := emulator.New(t, host, host.With(emulator.GPUDirectFault(emulator.GPUDirectLosesWrites)))
	r := run(t, c, throughRecovery...)

	assert.Len(t, r.warnings(), 2, "one for each rank of the second host")
	assert.Len(t, warningsOf(r, cause.GPUDirectCorrupt), 2)
}

// TestDoctorNamesGPUDirectFault checks that the outcome of the pattern test reaches the report.
func TestDoctorNamesGPUDirectFault(t *testing.T) {
	host := emulator.DGXH100(1)
	c := emulator.New(t, host, host.With(emulator.GPUDirectFault(emulator.GPUDirectFails)))
	r := runCommand(t, c, "ringo", "doctor", "-e", "128K", "-J", "/dev/null")

	assert.Equal(t, 1, r.statuses[0])
	assert.Regexp(t, `PROBLEM.*pattern test failed`, r.outputs[0])
}

// TestNoCommonRail checks that the warning about the fallback to TCP names the ports that are down.
func TestNoCommonRail(t *testing.T) {
	host := emulator.RoCERails(2)
	c := emulator.New(t, host.With(emulator.PortDown(0)), host.With(emulator.PortDown(1)))
	r := run(t, c, step{Op: allReduce, Bytes: 1 << 20})

	require.Len(t, r.warnings(), 1)
	for port := range 2 {
		assert.Contains(t, r.warnings()[0], emulator.DeviceName(port)+":1 (port state is DOWN")
	}
}

// TestLateFallbackToStaging lets the scratch memory for GPUDirect RDMA fail. The buffers are registered by
// then, so the NIC still writes to them, and those writes need flushes.
func TestLateFallbackToStaging(t *testing.T) {
	const scratchAllocation = "4" // counting from the start of the process
	host := emulator.DGXH100(2).With(emulator.Setenv("RINGO_TEST_CUDA_FAIL=cuMemAlloc:" + scratchAllocation + ":2"))
	r := run(t, emulator.New(t, host.Times(2)...), step{Op: allReduce, Bytes: 2 << 20})

	assert.Equal(t, "staged", r.steps[0][0].Info.GPU.Path)
	assert.NotEmpty(t, warningsOf(r, cause.GPUMemory))
}
