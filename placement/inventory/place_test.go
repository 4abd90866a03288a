package inventory

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
)

func mustParse(t *testing.T, text string) *Cluster {
	t.Helper()
	c, err := Parse(Options{}, File{Name: "file", Text: []byte(text)})
	require.NoError(t, err)
	return c
}

func mustSelect(t *testing.T, c *Cluster, d Demand) *Selection {
	t.Helper()
	s, err := c.Select(d)
	require.NoError(t, err)
	return s
}

// TestReserve checks that a reservation is visible to a demand that names the GPUs differently.
func TestReserve(t *testing.T) {
	const (
		slurm      = "NodeName=n Gres=gpu:a100:8"
		kubernetes = "{metadata: {name: n}, status: {allocatable: {nvidia.com/gpu: 8}}}"
		native     = `{"version":1,"levels":[{"name":"node","gb_per_s":1},{"name":"b","gb_per_s":1}],"nodes":[{"name":"n","slots":8}]}`
	)
	for _, test := range []struct{ text, first, second string }{
		{slurm, "gpu:a100", GPU},
		{slurm, GPU, "gpu:a100"},
		{slurm, "nvidia.com/gpu", GPU},
		{kubernetes, "nvidia.com/gpu", GPU},
		{kubernetes, GPU, "nvidia.com/gpu"},
		{native, CPU, GPU},
	} {
		c := mustParse(t, test.text)
		other := Demand{Resources: Resources{test.second: 1}}
		s := mustSelect(t, c, Demand{Ranks: 3, Resources: Resources{test.first: 3}})
		p, err := s.Place(&placement.Job{Ranks: 6})
		require.NoError(t, err, test)

		require.NoError(t, s.Reserve(p))
		require.ErrorContains(t, s.Reserve(p), "would have -6 of 6 slots free")
		assert.Equal(t, []int{0}, s.Free, test)
		assert.Equal(t, []int{2}, mustSelect(t, c, other).Free, test)

		require.NoError(t, s.Release(p))
		require.ErrorContains(t, s.Release(p), "would have 12 of 6 slots free")
		assert.Equal(t, []int{6}, s.Free, test)
		assert.Equal(t, []int{8}, mustSelect(t, c, other).Free, test)
	}
}

func TestPlaceErrors(t *testing.T) {
	c := mustParse(t, twoLeaves+"NodeName=n[1-2] Gres=gpu:a100:2")
	s := mustSelect(t, c, Demand{Ranks: 2, Resources: Resources{GPU: 2}})

	_, err := s.Place(&placement.Job{Ranks: 4})
	assert.Equal(t, &placement.CapacityError{Ranks: 4, Capacity: 2, Level: "rack"}, err, "no switch connects the leaves")
	_, err = s.Place(&placement.Job{Ranks: 1})
	require.ErrorContains(t, err, "want a multiple of Demand.Ranks (2)")

	_, err = c.Select(Demand{Resources: Resources{"gpu:h100": 1}})
	assert.Equal(t, &NoNodesError{Excluded: Reasons{"insufficient gpu:h100": 2}}, err)
}

func TestSlurmAllocation(t *testing.T) {
	const node = "NodeName=n CPUTot=32 RealMemory=65536 Gres=gpu:a100:8 AvailableFeatures=(null) Weight=1 Partitions=p\n" +
		"   AllocTRES=cpu=8,mem=1.50G,gres/gpu:a100=3\n"
	c := mustParse(t, node)
	assert.Equal(t, Resources{CPU: 8, Memory: 1.5 * (1 << 30), GPU: 3, "gpu:a100": 3}, c.Nodes[0].Used)
	assert.Empty(t, c.Nodes[0].Features)
	assert.Empty(t, c.Ignored)
}

func TestUnappliedInput(t *testing.T) {
	c := mustParse(t, twoLeaves+"TopologyPlugin=topology/none\nPriorityWeightAge=10\nSlurmctldHost=h\nNodeName=n[1-2] Weight=5\n"+
		"PartitionName=p Nodes=ALL MaxNodes=1 MaxTime=INFINITE State=UP\nPartitionName=a Nodes=n2 DefMemPerCPU=4000")
	assert.Equal(t, []string{"DefMemPerCPU", "MaxNodes", "PriorityWeightAge", "Weight"}, c.Ignored)
	assert.Contains(t, c.Warnings[0], "TopologyPlugin is topology/none, not topology/tree")
	assert.Equal(t, []string{"a", "p"}, c.Nodes[1].Partitions)

	c = mustParse(t, "TopologyPlugin=topology/block\nNodeName=n")
	assert.Contains(t, c.Warnings[0], "add topology.conf")
}

func TestOnlyUnusualSelectionIsIgnored(t *testing.T) {
	cases := map[string][]string{
		"SelectType=select/cons_tres":                nil,
		"SelectTypeParameters=CR_Core_Memory":        nil,
		"SelectTypeParameters=CR_CPU_MEMORY":         nil,
		"SelectType=select/linear":                   {"SelectType"},
		"SelectTypeParameters=CR_Core":               {"SelectTypeParameters"}, // Slurm does not count memory
		"SelectTypeParameters=CR_Core_Memory,CR_LLN": {"SelectTypeParameters"},
	}
	for line, want := range cases {
		assert.Equal(t, want, mustParse(t, line+"\nNodeName=n").Ignored, line)
	}
}

func TestConstraint(t *testing.T) {
	for text, want := range map[string]bool{
		"": true, "a": true, "c": false, "a&b": true, "a,c": false, "c|b": true,
		"a|b&c": false, "a|(b&c)": true, "(c|(a))&b": true,
	} {
		c, err := ParseConstraint(text)
		require.NoError(t, err, text)
		assert.Equal(t, want, c.Matches([]string{"a", "b"}), text)
	}

	for text, unsupported := range map[string]bool{"[a|b]": true, "a*2": true, "a|": false, "(a": false, "a)": false, "a b": false} {
		_, err := ParseConstraint(text)
		require.Error(t, err, text)
		assert.Equal(t, unsupported, errors.Is(err, errors.ErrUnsupported), text)
	}
}

// FuzzConstraint checks that a node with every feature that a constraint names satisfies it.
func FuzzConstraint(f *testing.F) {
	f.Add("a|(b&c),d")
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := ParseConstraint(text); err == nil {
			assert.True(t, c.Matches(constraintToken.FindAllString(text, -1)))
		}
	})
}
