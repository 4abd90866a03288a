package bench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
)

// NetworkCounter is the increase of a network error or congestion counter during a run. The
// counters are system-wide and include the traffic of other processes.
type NetworkCounter struct {
	Host      string `json:"host"`
	Device    string `json:"device"`    // RDMA port, such as "mlx5_0:1", or "TCP"
	Interface string `json:"interface"` // network interface of Device, if any
	Name      string `json:"counter"`   // name used by the kernel or driver
	Meaning   string `json:"meaning"`   // description, such as "retransmissions"
	Count     uint64 `json:"count"`
}

// GatherNetwork gathers every rank's counters on rank 0 and merges duplicates from the same host.
// All ranks must call it; it returns nil on the other ranks.
func GatherNetwork(ctx context.Context, g Group, local []NetworkCounter) ([]NetworkCounter, error) {
	lists, err := gather(ctx, g, local)
	return merge(lists), err
}

// merge combines the lists of all ranks. Ranks on one host read a counter at different times, so it
// keeps the largest value.
func merge(lists [][]NetworkCounter) []NetworkCounter {
	var all []NetworkCounter
	index := map[NetworkCounter]int{} // into all; keys have a zero Count
	for _, c := range slices.Concat(lists...) {
		key := c
		key.Count = 0
		i, ok := index[key]
		if !ok {
			i = len(all)
			index[key] = i
			all = append(all, key)
		}
		all[i].Count = max(all[i].Count, c.Count)
	}
	return all
}

// Network prints one line per counter name. It prints nothing if counters is empty.
func (t *Table) Network(counters []NetworkCounter) {
	if len(counters) == 0 {
		return
	}

	var names []string // in order of first appearance
	byName := map[string][]NetworkCounter{}
	for _, c := range counters {
		if byName[c.Name] == nil {
			names = append(names, c.Name)
		}
		byName[c.Name] = append(byName[c.Name], c)
	}

	t.printComment("Network error counters that increased during the run (system-wide):")
	for _, name := range names {
		perDevice := byName[name]
		meaning := perDevice[0].Meaning
		t.printComment("  %s (%s): %s", meaning, name, formatTopCounters(perDevice))
	}
}

// formatTopCounters lists the devices with the largest counts.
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
		list = append(list, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(list, ", ")
}
