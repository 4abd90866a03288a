package links

import (
	"fmt"
	"path"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/sites"
)

// inferLocations returns the location of each host, such as "site1/rack2", and the names of its levels, innermost
// first. A level in which the measurements show no structure is omitted.
//
// Sites are at the level "zone", so that they mean the same to the tuner and to placement as that label.
func (m matrix) inferLocations() (locations, levelNames []string) {
	siteOf := m.inferSites()
	rackOf := m.inferRacks(siteOf)
	numSites := slices.Max(siteOf) + 1
	numRacks := slices.Max(rackOf) + 1

	locations = make([]string, len(m))
	addLevel := func(name, prefix string, domainOf []int) {
		levelNames = append(levelNames, name)
		for host, domain := range domainOf {
			locations[host] = path.Join(fmt.Sprint(prefix, domain+1), locations[host])
		}
	}
	if numRacks > numSites && numRacks < len(m) {
		addLevel("rack", "rack", rackOf)
	}
	if numSites > 1 {
		addLevel("zone", "site", siteOf)
	}
	return locations, levelNames
}

// inferSites infers the site of each host from the round trips. Sites are numbered from 0.
func (m matrix) inferSites() []int {
	var measured []sites.Link
	for a := range m {
		for b, s := range m[a][:a] {
			measured = append(measured, sites.Link{A: a, B: b, RoundTrip: s.roundTrip})
		}
	}

	if siteOf := sites.Find(len(m), measured); siteOf != nil {
		return siteOf
	}
	return make([]int, len(m))
}

// sameRackRatio is the fraction of a host's best bandwidth above which a link counts as intra-rack.
const sameRackRatio = 0.6

// inferRacks divides the sites into racks by bandwidth: inter-rack pairs are slower because they contend for
// the uplinks. Uplinks as fast as several NICs go undetected. Racks are numbered from 0, across all sites.
func (m matrix) inferRacks(siteOf []int) []int {
	// The racks are the connected components of the fast links. Each is identified by its lowest host.
	rackOf := make([]int, len(m))
	for host := range rackOf {
		rackOf[host] = host
	}
	for a := range m {
		for b, s := range m[a] {
			// The slower host sets the standard, so that a slow NIC does not make a rack of its own.
			isFast := s.gbPerS > sameRackRatio*min(m.best(a), m.best(b))
			if isFast && siteOf[a] == siteOf[b] {
				mergeRacks(rackOf, rackOf[a], rackOf[b])
			}
		}
	}

	racks := slices.Compact(slices.Sorted(slices.Values(rackOf)))
	for host, rack := range rackOf {
		rackOf[host] = slices.Index(racks, rack)
	}
	return rackOf
}

// mergeRacks moves the hosts of racks a and b to the lower of the two.
func mergeRacks(rackOf []int, a, b int) {
	for host, rack := range rackOf {
		if rack == max(a, b) {
			rackOf[host] = min(a, b)
		}
	}
}
