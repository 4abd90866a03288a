package bootstrap

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/transport"
)

// localities holds a rank's locality on each shared-memory transport.
type localities map[string]string

// membersWith returns up to four members that all have the named transports. Ranks 0 and 1 have the host
// name "a", and the others "b". The locality on transport "one" is also the machine.
func membersWith(transports []string, ranks ...localities) []member {
	hosts := []string{"a", "a", "b", "b"}
	var members []member
	for rank, locality := range ranks {
		m := member{Member: &membership.Member{Host: hosts[rank], LaunchRank: rank}, Machine: locality["one"]}
		for _, name := range transports {
			m.Transports = append(m.Transports, endpoint{Name: name, Addr: "somewhere", Locality: locality[name]})
		}
		members = append(members, m)
	}
	return members
}

// TestSelectTransports checks which transport provides shared memory and how ranks are grouped into
// hosts: by shared memory, or else by machine, but never by host name.
func TestSelectTransports(t *testing.T) {
	// Transport "one" separates x from y, and "two" joins them.
	x := localities{"one": "x", "two": "z"}
	y := localities{"one": "y", "two": "z"}

	for name, c := range map[string]struct {
		members []member
		memory  string
		perHost []int
	}{
		"second connects more": {membersWith([]string{"one", "two", "net"}, x, x, y, y), "two", []int{4}},
		"both connect all":     {membersWith([]string{"one", "two", "net"}, x, x), "one", []int{2}},
		"first connects more":  {membersWith([]string{"two", "one", "net"}, x, x, y, y), "two", []int{4}},
		"no shared memory":     {membersWith([]string{"net"}, x, y, y), "", []int{1, 2}},
		"one rank per host":    {membersWith([]string{"one", "net"}, x, y), "", []int{1, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			links, err := selectTransports(c.members)
			require.NoError(t, err)
			assert.Equal(t, c.memory, links.memory)
			assert.Equal(t, c.perHost, links.ranksPerHost())
		})
	}
}

// connectionsAt returns unopened Connections with the given hosts and locations and its default ring order. If
// locations is nil, no rank knows its location.
func connectionsAt(hosts, locations []string, profile *calibration.Profile) *Connections {
	if locations == nil {
		locations = make([]string, len(hosts))
	}
	cs := &Connections{Profile: profile}
	for rank, host := range hosts {
		cs.members = append(cs.members, member{Member: &membership.Member{Host: host}, Machine: host, Location: locations[rank]})
	}
	cs.orderRing()
	return cs
}

// roundRobinHosts places rank r and rank r+4 on the same host.
var roundRobinHosts = []string{"a", "b", "c", "d", "a", "b", "c", "d"}

// twoRackProfile returns a measured profile with nodes a and c in rack r1, and b and d in rack r2.
func twoRackProfile(t *testing.T) *calibration.Profile {
	levels := []placement.Level{
		{Name: "node", GBPerS: 10},
		{Name: "rack", GBPerS: 1},
		{Name: "cluster", GBPerS: 0.1},
	}
	nodes := []placement.Node{
		{Name: "a", Location: "r1"},
		{Name: "b", Location: "r2"},
		{Name: "c", Location: "r1"},
		{Name: "d", Location: "r2"},
	}
	topology, err := placement.NewTopology(levels, nodes)
	require.NoError(t, err)

	profile := calibration.Default()
	profile.Topology = topology
	return profile
}

// TestRingOrderFollowsTopology checks that the ring leaves each rack and host once, regardless of
// how the ranks are numbered.
func TestRingOrderFollowsTopology(t *testing.T) {
	cs := connectionsAt(roundRobinHosts, nil, calibration.Default())
	assert.Equal(t, []int{0, 4, 1, 5, 2, 6, 3, 7}, cs.RingOrder, "host names only")

	// Ranks 6 and 7 do not know their racks, and learn them from ranks 2 and 3.
	locations := []string{
		"rack=r1/node=a", "rack=r2/node=b", "rack=r1/node=c", "rack=r2/node=d",
		"rack=r1/node=a", "rack=r2/node=b", "", "node=d",
	}
	cs = connectionsAt(roundRobinHosts, locations, calibration.Default())
	assert.Equal(t, []int{0, 4, 2, 6, 1, 5, 3, 7}, cs.RingOrder, "racks from the locations")

	measured := twoRackProfile(t)
	cs = connectionsAt(roundRobinHosts, nil, measured)
	assert.Equal(t, []int{0, 4, 2, 6, 1, 5, 3, 7}, cs.RingOrder, "racks from the profile")

	pods := []string{"p0", "p1", "p2", "p3"}
	cs = connectionsAt(pods, []string{"zone=z/node=a", "zone=z/node=b", "zone=z/node=c", "zone=z/node=d"}, measured)
	assert.Equal(t, []int{0, 2, 1, 3}, cs.RingOrder, "the profile is more detailed than the locations")

	cs = connectionsAt([]string{"a", "a", "b"}, nil, measured)
	assert.Nil(t, cs.RingOrder, "rank order is already optimal")

	cs = &Connections{Profile: calibration.Default(), cfg: Config{RingOrder: []int{1, 0}}}
	cs.orderRing()
	assert.Equal(t, []int{1, 0}, cs.RingOrder, "the configured order")
}

