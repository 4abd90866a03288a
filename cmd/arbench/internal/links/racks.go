package links

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
)

// sameRackRatio is the fraction of a host's best bandwidth above which a link counts as intra-rack.
const sameRackRatio = 0.6

// inferRacks infers the rack of each host from bandwidth: inter-rack pairs are slower because they
// contend for the uplinks. Uplinks as fast as several NICs go undetected. It returns nil if it
// finds a single rack, or one rack per host.
func (m matrix) inferRacks() []string {
	// The racks are the connected components of the fast links. Each is identified by its lowest host.
	rackOf := make([]int, len(m))
	for host := range rackOf {
		rackOf[host] = host
	}
	for a := range m {
		for b, s := range m[a] {
			// The slower host sets the standard, so that a slow NIC does not make a rack of its own.
			if s.gbPerS > sameRackRatio*min(m.best(a), m.best(b)) {
				mergeRacks(rackOf, rackOf[a], rackOf[b])
			}
		}
	}

	racks := slices.Compact(slices.Sorted(slices.Values(rackOf)))
	if len(racks) == 1 || len(racks) == len(m) {
		return nil
	}
	names := make([]string, len(m))
	for host, rack := range rackOf {
		names[host] = fmt.Sprint("rack", slices.Index(racks, rack)+1)
	}
	return names
}

// mergeRacks moves the hosts of racks a and b to the lower of the two.
func mergeRacks(rackOf []int, a, b int) {
	for host, rack := range rackOf {
		if rack == max(a, b) {
			rackOf[host] = min(a, b)
		}
	}
}

// adoptInferredRacks replaces the locations of the hosts with the racks that rank 0 infers from m, or
// clears them. It reports whether there are racks.
func (p *prober) adoptInferredRacks(ctx context.Context, m matrix) (bool, error) {
	const nameSize = 16 // names are padded with zeros
	names := make([]byte, nameSize*len(p.hosts))
	for host, name := range m.inferRacks() {
		copy(names[nameSize*host:], name)
	}
	if err := allreduce.Broadcast(ctx, p.g, names, 0); err != nil {
		return false, err
	}

	for host := range p.hosts {
		name := names[nameSize*host:][:nameSize]
		p.hosts[host].location = strings.TrimRight(string(name), "\x00")
	}
	if p.hosts[0].location == "" {
		return false, nil
	}
	p.levelNames = []string{"rack"}
	return true, nil
}
