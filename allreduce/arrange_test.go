package allreduce

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/placement"
)

// groupAt returns an unconnected group with the given hosts and locations and its default ring
// order.
func groupAt(hosts, locations []string, p *tuner.Profile) *Group {
	g := &Group{cfg: Config{Tuning: Tuning{Profile: p}}}
	for rank, host := range hosts {
		g.members = append(g.members, member{Host: host, Location: locations[rank]})
	}
	g.orderRing()
	return g
}

// TestRingOrderFollowsTopology checks that the ring leaves each rack and host once, regardless of
// how the ranks are numbered.
func TestRingOrderFollowsTopology(t *testing.T) {
	hosts := []string{"a", "b", "c", "d", "a", "b", "c", "d"}
	none := make([]string, len(hosts))
	assert.Equal(t, []int{0, 4, 1, 5, 2, 6, 3, 7}, groupAt(hosts, none, tuner.Default()).cfg.Tuning.RingOrder, "host names only")
	locations := []string{"rack=r1/node=a", "rack=r2/node=b", "rack=r1/node=c", "rack=r2/node=d", "rack=r1/node=a", "rack=r2/node=b", "", "node=d"}
	assert.Equal(t, []int{0, 4, 2, 6, 1, 5, 3, 7}, groupAt(hosts, locations, tuner.Default()).cfg.Tuning.RingOrder)

	measured := tuner.Default()
	var err error
	measured.Topology, err = placement.NewTopology([]placement.Level{{Name: "node", GBPerS: 10}, {Name: "rack", GBPerS: 1}, {Name: "cluster", GBPerS: 0.1}},
		[]placement.Node{{Name: "a", Location: "r1"}, {Name: "b", Location: "r2"}, {Name: "c", Location: "r1"}, {Name: "d", Location: "r2"}})
	require.NoError(t, err)
	nodes := func(g *Group) placement.Placement { return measuredNodes(measured.Topology, g.members, g.locations) }
	g := groupAt(hosts, none, measured)
	assert.Equal(t, []int{0, 4, 2, 6, 1, 5, 3, 7}, g.cfg.Tuning.RingOrder, "racks from the profile")
	assert.Equal(t, placement.Placement{0, 1, 2, 3, 0, 1, 2, 3}, nodes(g))
	assert.Equal(t, placement.Placement{0, 2}, nodes(groupAt([]string{"pod1", "pod2"}, []string{"node=a", "rack=r1/node=c"}, measured)), "pod names differ from node names")
	assert.Nil(t, nodes(groupAt([]string{"a", "z"}, none[:2], measured)))
	pods := []string{"zone=z/node=a", "zone=z/node=b", "zone=z/node=c", "zone=z/node=d"}
	assert.Equal(t, []int{0, 2, 1, 3}, groupAt([]string{"p0", "p1", "p2", "p3"}, pods, measured).cfg.Tuning.RingOrder, "the profile is more detailed than the locations")
	assert.Nil(t, groupAt([]string{"a", "a", "b"}, none[:3], measured).cfg.Tuning.RingOrder, "rank order is already optimal")

	given := &Group{cfg: Config{Tuning: Tuning{Profile: tuner.Default(), RingOrder: []int{1, 0}}}}
	given.orderRing()
	assert.Equal(t, []int{1, 0}, given.cfg.Tuning.RingOrder)
}
