package bootstrap

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

// splitLocations splits a list of locations at its spaces. A dash stands for an unknown location.
func splitLocations(list string) []string {
	return strings.Split(strings.ReplaceAll(list, "-", ""), " ")
}

func TestResolveLocations(t *testing.T) {
	for _, c := range []struct {
		name, hosts, reported string
		want                  string // "" if all ranks keep their locations
	}{
		{"racks with one name", "a b", "zone=a/rack=r1 zone=b/rack=r1", ""},
		{"nodes with one name", "a b", "zone=a/node=n1 zone=b/node=n1", ""},
		{"zones with one name", "a b", "region=x/zone=a region=y/zone=a", ""},
		{"levels within nodes", "a b", "node=n1/numa=0 node=n2/numa=0", ""},
		{"elements without a level", "a b", "x/rack=r1 y/rack=r1", ""},
		{"another host knows more", "a b", "rack=r1 zone=a/rack=r1", ""},
		{"contradiction on one host", "a a a", "zone=a zone=b/rack=r1 -", ""},
		{"two nodes fit", "a b c", "node=n1 zone=a/node=n1 zone=b/node=n1", ""},
		{"same host", "a a a", "- zone=a zone=a/rack=r1", "zone=a/rack=r1 zone=a/rack=r1 zone=a/rack=r1"},
		{"host before name", "a a b", "node=n1 zone=a/node=n1 zone=b/node=n1", "zone=a/node=n1 zone=a/node=n1 zone=b/node=n1"},
		{"pods of a node", "p p q", "- node=n1 rack=r1/node=n1", "rack=r1/node=n1 rack=r1/node=n1 rack=r1/node=n1"},
		{"pod without a zone", "p q", "zone=/node=n1 rack=r1/node=n1", "rack=r1/node=n1 rack=r1/node=n1"},
		{"host name as node name", "n1 p", "- rack=r1/node=n1", "rack=r1/node=n1 rack=r1/node=n1"},
	} {
		want := c.want
		if want == "" {
			want = c.reported
		}
		cs := connectionsAt(strings.Fields(c.hosts), splitLocations(c.reported), calibration.Default())
		assert.Equal(t, splitLocations(want), cs.Locations, c.name)
	}
}

// Ranks on different kernels are on different nodes, even if one location would fit both.
func TestNodesWithOneNameOnTwoKernels(t *testing.T) {
	reported := []string{"zone=a/node=n1", "zone=a/rack=r1/node=n1"}
	cs := connectionsAt([]string{"p", "q"}, reported, calibration.Default())
	cs.members[0].CPUs.Kernel = "1"
	cs.members[1].CPUs.Kernel = "2"
	assert.Equal(t, reported, cs.resolveLocations())
}

func TestProfileAddsToLocations(t *testing.T) {
	for _, c := range []struct{ reported, measured, want string }{
		{"", "rack=r1/node=a", "rack=r1/node=a"},
		{"rack=r2/node=a", "rack=r1/node=a", "rack=r2/node=a"},
		{"zone=z/node=a", "rack=r1/node=a", "zone=z/rack=r1/node=a"},
		{"zone=z/node=a", "zone=y/rack=r1/node=a", "zone=z/node=a"},
		{"region=x/zone=z/node=a", "rack=r1/node=a", "region=x/zone=z/rack=r1/node=a"},
		{"region=x/zone=z/node=a", "zone=z/rack=r1/node=a", "region=x/zone=z/rack=r1/node=a"},
		{"region=x/zone=z/node=a", "region=x/rack=r1/node=a", "region=x/zone=z/node=a"},
	} {
		assert.Equal(t, c.want, withMeasured(c.reported, c.measured), "%+v", c)
	}
}

// A profile with a node a describes neither of two nodes that have this name.
func TestProfileAndNodesWithOneName(t *testing.T) {
	reported := []string{"zone=x/node=a", "zone=y/node=a", "zone=y/node=b"}
	cs := connectionsAt([]string{"p", "q", "r"}, reported, twoRackProfile(t))
	assert.Equal(t, []string{"zone=x/node=a", "zone=y/node=a", "zone=y/rack=r2/node=b"}, cs.Locations)
	assert.Nil(t, cs.measuredTiers())

	// Levels within a node do not make it two nodes.
	cs = connectionsAt([]string{"p", "p"}, []string{"node=a/numa=0", "node=a/numa=1"}, twoRackProfile(t))
	assert.Equal(t, placement.Placement{0, 0}, measuredNodes(cs.Profile.Topology, cs.members, cs.Locations))
}

// An address is a location as the random tests see it. It holds a name for each of addressLevels, or 0 if the
// level is missing. All levels use the same few names.
type address [4]int

var addressLevels = [...]string{"region", "zone", "rack", "node"}

const addressNode = len(addressLevels) - 1

func (a address) String() string {
	var elements []string
	for level, name := range a {
		if name != 0 {
			elements = append(elements, fmt.Sprintf("%s=%d", addressLevels[level], name))
		}
	}
	return strings.Join(elements, "/")
}

