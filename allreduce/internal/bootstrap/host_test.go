package bootstrap

import (
	"fmt"
	"math/bits"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// on returns the allowance of a rank that may run on CPUs first to last.
func on(first, last int, quotas ...hostinfo.Quota) hostinfo.Allowance {
	a := hostinfo.Allowance{Quotas: quotas}
	for cpu := first; cpu <= last; cpu++ {
		a.Mask.Add(cpu)
	}
	return a
}

func quota(id string, cpus float64) hostinfo.Quota {
	return hostinfo.Quota{ID: id, MilliCPUs: int(cpus * hostinfo.WholeCPU)}
}

func TestShareCPUs(t *testing.T) {
	type ranks = []hostinfo.Allowance
	tests := []struct {
		name  string
		ranks ranks
		cpus  int
		homes []int // of the ranks that have one
	}{
		{name: "spare CPUs", ranks: ranks{on(0, 63), on(0, 63)}, cpus: 2},
		{name: "exact fit", ranks: ranks{on(4, 5), on(4, 5)}, cpus: 2, homes: []int{4, 5}},
		{name: "too many ranks", ranks: slices.Repeat(ranks{on(0, 255)}, 1023), cpus: 256},
		{name: "two ranks for each CPU", ranks: slices.Repeat(ranks{on(4, 5)}, 4), cpus: 2, homes: []int{4, 4, 5, 5}},
		{name: "too many ranks with different masks", ranks: ranks{on(0, 1), on(0, 1), on(0, 1), on(0, 0)}, cpus: 2},
		{name: "each bound to its own CPU", ranks: ranks{on(0, 0), on(1, 1)}, cpus: 2},
		{name: "two bound to one CPU", ranks: ranks{on(7, 7), on(7, 7), on(0, 63)}, cpus: 2},
		{name: "bound to sockets", ranks: ranks{on(0, 1), on(2, 3), on(0, 1), on(2, 3)}, cpus: 4, homes: []int{0, 2, 1, 3}},
		{name: "overlapping masks", ranks: ranks{on(1, 2), on(0, 1), on(0, 0)}, cpus: 3, homes: []int{2, 1}},
		{name: "shared quota", ranks: slices.Repeat(ranks{on(0, 63, quota("a", 2.5))}, 3), cpus: 2},
		{name: "sufficient quota", ranks: slices.Repeat(ranks{on(0, 63, quota("a", 3))}, 3), cpus: 3},
		{name: "separate quotas", ranks: ranks{on(0, 63, quota("a", 1)), on(0, 63, quota("b", 1))}, cpus: 2},
		{name: "quota of a common ancestor", cpus: 1, ranks: ranks{
			on(0, 63, quota("a", 1), quota("pod", 1.5)), on(0, 63, quota("b", 1), quota("pod", 1.5)),
		}},
		{name: "quota below one CPU", ranks: ranks{on(0, 63, quota("a", 0.5)), on(0, 63, quota("b", 8))}, cpus: 1},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			var homes []int
			for self := range min(len(test.ranks), 4) {
				host := shareCPUs(test.ranks, self)
				assert.Equal(t, len(test.ranks), host.Ranks)
				assert.Equal(t, test.cpus, host.CPUs)
				if host.HasHomeCPU {
					homes = append(homes, host.HomeCPU)
				}
			}
			assert.Equal(t, test.homes, homes)
		})
	}
}

func TestYieldSuffices(t *testing.T) {
	in := func(group string, quotas ...hostinfo.Quota) hostinfo.Allowance {
		a := on(0, 1, quotas...)
		a.Group = group
		return a
	}
	type ranks = []hostinfo.Allowance
	tests := []struct {
		name  string
		ranks ranks
		want  bool
	}{
		{"one group", slices.Repeat(ranks{in("a")}, 8), true},
		{"one rank in another group", ranks{in("a"), in("a"), in("b")}, false},
		{"unknown groups", slices.Repeat(ranks{in("")}, 8), false},
		{"quota above the CPUs", slices.Repeat(ranks{in("a", quota("q", 4))}, 8), true},
		{"quota below the CPUs", slices.Repeat(ranks{in("a", quota("q", 1.5))}, 8), false},
	}
	for _, test := range tests {
		for self := range test.ranks {
			assert.Equal(t, test.want, shareCPUs(test.ranks, self).YieldSuffices, "%s, rank %d", test.name, self)
		}
	}
}

