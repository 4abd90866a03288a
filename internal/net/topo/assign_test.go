package topo

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/resave"
)

// fixture loads a topology. The files are written by hand and have 8 GPUs and 8 NICs of 400 Gbit/s. The
// first four of each are on NUMA node 0, and the others on node 1.
func fixture(t *testing.T, name string) *Topology {
	data, err := os.ReadFile("testdata/" + name + ".json")
	require.NoError(t, err)

	var topology Topology
	require.NoError(t, json.Unmarshal(data, &topology))
	return &topology
}

// assigned returns one digit per rank: the number in the device name of its NIC. For example, "45"
// means that rank 0 gets mlx5_4 and rank 1 gets mlx5_5.
func assigned(t *testing.T, topology *Topology, ranks []extension.Affinity) string {
	assignments, err := topology.Assign(ranks)
	require.NoError(t, err)

	numbers := ""
	for _, a := range assignments {
		numbers += strings.TrimPrefix(a.Port.Device, "mlx5_")
	}
	return numbers
}

// unbound returns n ranks that name neither a GPU nor a NUMA node.
func unbound(n int) []extension.Affinity { return make([]extension.Affinity, n) }

// bound returns one rank on each of the given NUMA nodes.
func bound(nodes ...int) []extension.Affinity {
	var ranks []extension.Affinity
	for _, node := range nodes {
		ranks = append(ranks, extension.Affinity{NUMA: []int{node}})
	}
	return ranks
}

// However the ranks are started, each GPU gets the same NIC, and no fast NIC stays idle.
func TestFixturesUseEightFastNICs(t *testing.T) {
	nicOfEachGPU := map[string]string{
		"switch-per-gpu":  "01234567",
		"slow-first-nic":  "12345678",
		"shared-switches": "01234567",
		"flat-vm":         "01234567",
		"subnet-per-rail": "01234567",
	}
	for name, want := range nicOfEachGPU {
		t.Run(name, func(t *testing.T) {
			host := fixture(t, name)
			assert.Equal(t, want, assigned(t, host, unbound(8)), "GPUs not named")
			assert.Equal(t, want, assigned(t, host, bound(0, 1, 0, 1, 0, 1, 0, 1)), "bound to alternating sockets")
			assert.Equal(t, want+want, assigned(t, host, unbound(16)), "two ranks per GPU")

			var named []extension.Affinity
			for _, gpu := range host.GPUs {
				named = append(named, extension.Affinity{GPU: gpu.Address})
			}
			for i := range named {
				assert.Equal(t, want[i:i+1], assigned(t, host, named[i:i+1]), "one container per GPU")
			}
			rotated := slices.Concat(named[3:], named[:3])
			assert.Equal(t, want[3:]+want[:3], assigned(t, host, rotated), "GPUs rotated")

			host.GPUs = nil
			assert.Equal(t, want, assigned(t, host, unbound(8)), "no GPUs")
		})
	}
}

func TestAssignByNUMANode(t *testing.T) {
	// GPUs 0 and 1 are on the other socket, so the ranks are not assumed to use them.
	host := fixture(t, "switch-per-gpu")
	assert.Equal(t, "45", assigned(t, host, bound(1, 1)), "part of a host")

	host.GPUs = nil
	assert.Equal(t, "04152637", assigned(t, host, bound(0, 1, 0, 1, 0, 1, 0, 1)), "alternating sockets")
	assert.Equal(t, "45674", assigned(t, host, bound(1, 1, 1, 1, 1)), "sharing a NIC is better than crossing sockets")
	mixed := slices.Concat(unbound(1), bound(0, 0, 0, 0))
	assert.Equal(t, "40123", assigned(t, host, mixed), "bound ranks choose first")

	host.NUMADistances = [][]int{{10, 12}, {12, 10}}
	assert.Equal(t, "45670", assigned(t, host, bound(1, 1, 1, 1, 1)), "two nodes of one socket")
}

