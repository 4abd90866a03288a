package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
)

// NetworkCounter says by how much a counter of trouble on a host's network has moved. It counts
// the traffic of all programs.
type NetworkCounter struct {
	Host      string `json:"host"`
	Device    string `json:"device"`    // the port of an RDMA device, as in "mlx5_0:1"; or "TCP"
	Interface string `json:"interface"` // the network device that belongs to Device, if one does
	Name      string `json:"counter"`   // as the system calls it
	Meaning   string `json:"meaning"`   // what it counts, in the plural
	Count     uint64 `json:"count"`
}

// GatherNetwork returns on rank 0 the counters that all ranks of g have seen, each on its own host. All
// ranks call it; the others get none. A counter that several ranks of a host have read is in the result once.
func GatherNetwork(ctx context.Context, g Group, local []NetworkCounter) ([]NetworkCounter, error) {
	lists, err := gather(ctx, g, local)
	return merge(lists), err
}

// merge joins the lists of all ranks. Two ranks of a host read a counter at different moments: the
// larger number counts.
func merge(lists [][]NetworkCounter) (all []NetworkCounter) {
	index := map[NetworkCounter]int{} // by all but the count
	for _, c := range slices.Concat(lists...) {
		key := c
		key.Count = 0
		i, ok := index[key]
		if !ok {
			i = len(all)
			index[key], all = i, append(all, key)
		}
		all[i].Count = max(all[i].Count, c.Count)
	}
	return all
}

// Network prints the counters that moved during a run, a line for each name, and nothing when there
// are none.
func (t *Table) Network(counters []NetworkCounter) {
	if len(counters) == 0 {
		return
	}
	t.comment("Trouble on the network meanwhile, in the traffic of all programs:")
	var names []string
	byName := map[string][]NetworkCounter{}
	for _, c := range counters {
		if byName[c.Name] == nil {
			names = append(names, c.Name)
		}
		byName[c.Name] = append(byName[c.Name], c)
	}
	for _, name := range names {
		t.comment("  %s (%s): %s", byName[name][0].Meaning, name, formatTopCounters(byName[name]))
	}
}

// formatTopCounters names the places where a counter moved most.
func formatTopCounters(counters []NetworkCounter) string {
	const limit = 3
	slices.SortStableFunc(counters, func(a, b NetworkCounter) int { return cmp.Compare(b.Count, a.Count) })
	var list []string
	for _, c := range counters[:min(len(counters), limit)] {
		entry := fmt.Sprintf("%d on %s %s", c.Count, c.Host, c.Device)
		if c.Interface != "" {
			entry += " (" + c.Interface + ")"
		}
		list = append(list, entry)
	}
	if more := len(counters) - limit; more > 0 {
		list = append(list, fmt.Sprintf("fewer on %d more", more))
	}
	return strings.Join(list, ", ")
}