// TestRingOrderFollowsMeasuredSites draws jobs on the hosts of a profile and on others, in any order and with any
// number of ranks on each.
func TestRingOrderFollowsMeasuredSites(t *testing.T) {
	const numSites, measuredHosts, otherHosts = 3, 12, 3
	levels := []placement.Level{{Name: "node", GBPerS: 10}, {Name: "rack", GBPerS: 1}, {Name: "zone", GBPerS: 1}, {Name: "cluster", GBPerS: 1}}
	var nodes []placement.Node
	for host := range measuredHosts {
		location := fmt.Sprintf("site%d/rack%d", host%numSites, host%(2*numSites))
		nodes = append(nodes, placement.Node{Name: fmt.Sprint(host), Location: location})
	}
	profile := calibration.Default()
	var err error
	profile.Topology, err = placement.NewTopology(levels, nodes)
	require.NoError(t, err)

	rnd := testenv.Rand(t)
	for range 100 {
		var hosts, labels []string
		var siteOf, rackOf []int // the racks are those of labels that contradict the profile
		for range 1 + rnd.IntN(20) {
			host := rnd.IntN(measuredHosts + otherHosts)
			site := host % numSites
			if host >= measuredHosts {
				site = numSites
			}
			hosts = append(hosts, fmt.Sprint(host))
			siteOf = append(siteOf, site)
			rackOf = append(rackOf, host/4)
			labels = append(labels, fmt.Sprintf("rack=r%d/node=%d", host/4, host))
		}

		assertEnteredOnce(t, siteOf, connectionsAt(hosts, nil, profile).RingOrder)
		labeled := connectionsAt(hosts, labels, profile)
		assertEnteredOnce(t, rackOf, labeled.RingOrder)
		assert.Equal(t, labels, labeled.Locations)
	}
}

// assertEnteredOnce checks that the ring enters no domain twice. order is nil for rank order.
func assertEnteredOnce(t *testing.T, domainOf, order []int) {
	t.Helper()
	ring := slices.Clone(domainOf)
	for position, rank := range order {
		ring[position] = domainOf[rank]
	}

	visits := slices.Compact(ring)
	if len(visits) > 1 && visits[0] == visits[len(visits)-1] { // the ring closes
		visits = visits[1:]
	}
	assert.Len(t, visits, len(slices.Compact(slices.Sorted(slices.Values(domainOf)))))
}

func TestMeasuredNodes(t *testing.T) {
	measured := twoRackProfile(t)
	nodesOf := func(hosts, locations []string) placement.Placement {
		cs := connectionsAt(hosts, locations, measured)
		return measuredNodes(measured.Topology, cs.members, cs.Locations)
	}

	assert.Equal(t, placement.Placement{0, 1, 2, 3, 0, 1, 2, 3}, nodesOf(roundRobinHosts, nil))
	assert.Equal(t, placement.Placement{0, 2}, nodesOf([]string{"pod1", "pod2"}, []string{"node=a", "rack=r1/node=c"}),
		"pod names differ from node names")
	assert.Nil(t, nodesOf([]string{"a", "z"}, nil), "node z was not measured")
}

// sampleMember returns a record in which every encoded field is set.
func sampleMember() member {
	return member{
		WireVersion: wire.Version,
		HasGPU:      true,
		Settings:    "a=b\nc=d",
		Reported:    "verbs\nshm",
		Avoided:     0b110,
		Machine:     "m",
		Location:    "r/n",
		UserLabel:   "trainer",
		CPUs: cpuReport{
			Kernel:    "k",
			Online:    8,
			Allowance: hostinfo.Allowance{Mask: []byte{3}, Quotas: []hostinfo.Quota{{ID: "q", MilliCPUs: 1}}, Group: "g"},
		},
		Transports: []endpoint{
			{Name: "shm", Addr: "x", Locality: "y"},
			{Name: "tcp", Addr: "10.0.0.1:5", Affinity: "{}"},
		},
		Profile:     calibration.Default(),
		Unavailable: []openFailure{{Transport: "verbs", Cause: "no device", Absent: true}, {}},
	}
}

