package goodput

import (
	"cmp"
	"io/fs"
	"maps"
	"slices"
	"strconv"
)

// step holds the total and communication time of a step, in seconds.
type step struct{ time, sync float64 }

// accumulated returns the step time with gradient accumulation. Only the last micro-batch of a step
// communicates.
func (st step) accumulated(s split) float64 {
	compute := st.time - st.sync
	return st.time + compute*float64(s.accum-1)
}

// meanStep returns the mean of one or more measurements.
func meanStep(measured []step) step {
	var sum step
	for _, st := range measured {
		sum.time += st.time
		sum.sync += st.sync
	}
	n := float64(len(measured))
	return step{time: sum.time / n, sync: sum.sync / n}
}

// size is a job's node count and total GPU count.
type size struct{ nodes, gpus int }

// sizeOf returns the size of a layout, which lists a job's GPU count on each of its nodes.
func sizeOf(layout []int) size {
	s := size{nodes: len(layout)}
	for _, gpus := range layout {
		s.gpus += gpus
	}
	return s
}

// point is a job size and a local batch size.
type point struct {
	size
	local int
}

// steps holds a model's measured step times. A layout that was measured has its own times. For any
// other, they are interpolated from the measurements of similar sizes.
type steps struct {
	layouts map[string][]sample // by local batch size, keyed by layoutKey
	sizes   []sample            // means, nested by nodes, GPUs and local batch size
	cache   map[cacheKey]step   // results of forLayout
}

// sample is a coordinate on one interpolation axis. It holds a step time on the innermost axis, and
// the samples of the next axis otherwise. The samples of an axis are in ascending order.
type sample struct {
	at float64
	step
	children []sample
}

type cacheKey struct {
	layout string
	local  int
}

// readSteps reads a model's step times; see [Read]. It expects placements.csv to give each layout
// in the rotation that layoutKey chooses, with its rows in order of increasing local batch size.
func readSteps(files fs.FS) (*steps, error) {
	placements, err := readCSV(files, "placements.csv", "placement", "local_bsz", "step_time", "sync_time")
	if err != nil {
		return nil, err
	}
	scalability, err := readCSV(files, "scalability.csv", "num_nodes", "num_replicas", "local_bsz", "step_time", "sync_time")
	if err != nil {
		return nil, err
	}

	layouts := map[string][]sample{}
	measured := map[point][]step{}
	for _, row := range placements {
		layout := parseLayout(int(row["placement"]))
		st := step{time: row["step_time"], sync: row["sync_time"]}
		key := encodeLayout(layout)
		layouts[key] = append(layouts[key], sample{at: row["local_bsz"], step: st})

		p := point{size: sizeOf(layout), local: int(row["local_bsz"])}
		measured[p] = append(measured[p], st)
	}
	for _, row := range scalability {
		on := size{nodes: int(row["num_nodes"]), gpus: int(row["num_replicas"])}
		p := point{size: on, local: int(row["local_bsz"])}
		measured[p] = append(measured[p], step{time: row["step_time"], sync: row["sync_time"]})
	}

	return &steps{layouts: layouts, sizes: nestMeans(measured), cache: map[cacheKey]step{}}, nil
}

// nestMeans arranges the mean of each point's measurements into the tree stored in steps.sizes.
func nestMeans(measured map[point][]step) []sample {
	points := slices.SortedFunc(maps.Keys(measured), func(a, b point) int {
		return cmp.Or(a.nodes-b.nodes, a.gpus-b.gpus, a.local-b.local)
	})

	// The points are sorted, so each one belongs at the end of every axis.
	var root sample
	for _, p := range points {
		leaf := root.lastChild(p.nodes).lastChild(p.gpus).lastChild(p.local)
		leaf.step = meanStep(measured[p])
	}
	return root.children
}

// lastChild returns the last child of s, after appending one unless it has the given coordinate.
func (s *sample) lastChild(at int) *sample {
	n := len(s.children)
	if n == 0 || s.children[n-1].at != float64(at) {
		s.children = append(s.children, sample{at: float64(at)})
	}
	return &s.children[len(s.children)-1]
}

// localBatches returns the range of measured local batch sizes.
func (s *steps) localBatches() (least, most int) {
	for _, samples := range s.layouts {
		for _, sample := range samples {
			local := int(sample.at)
			if least == 0 || local < least {
				least = local
			}
			most = max(most, local)
		}
	}
	return least, most
}

// forLayout returns the step time for the given per-node GPU counts in ring order.
func (s *steps) forLayout(layout []int, local int) step {
	key := cacheKey{layout: layoutKey(layout), local: local}
	if st, known := s.cache[key]; known {
		return st
	}

	var st step
	if measured, ok := s.layouts[key.layout]; ok {
		st = linear(measured, float64(local))
	} else {
		st = s.forSize(sizeOf(layout), local)
	}
	s.cache[key] = st
	return st
}

// forSize returns the step time for a job size regardless of layout, interpolating if necessary.
func (s *steps) forSize(on size, local int) step {
	return linear(s.sizes, float64(on.nodes), float64(on.gpus), float64(local))
}

// parseLayout returns the layout that has one node for each decimal digit of placement. For example,
// 124 stands for three nodes with 1, 2 and 4 GPUs.
func parseLayout(placement int) []int {
	var layout []int
	for _, digit := range []byte(strconv.Itoa(placement)) {
		layout = append(layout, int(digit-'0'))
	}
	return layout
}

// encodeLayout returns a string with one byte for each node of layout.
func encodeLayout(layout []int) string {
	encoded := make([]byte, len(layout))
	for i, gpus := range layout {
		encoded[i] = byte(gpus)
	}
	return string(encoded)
}

// layoutKey encodes the lexicographically smallest rotation of layout, since all rotations of a
// ring are equivalent.
func layoutKey(layout []int) string {
	encoded := encodeLayout(layout)
	twice := encoded + encoded // contains every rotation
	least := encoded
	for i := range len(encoded) {
		least = min(least, twice[i:i+len(encoded)])
	}
	return least
}

// linear interpolates multilinearly at the given coordinates, outermost axis first. Coordinates are
// clamped to the measured range.
func linear(axis []sample, coordinates ...float64) step {
	x, inner := coordinates[0], coordinates[1:]
	valueAt := func(i int) step {
		if len(inner) > 0 {
			return linear(axis[i].children, inner...)
		}
		return axis[i].step
	}

	i, _ := slices.BinarySearchFunc(axis, x, func(s sample, x float64) int { return cmp.Compare(s.at, x) })
	if i == 0 {
		return valueAt(0)
	}
	if i == len(axis) {
		return valueAt(i - 1)
	}

	low, high := valueAt(i-1), valueAt(i)
	width := axis[i].at - axis[i-1].at
	offset := x - axis[i-1].at
	return step{
		time: (high.time-low.time)/width*offset + low.time,
		sync: (high.sync-low.sync)/width*offset + low.sync,
	}
}