func TestAssignIrregularHosts(t *testing.T) {
	host := fixture(t, "shared-switches")
	host.Ports[2].Unusable = "port state is DOWN"
	assert.Equal(t, "01334567", assigned(t, host, unbound(8)), "two GPUs share the remaining NIC of their switch")

	host = fixture(t, "slow-first-nic")
	host.Ports[0].Rate = 800
	assert.Equal(t, "12345678", assigned(t, host, unbound(8)), "one faster storage NIC")

	host = fixture(t, "subnet-per-rail")
	host.GPUs = nil
	host.Ports[0].Network = "10.9.10.0/24" // after 10.9.7.0/24 in natural order
	assert.Equal(t, "01234567", assigned(t, host, unbound(8)), "subnets do not affect the order")
}

// In the virtual machine, sysfs hides the switches. The file pairs the GPUs with the NICs in reverse order.
func TestTopologyFile(t *testing.T) {
	host := fixture(t, "flat-vm")
	firstGPU := host.GPUs[0].Address
	assert.ErrorContains(t, host.CheckGPUDirect(firstGPU, host.Ports[7], DistancePXB), "RINGO_NET_GDR_LEVEL=SYS")

	require.NoError(t, host.applyFile("testdata/flat-vm.xml"))

	assert.NoError(t, host.CheckGPUDirect(firstGPU, host.Ports[7], DistancePXB))
	assert.Equal(t, "76543210", assigned(t, host, unbound(8)))
}

func TestResavedTopologyFile(t *testing.T) {
	clean, err := os.ReadFile("testdata/flat-vm.xml")
	require.NoError(t, err)
	resave.Check(t, string(clean), parseTopologyFile)
}

// Every device in a file gets a location, so it shares a switch or a host bridge with itself.
func FuzzTopologyFile(f *testing.F) {
	f.Add([]byte(`<system><cpu numaid="1"><pci busid="a"><pci busid="B"><nic/></pci></pci></cpu></system>`))
	f.Fuzz(func(t *testing.T, data []byte) {
		devices, _ := parseTopologyFile(data)
		for _, d := range devices {
			assert.Contains(t, []Distance{DistancePIX, DistancePHB}, d.distance(d))
		}
	})
}

func TestConns(t *testing.T) {
	host := fixture(t, "shared-switches") // two GPUs and two NICs per switch
	railsOfConns := func(ranks []extension.Affinity, rank int) []int {
		assignment := host.Divide(host.Ports, ranks)[rank]
		var rails []int
		for index := range 4 {
			rails = append(rails, NewOffer(CrossNICSubnet, assignment, index).own)
		}
		return rails
	}
	assert.Equal(t, []int{3, 3, 3, 3}, railsOfConns(unbound(8), 3), "every port has a rank")
	assert.Equal(t, []int{1, 1, 1, 1}, railsOfConns(unbound(3), 1), "the spare ports are distant")
	assert.Equal(t, []int{2, 3, 2, 3}, railsOfConns(unbound(3), 2), "the other GPU of the switch has no rank")

	host.GPUs = nil
	assert.Equal(t, []int{0, 2, 4, 6}, railsOfConns(unbound(2), 0), "two ranks divide all ports")
	assert.Equal(t, []int{1, 3, 5, 7}, railsOfConns(unbound(2), 1), "two ranks divide all ports")
	assert.Equal(t, []int{4, 5, 6, 7}, railsOfConns(bound(0, 1), 1), "a bound rank stays on its socket")

	host.Ports[5].Unusable = "port state is DOWN"
	assert.Equal(t, []int{4, 6, 7, 4}, railsOfConns(bound(0, 1), 1), "a port is down")
}

// parseHost returns the offer of a rank and its rails by preference. host has one letter per rail, which
// names its network. The rank's own is in upper case, and a rail that is down is a hyphen. A space is a
// position without a rail.
func parseHost(policy CrossNIC, host string) (o Offer, order []int) {
	o.policy = policy
	for position, letter := range host {
		if letter == ' ' {
			continue
		}
		i := len(o.networks)
		o.positions = append(o.positions, byte(position))
		o.networks = append(o.networks, uint32(unicode.ToLower(letter)))
		if letter == '-' {
			o.networks[i] = noNetwork
		}
		if unicode.IsUpper(letter) {
			o.own = i
		}
	}

	for i := range o.networks {
		order = append(order, (o.own+i)%len(o.networks))
	}
	return o, order
}