func randomAddress(rnd *rand.Rand) (a address) {
	for level := range a {
		a[level] = 1 + rnd.IntN(2)
	}
	return a
}

// keeping returns a with only the levels whose bits are set.
func (a address) keeping(levels int) address {
	for level := range a {
		if levels&(1<<level) == 0 {
			a[level] = 0
		}
	}
	return a
}

const allLevels = 1<<len(addressLevels) - 1

// learn returns what a rank at a knows after it has heard from the other ranks of its node. It combines the addresses
// that repeat all of a, and accepts the combination only if one of the ranks has stated it.
func (a address) learn(others []address) address {
	combined := a
	for _, other := range others {
		repeatsAll := true
		for level, name := range a {
			repeatsAll = repeatsAll && (name == 0 || other[level] == name)
		}
		if !repeatsAll {
			continue
		}

		for level, name := range other {
			switch {
			case combined[level] == 0:
				combined[level] = name
			case name != 0 && name != combined[level]:
				return a
			}
		}
	}

	if slices.Contains(others, combined) {
		return combined
	}
	return a
}

// learnFrom returns the addresses after each rank has heard from the ranks for which together is true.
func learnFrom(addresses []address, together func(a, b int) bool) (learned []address) {
	for rank, own := range addresses {
		var others []address
		for other := range addresses {
			if together(rank, other) {
				others = append(others, addresses[other])
			}
		}
		learned = append(learned, own.learn(others))
	}
	return learned
}

func locationsOf(addresses []address) (locations []string) {
	for _, a := range addresses {
		locations = append(locations, a.String())
	}
	return locations
}

// randomRanks returns the host and the complete address of each rank of a random job.
func randomRanks(rnd *rand.Rand) (hosts []string, addresses []address) {
	addressOf := make([]address, 1+rnd.IntN(10))
	for host := range addressOf {
		addressOf[host] = randomAddress(rnd)
	}

	for range 1 + rnd.IntN(20) {
		host := rnd.IntN(len(addressOf))
		hosts = append(hosts, fmt.Sprint("host", host))
		addresses = append(addresses, addressOf[host])
	}
	return hosts, addresses
}

// TestRandomLocations lets each rank report any subset of its levels, and some ranks a wrong address.
func TestRandomLocations(t *testing.T) {
	rnd := testenv.Rand(t)
	for range 1000 {
		hosts, reported := randomRanks(rnd)
		for rank := range reported {
			if rnd.IntN(10) == 0 {
				reported[rank] = randomAddress(rnd)
			}
			if rnd.IntN(3) > 0 {
				reported[rank] = reported[rank].keeping(rnd.IntN(allLevels + 1))
			}
		}

		onHost := learnFrom(reported, func(a, b int) bool { return hosts[a] == hosts[b] })
		want := learnFrom(onHost, func(a, b int) bool {
			return onHost[a][addressNode] != 0 && onHost[a][addressNode] == onHost[b][addressNode]
		})

		cs := connectionsAt(hosts, locationsOf(reported), calibration.Default())
		require.Equal(t, locationsOf(want), cs.Locations, "hosts %q, reported %q", hosts, reported)
	}
}

// TestRandomLocationsReachThePlans draws jobs whose hosts all know the same levels, although only one rank of each
// host need report them all. The ring and the tuner must see exactly the domains that the hosts are in.
func TestRandomLocationsReachThePlans(t *testing.T) {
	rnd := testenv.Rand(t)
	for range 300 {
		hosts, actual := randomRanks(rnd)
		levels := rnd.IntN(allLevels + 1)
		var reported []address
		for rank, host := range hosts {
			actual[rank] = actual[rank].keeping(levels)
			reported = append(reported, actual[rank])
			if isLast := !slices.Contains(hosts[rank+1:], host); !isLast {
				reported[rank] = actual[rank].keeping(rnd.IntN(allLevels + 1))
			}
		}

		cs := connectionsAt(hosts, locationsOf(reported), calibration.Default())
		require.Equal(t, locationsOf(actual), cs.Locations, "hosts %q, reported %q", hosts, reported)

		var uplinks []tuner.Uplink
		for level := range addressLevels {
			domainOf := domainsAt(level, actual)
			assertEnteredOnce(t, domainOf, cs.RingOrder)

			isKnown := actual[0][level] != 0
			if isKnown && level != addressNode && slices.Max(domainOf) > 0 {
				uplinks = append(uplinks, domainOf)
			}
		}
		assert.Equal(t, uplinks, tuner.Uplinks(cs.Locations), "%q", actual)

		const zoneLevel = 1
		spansZones := slices.Max(domainsAt(zoneLevel, actual)) > 0
		assert.Equal(t, spansZones, calibration.DistanceOf(cs.Locations) == tuner.SeveralZones, "%q", actual)
	}
}

// domainsAt numbers the domains of a level in order of appearance, and returns the domain of each address.
func domainsAt(level int, addresses []address) (domainOf []int) {
	var domains []address
	for _, a := range addresses {
		clear(a[level+1:])
		if !slices.Contains(domains, a) {
			domains = append(domains, a)
		}
		domainOf = append(domainOf, slices.Index(domains, a))
	}
	return domainOf
}
