// Package counters reads the kernel's network error and congestion counters for TCP and RDMA.
// Unreadable counters are omitted and never cause an error.
package counters

import (
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
)

// Snapshot holds counter values by device and counter name.
type Snapshot map[string]map[string]uint64

// Since returns the counters that increased since before, most severe first. If before is nil, it
// returns all nonzero counters. The caller sets Host and Interface.
func (s Snapshot) Since(before Snapshot) []bench.NetworkCounter {
	devices := slices.Sorted(maps.Keys(s))

	var changed []bench.NetworkCounter
	for _, kind := range kinds {
		for _, name := range kind.names {
			for _, device := range devices {
				if n := s.increase(before, device, name); n > 0 {
					changed = append(changed, bench.NetworkCounter{Device: device, Name: name, Meaning: kind.meaning, Count: n})
				}
			}
		}
	}
	return changed
}

// increase returns the increase of one counter since before, or its value if before is nil. It returns
// 0 for a counter that before lacks, which may have had its value all along.
func (s Snapshot) increase(before Snapshot, device, name string) uint64 {
	prev, hasBaseline := before[device][name]
	if before != nil && !hasBaseline {
		return 0
	}
	return delta(prev, s[device][name])
}

// Traffic is what all processes sent through an RDMA port. Soft-RoCE counts only packets.
type Traffic struct {
	Bytes   uint64 `json:"bytes,omitempty"`
	Packets uint64 `json:"packets"`
}

// Sent returns the traffic of each RDMA port since before.
func (s Snapshot) Sent(before Snapshot) map[string]Traffic {
	const bytesPerWord = 4 // the unit of port_xmit_data
	sent := map[string]Traffic{}
	for port := range s {
		change := func(name string) uint64 { return delta(before[port][name], s[port][name]) }
		sent[port] = Traffic{
			Bytes:   bytesPerWord * change("port_xmit_data"),
			Packets: max(change("port_xmit_packets"), change("sent_pkts")), // Soft-RoCE has only the latter
		}
	}
	return sent
}

// delta returns the increase from prev to cur. A decrease is treated as a 32-bit wraparound if that
// is plausible, and otherwise as a reset, such as a driver reload.
func delta(prev, cur uint64) uint64 {
	if cur >= prev {
		return cur - prev
	}

	const half, full = 1 << 31, 1 << 32
	wasInUpperHalf := half <= prev && prev < full
	if wasInUpperHalf && cur < half {
		return cur + full - prev
	}
	return cur
}