func TestSelectRail(t *testing.T) {
	tests := map[string]struct {
		policy           CrossNIC // of the leader
		leader, follower string   // see parseHost
		want             [2]int   // the rails of the leader and the follower
	}{
		"one subnet":                {policy: CrossNICSubnet, leader: "Aaa", follower: "aaA", want: [2]int{0, 2}},
		"same rail":                 {policy: CrossNICSubnet, leader: "aBc", follower: "aBc", want: [2]int{1, 1}},
		"subnet per rail":           {policy: CrossNICSubnet, leader: "aBc", follower: "abC", want: [2]int{1, 1}},
		"follower lacks a rail":     {policy: CrossNICSubnet, leader: "aBc", follower: "aC", want: [2]int{2, 1}},
		"both lack a rail":          {policy: CrossNICSubnet, leader: "Ac", follower: "Bc", want: [2]int{1, 1}},
		"two planes":                {policy: CrossNICSubnet, leader: "aBab", follower: "abAb", want: [2]int{1, 3}},
		"subnet per port":           {policy: CrossNICSubnet, leader: "aBc", follower: "deF", want: [2]int{1, 1}},
		"subnet per rack":           {policy: CrossNICSubnet, leader: "aAa", follower: "bbB", want: [2]int{1, 2}},
		"nothing in common":         {policy: CrossNICSubnet, leader: "abC", follower: "   D", want: [2]int{2, 0}},
		"subnet per port, fewer":    {policy: CrossNICSubnet, leader: "abC", follower: " D", want: [2]int{1, 0}},
		"subnet per port, parts":    {policy: CrossNICSubnet, leader: "aB", follower: " Cd", want: [2]int{1, 0}},
		"two planes per rack":       {policy: CrossNICSubnet, leader: "aAbb", follower: "Ccdd", want: [2]int{1, 1}},
		"isolated, parts":           {policy: CrossNICNever, leader: "Aa", follower: " aA", want: [2]int{1, 0}},
		"routed rails":              {policy: CrossNICAlways, leader: "aBc", follower: "abC", want: [2]int{1, 2}},
		"isolated with equal names": {policy: CrossNICNever, leader: "aAa", follower: "aaA", want: [2]int{1, 1}},
		"isolated, follower's down": {policy: CrossNICNever, leader: "aAa", follower: "a-A", want: [2]int{2, 2}},
		"isolated, leader's down":   {policy: CrossNICNever, leader: "a-A", follower: "aAa", want: [2]int{2, 2}},
		"isolated, both are down":   {policy: CrossNICNever, leader: "A-a", follower: "-Aa", want: [2]int{2, 2}},
		"subnet per port, one down": {policy: CrossNICSubnet, leader: "aBc", follower: "d-F", want: [2]int{2, 2}},
		"down is not in common":     {policy: CrossNICSubnet, leader: "-Aa", follower: "-bB", want: [2]int{1, 2}},
		"isolated and renumbered":   {policy: CrossNICNever, leader: "aB", follower: "bC", want: [2]int{1, 0}},
	}
	for name, test := range tests {
		leader, leaderOrder := parseHost(test.policy, test.leader)
		follower, followerOrder := parseHost(CrossNICSubnet, test.follower) // this policy must not matter

		leaderRail := SelectRail(leader, follower, true, leaderOrder)
		followerRail := SelectRail(follower, leader, false, followerOrder)
		assert.Equal(t, test.want, [2]int{leaderRail, followerRail}, name)
	}
}

// An offer that parses must encode to the same bytes, and must not select a rail that does not exist or is down.
func FuzzOffer(f *testing.F) {
	local := Offer{policy: CrossNICSubnet, own: 1, networks: []uint32{7, 8, noNetwork}, positions: []byte{0, 1, 3}}
	order := []int{1, 0, 2}
	f.Add(local.Encode(), false)

	f.Fuzz(func(t *testing.T, data []byte, leads bool) {
		remote, err := ParseOffer(data)
		if err != nil {
			return
		}
		assert.Equal(t, data, remote.Encode())
		assert.Contains(t, []int{0, 1}, SelectRail(local, remote, leads, order))
	})
}
