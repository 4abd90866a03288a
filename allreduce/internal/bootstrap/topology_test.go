package bootstrap

import (
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/transport"
)

// TestSelectTransports checks which transport provides shared memory and how ranks are grouped into
// hosts: by shared memory, then by machine, then by host name.
func TestSelectTransports(t *testing.T) {
	ranks := func(names []string, localities ...map[string]string) (ms []member) {
		for i, p := range localities {
			m := member{Member: &membership.Member{Host: []string{"a", "a", "b", "b"}[i]}, Machine: p["one"]}
			for _, n := range names {
				m.Transports = append(m.Transports, endpoint{Name: n, Addr: "somewhere", Locality: p[n]})
			}
			ms = append(ms, m)
		}
		return ms
	}
	x, y := map[string]string{"one": "x", "two": "z"}, map[string]string{"one": "y", "two": "z"}
	for name, c := range map[string]struct {
		ms      []member
		memory  string
		perHost []int
	}{
		"second connects more": {ranks([]string{"one", "two", "net"}, x, x, y, y), "two", []int{4}},
		"both connect all":     {ranks([]string{"one", "two", "net"}, x, x), "one", []int{2}},
		"first connects more":  {ranks([]string{"two", "one", "net"}, x, x, y, y), "two", []int{4}},
		"no shared memory":     {ranks([]string{"net"}, nil, nil, nil), "", []int{2, 1}},
		"one rank per host":    {ranks([]string{"one", "net"}, x, y), "", []int{1, 1}},
	} {
		l, err := selectTransports(c.ms)
		if err != nil || l.memory != c.memory || !reflect.DeepEqual(l.ranksPerHost(), c.perHost) {
			t.Errorf("%s: %+v, %v; want %q and %v", name, l, err, c.memory, c.perHost)
		}
	}
}

// groupAt returns an unconnected group with the given hosts and locations and its default ring
// order.
func groupAt(hosts, locations []string, p *calibration.Profile) *Mesh {
	g := &Mesh{Profile: p}
	for rank, host := range hosts {
		g.members = append(g.members, member{Member: &membership.Member{Host: host}, Location: locations[rank]})
	}
	g.orderRing()
	return g
}

// TestRingOrderFollowsTopology checks that the ring leaves each rack and host once, regardless of
// how the ranks are numbered.
func TestRingOrderFollowsTopology(t *testing.T) {
	hosts := []string{"a", "b", "c", "d", "a", "b", "c", "d"}
	none := make([]string, len(hosts))
	assert.Equal(t, []int{0, 4, 1, 5, 2, 6, 3, 7}, groupAt(hosts, none, calibration.Default()).RingOrder, "host names only")
	locations := []string{"rack=r1/node=a", "rack=r2/node=b", "rack=r1/node=c", "rack=r2/node=d", "rack=r1/node=a",
		"rack=r2/node=b", "", "node=d"}
	assert.Equal(t, []int{0, 4, 2, 6, 1, 5, 3, 7}, groupAt(hosts, locations, calibration.Default()).RingOrder)

	measured := calibration.Default()
	var err error
	measured.Topology, err = placement.NewTopology([]placement.Level{{Name: "node", GBPerS: 10}, {Name: "rack", GBPerS: 1},
		{Name: "cluster", GBPerS: 0.1}},
		[]placement.Node{
			{Name: "a", Location: "r1"}, {Name: "b", Location: "r2"}, {Name: "c", Location: "r1"}, {Name: "d", Location: "r2"},
		})
	require.NoError(t, err)
	nodes := func(g *Mesh) placement.Placement { return measuredNodes(measured.Topology, g.members, g.Locations) }
	g := groupAt(hosts, none, measured)
	assert.Equal(t, []int{0, 4, 2, 6, 1, 5, 3, 7}, g.RingOrder, "racks from the profile")
	assert.Equal(t, placement.Placement{0, 1, 2, 3, 0, 1, 2, 3}, nodes(g))
	assert.Equal(t, placement.Placement{0, 2}, nodes(groupAt([]string{"pod1", "pod2"}, []string{"node=a", "rack=r1/node=c"},
		measured)), "pod names differ from node names")
	assert.Nil(t, nodes(groupAt([]string{"a", "z"}, none[:2], measured)))
	pods := []string{"zone=z/node=a", "zone=z/node=b", "zone=z/node=c", "zone=z/node=d"}
	assert.Equal(t, []int{0, 2, 1, 3}, groupAt([]string{"p0", "p1", "p2", "p3"}, pods, measured).RingOrder,
		"the profile is more detailed than the locations")
	assert.Nil(t, groupAt([]string{"a", "a", "b"}, none[:3], measured).RingOrder, "rank order is already optimal")

	given := &Mesh{Profile: calibration.Default(), cfg: Config{RingOrder: []int{1, 0}}}
	given.orderRing()
	assert.Equal(t, []int{1, 0}, given.RingOrder)
}

func sampleMember() member {
	return member{WireVersion: 2, Settings: "a=b\nc=d", Machine: "m", Location: "r/n",
		Transports: []endpoint{{"shm", "x", "y", ""}, {"tcp", "10.0.0.1:5", "", "{}"}}, Profile: calibration.Default(),
		Unavailable: []openFailure{{"verbs", "no device", true}, {}}}
}

// TestMemberRecord checks that every field survives encoding and decoding.
func TestMemberRecord(t *testing.T) {
	m, got := sampleMember(), member{}
	for i := 1; i < reflect.TypeFor[member]().NumField(); i++ { // the first is not encoded
		require.False(t, reflect.ValueOf(m).Field(i).IsZero(), "sampleMember does not set field %d", i)
	}
	require.NoError(t, got.decode(string(m.encode())))
	assert.Equal(t, m, got)
	m = member{Machine: "m"}
	require.NoError(t, got.decode(string(m.encode())))
	assert.Equal(t, m, got)
}

func FuzzMemberRecord(f *testing.F) {
	m := sampleMember()
	f.Add(m.encode())
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, b []byte) {
		var m, again member
		if m.decode(string(b)) == nil {
			require.NoError(t, again.decode(string(m.encode())))
			assert.Equal(t, m, again)
		}
	})
}

func TestTopologyHasNICs(t *testing.T) {
	m := &Mesh{
		Generation: &membership.Generation{}, Profile: calibration.Default(),
		members: []member{{Machine: "a"}, {Machine: "a"}, {Machine: "a"}, {Machine: "b"}},
		NICs:    []transport.NIC{{Name: "x", Rate: 400}, {Name: "y", Rate: 100}, {Name: "x", Rate: 400}, {Name: "x"}},
	}
	q, _ := m.Topology()
	assert.Equal(t, []tuner.NIC{{ID: 0, PSPerByte: 20}, {ID: 1, PSPerByte: 80}, {ID: 0, PSPerByte: 20}, {ID: 3}}, q.NICs)
}