// TestShareCPUsIsMaximal checks all masks of four ranks on four CPUs. By Hall's theorem, as many ranks
// lack a CPU as some set of ranks has more members than CPUs.
func TestShareCPUsIsMaximal(t *testing.T) {
	testenv.Long(t)
	const size = 4
	for packed := range 1 << (size * size) {
		var ranks []hostinfo.Allowance
		for rank := range size {
			mask := packed >> (size * rank) % (1 << size)
			ranks = append(ranks, hostinfo.Allowance{Mask: hostinfo.CPUSet{byte(mask)}})
		}

		shortage := 0
		for set := range uint8(1 << size) {
			var union uint8
			for rank := range size {
				if set&(1<<rank) != 0 {
					union |= ranks[rank].Mask[0]
				}
			}
			shortage = max(shortage, bits.OnesCount8(set)-bits.OnesCount8(union))
		}
		if got := shareCPUs(ranks, 0).CPUs; got != size-shortage {
			t.Fatalf("masks %04x: %d ranks have a CPU, want %d", packed, got, size-shortage)
		}
	}
}

// memberOn returns the record of a running rank on the named machine.
func memberOn(kernel string, launchRank int, a hostinfo.Allowance) member {
	return member{
		Member:  &membership.Member{LaunchRank: launchRank, PID: os.Getpid()},
		Machine: fmt.Sprint("container", launchRank),
		CPUs:    cpuReport{Kernel: kernel, Allowance: a},
	}
}

// described returns the connections of members[0] in a group that inherits cfg.
func described(cfg Config, members ...member) *Connections {
	cs := &Connections{Generation: &membership.Generation{}, cfg: cfg}
	cs.describeHost(members)
	return cs
}

func TestHostCountsOnlyItsOwnRanks(t *testing.T) {
	var members []member
	for rank := range 256 {
		members = append(members, memberOn(fmt.Sprint("machine", rank%32), rank, on(0, 63)))
	}
	assert.Equal(t, transport.Host{Ranks: 8, CPUs: 8, SpareCPUs: 7}, described(Config{}, members...).Host)
}

func TestHostIncludesRanksOutsideTheGroup(t *testing.T) {
	self := memberOn("a", 0, on(0, 0))
	rival := memberOn("a", 1, on(0, 0))
	crowded := transport.Host{Ranks: 2, CPUs: 1}
	alone := transport.Host{Ranks: 1, CPUs: 1}

	parent := described(Config{}, self, rival)
	assert.Equal(t, crowded, parent.Host)
	assert.Equal(t, alone, described(parent.cfg, self, memberOn("b", 1, on(0, 0))).Host, "replaced on another machine")
	assert.Equal(t, crowded, described(parent.cfg, self, rival).Host, "replaced on this machine")
	child := described(parent.cfg, self)
	assert.Equal(t, crowded, child.Host, "subgroup")
	assert.Equal(t, crowded, described(child.cfg, self).Host, "subgroup of a subgroup")
}

func TestHostOmitsExitedRanks(t *testing.T) {
	if hostinfo.PIDNamespace() == "" {
		testenv.Missing(t, "procfs", "the PID namespace is unknown")
	}
	process := exec.CommandContext(t.Context(), "true")
	require.NoError(t, process.Run())
	self := memberOn("a", 0, on(0, 0))
	rival := memberOn("a", 1, on(0, 0))
	rival.PID = process.Process.Pid

	parent := described(Config{}, self, rival)
	assert.False(t, described(parent.cfg, self).Host.Oversubscribed())

	rival.PIDNamespace = "other"
	parent = described(Config{}, self, rival)
	assert.True(t, described(parent.cfg, self).Host.Oversubscribed(), "the PID means nothing in this namespace")
}
