package placement_test

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/placement"
)

// costsOf applies n to 2 domains of the third level, each with 2 of the second, each with 8 nodes. It
// lists the GB/s of the four levels, with a question mark if assumed, and the fields of the assumptions.
func costsOf(t *testing.T, n placement.Network, second string) (rates, assumed string) {
	levels := []placement.Level{{Name: "node"}, {Name: second}, {Name: "block"}, {Name: "cluster"}}
	var nodes []placement.Node
	for i := range 32 {
		nodes = append(nodes, placement.Node{Name: fmt.Sprint("n", i), Location: fmt.Sprintf("b%d/r%d", i/16, i/8%2), Slots: 8})
	}

	assumptions, err := n.SetCosts(levels, nodes)
	require.NoError(t, err)
	_, err = placement.NewTopology(levels, nodes)
	require.NoError(t, err)

	for _, l := range levels {
		rates += fmt.Sprint(" ", l.GBPerS)
		if l.Assumed {
			rates += "?"
		}
	}
	for _, a := range assumptions {
		assumed += " " + a.Field
	}
	return strings.TrimSpace(rates), strings.TrimSpace(assumed)
}

func TestSetCosts(t *testing.T) {
	node := placement.Level{Name: "node", GBPerS: 100}
	rack := placement.Level{Name: "rack", GBPerS: 1}
	cases := []struct {
		name           string
		network        placement.Network
		rates, assumed string
	}{
		{
			name:    "defaults",
			rates:   "10? 1.25? 5? 10?",
			assumed: "NICGbits NICs Oversubscription Oversubscription NodeGbits LatencyUS",
		},
		{
			name:    "uplinks follow the NICs",
			network: placement.Network{NICGbits: 400, NICs: 2},
			rates:   "50? 50 400? 800?",
			assumed: "Oversubscription Oversubscription NodeGbits LatencyUS",
		},
		{
			name:    "all stated",
			network: placement.Network{NICGbits: 8, NICs: 1, NodeGbits: 800, LatencyUS: 1, Oversubscription: []float64{4, 16}},
			rates:   "100 1 2 1",
		},
		{
			name:    "the profile measured the uplinks of racks only",
			network: placement.Network{Measured: []placement.Level{node, rack, {Name: "cluster", GBPerS: 3}}},
			rates:   "100 1 3 8?",
			assumed: "Oversubscription",
		},
		{
			name:    "the profile had no uplink to measure",
			network: placement.Network{Measured: []placement.Level{node, rack, {Name: "cluster", GBPerS: 1, Assumed: true}}},
			rates:   "100 1 4? 8?",
			assumed: "Oversubscription Oversubscription",
		},
		{
			name:    "a field overrides the profile",
			network: placement.Network{Measured: []placement.Level{node, rack, {GBPerS: 3}, {GBPerS: 5}}, Oversubscription: []float64{1}},
			rates:   "100 1 8 16",
		},
	}
	for _, c := range cases {
		rates, assumed := costsOf(t, c.network, "rack")
		assert.Equal(t, c.rates, rates, c.name)
		assert.Equal(t, c.assumed, assumed, c.name)
	}

	rates, _ := costsOf(t, placement.Network{Measured: []placement.Level{node, rack}}, "accelerator")
	assert.Equal(t, "100 900? 1 8?", rates, "the NICs follow the NVLink domains")
}

func TestInvalidNetworks(t *testing.T) {
	for _, n := range []placement.Network{
		{NICGbits: math.NaN()},
		{NICs: -1},
		{Oversubscription: []float64{2, 0.5}},
		{Measured: []placement.Level{{Name: "node"}}},
	} {
		_, err := n.SetCosts([]placement.Level{{Name: "node"}, {Name: "cluster"}}, nil)
		assert.Error(t, err, "%+v", n)
	}
}