// TestMemberRecord checks that every field survives encoding and decoding.
func TestMemberRecord(t *testing.T) {
	full := sampleMember()
	fields := reflect.ValueOf(full)
	for i := 1; i < fields.NumField(); i++ { // the first is not encoded
		require.False(t, fields.Field(i).IsZero(), "sampleMember does not set field %d", i)
	}

	// The first two records have the same common part. Only the version of the last one is decoded.
	similar := sampleMember()
	similar.Transports[1].Addr = "10.0.0.1:6"
	similar.UserLabel = ""
	similar.CPUs.Allowance = hostinfo.Allowance{}
	want := []member{full, similar, {WireVersion: wire.Version, Machine: "m"}, {WireVersion: wire.Version + 1}}

	var parts []string
	for _, m := range want {
		common, own := m.encode()
		parts = append(parts, common, own)
	}
	require.Equal(t, parts[0], parts[2])

	got, err := decodeMembers(parts, nil)
	require.NoError(t, err)
	assert.Equal(t, want, got)
}

// FuzzMemberRecord checks that whatever decodes without an error survives another round trip.
func FuzzMemberRecord(f *testing.F) {
	sample := sampleMember()
	common, own := sample.encode()
	f.Add(common, own)
	f.Add("\x01", "")

	f.Fuzz(func(t *testing.T, common, own string) {
		first, err := decodeMembers([]string{common, own}, sample.Profile)
		if err != nil {
			return
		}
		common, own = first[0].encode()
		second, err := decodeMembers([]string{common, own}, sample.Profile)
		require.NoError(t, err)
		assert.Equal(t, first, second)
	})
}

// Ranks 0 and 2 share a NIC. That of rank 3 has the same name on another machine, and an unknown rate.
func TestTopologyHasNICs(t *testing.T) {
	cs := &Connections{
		Generation:  &membership.Generation{},
		Profile:     calibration.Default(),
		members:     []member{{Machine: "a"}, {Machine: "a"}, {Machine: "a"}, {Machine: "b"}},
		unboundNICs: []transport.NIC{{Name: "x", Rate: 400}, {Name: "y", Position: 1, Rate: 100}, {Name: "x", Rate: 400}, {Name: "x"}},
	}
	query, _ := cs.Topology()

	// A NIC's ID is the lowest rank that uses it. At 400 Gbit/s, a byte takes 20 ps.
	want := []tuner.NIC{{ID: 0, PSPerByte: 20}, {ID: 1, Rail: 1, PSPerByte: 80}, {ID: 0, PSPerByte: 20}, {ID: 3}}
	assert.Equal(t, want, query.NICs)
}

func TestTopologyHasNodesOfPods(t *testing.T) {
	locations := []string{"node=a", "node=b", "node=a"}
	cs := connectionsAt([]string{"pod-0", "pod-1", "pod-2"}, locations, calibration.Default())
	cs.Generation = &membership.Generation{}

	query, _ := cs.Topology()
	assert.Equal(t, locations, query.Locations)
}

func TestConnsBetween(t *testing.T) {
	connsByPorts := map[[2]int]int{{1, 1}: 1, {4, 4}: 4, {4, 1}: 4, {4, 2}: 4, {4, 3}: 3, {8, 3}: 6, {40, 5}: 15, {40, 40}: MaxConns}
	for ports, want := range connsByPorts {
		assert.Equal(t, want, connsBetween(ports[0], ports[1]), "ports %v", ports)
		assert.Equal(t, want, connsBetween(ports[1], ports[0]), "ports %v", ports)
	}
}

func TestLargeHostIsDivided(t *testing.T) {
	for ranks, want := range map[int][]int{64: {64}, 65: {32, 33}, 128: {64, 64}, 130: {43, 43, 44}} {
		members := make([]member, ranks)
		for rank := range members {
			members[rank] = member{
				Member:     &membership.Member{Host: "a"},
				Transports: []endpoint{{Name: "shm", Addr: "somewhere", Locality: "a"}},
			}
		}

		links, err := selectTransports(members)
		require.NoError(t, err)
		assert.Equal(t, want, links.ranksPerHost())
		assert.True(t, links.hostsConsecutive())
	}
}
