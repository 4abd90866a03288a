// Package counters reads what the kernel and its drivers count when a network is in trouble:
// retransmissions, packets out of sequence, congestion. What cannot be read is left out, and is never
// an error: a measurement goes on without it.
package counters

import (
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
)

// Snapshot is what the counters stood at, at one moment, by device and name.
type Snapshot map[string]map[string]uint64

// Since lists the counters that have moved since before, the worst kind first; after nil, all that
// are not zero. Host and Interface are for the caller to set.
func (r Snapshot) Since(before Snapshot) (changed []bench.NetworkCounter) {
	devices := slices.Sorted(maps.Keys(r))
	for _, kind := range kinds {
		for _, name := range kind.names {
			for _, device := range devices {
				prev, known := before[device][name]
				if !known && before != nil { // the device has just come
					continue
				}
				if n := delta(prev, r[device][name]); n > 0 {
					changed = append(changed, bench.NetworkCounter{Device: device, Name: name, Meaning: kind.meaning, Count: n})
				}
			}
		}
	}
	return changed
}

// delta is by how much a counter has moved. Many have 32 bits and begin again at 0; so do all when
// the driver is loaded again, and those that can no longer be read are 0.
func delta(prev, cur uint64) uint64 {
	const half, full = 1 << 31, 1 << 32
	switch {
	case cur >= prev:
		return cur - prev
	case prev >= half && prev < full && cur < half:
		return cur + full - prev
	}
	return cur
}
