package doctor

import (
	"cmp"
	"slices"
	"strings"
)

// uses reports whether the rank's TCP traffic uses i.
func (k *Rank) uses(i Interface) bool {
	return i.Selected || strings.HasPrefix(k.Network, i.Name+" ") // Network begins with the name of an interface
}

// checkUnusedNetworks finds further networks over which TCP could connect all hosts.
func (r *Report) checkUnusedNetworks() {
	usesTCP := func(k Rank) bool { return strings.HasSuffix(k.Transport, "tcp") }
	if len(r.Ranks) < r.WorldSize || r.numHosts() < 2 || !slices.ContainsFunc(r.Ranks, usesTCP) {
		return
	}
	first := &r.Ranks[0]
	current := cmp.Or(first.getenv("RINGO_NETWORK"), settingFor(r.interfacesWhere((*Rank).uses)))
	if current == "" {
		return
	}

	var settings, subnets, devices []string
	for _, candidate := range first.Interfaces {
		subnet := candidate.subnet()
		if slices.Contains(devices, candidate.Name) || slices.Contains(subnets, subnet) { // as with IPv4 and IPv6
			continue
		}

		found := r.interfacesWhere(func(k *Rank, i Interface) bool { return i.subnet() == subnet && k.couldAdd(i) })
		if found != nil && r.haveDistinctAddresses(found) {
			settings = append(settings, settingFor(found))
			subnets = append(subnets, subnet)
			devices = append(devices, candidate.Name)
		}
	}

	if settings != nil {
		r.add(networkUnused, "all hosts are also on "+strings.Join(subnets, " and ")+", which the job does not use",
			"to add that bandwidth, if it is meant for jobs, set RINGO_NETWORK="+current+","+strings.Join(settings, ","), first.Rank)
	}
}

// couldAdd reports whether i may be a link that the rank does not use yet. A bridge usually leads only to
// containers, and a VLAN or a tunnel shares the link of another interface.
func (k *Rank) couldAdd(i Interface) bool {
	isLink := i.Type == "" || i.Type == "bond"
	overlaps := func(other Interface) bool {
		return k.uses(other) && (other.Name == i.Name || other.subnet() == i.subnet())
	}
	return isLink && !i.NoCarrier && !slices.ContainsFunc(k.Interfaces, overlaps)
}

// interfacesWhere returns the first matching interface of each entry of r.Ranks, or nil if one has none.
func (r *Report) interfacesWhere(matches func(*Rank, Interface) bool) []Interface {
	var found []Interface
	for _, k := range r.Ranks {
		i := slices.IndexFunc(k.Interfaces, func(i Interface) bool { return matches(&k, i) })
		if i < 0 {
			return nil
		}
		found = append(found, k.Interfaces[i])
	}
	return found
}

// haveDistinctAddresses reports whether no two hosts have the same address in a result of interfacesWhere.
// Otherwise each has a private network with the same subnet, as it does for containers.
func (r *Report) haveDistinctAddresses(interfaces []Interface) bool {
	hostOf := map[string]string{}
	for index, i := range interfaces {
		host := r.Ranks[index].Host
		if other, taken := hostOf[i.address()]; taken && other != host {
			return false
		}
		hostOf[i.address()] = host
	}
	return true
}

// settingFor returns an element of RINGO_NETWORK that selects all of the interfaces, or "" if there is none.
func settingFor(interfaces []Interface) string {
	if len(interfaces) == 0 {
		return ""
	}

	first := interfaces[0]
	switch {
	case !slices.ContainsFunc(interfaces, func(i Interface) bool { return i.Name != first.Name }):
		return first.Name
	case !slices.ContainsFunc(interfaces, func(i Interface) bool { return i.subnet() != first.subnet() }):
		return first.subnet()
	}
	return ""
}
