package goodput

import (
	"cmp"
	"io/fs"
	"maps"
	"slices"
	"strconv"
)

// step is how many seconds a step takes, and how many of them the network adds.
type step struct{ time, sync float64 }

// accumulated is how long it takes if the GPUs compute several local batches in it.
func (t step) accumulated(s split) float64 { return t.time + (t.time-t.sync)*float64(s.accum-1) }

// size is a number of nodes, and of GPUs on all of them.
type size struct{ nodes, gpus int }

// point is where a step was measured, or is asked for.
type point struct {
	size
	local int
}

// steps are the measured times of an application's steps.
type steps struct {
	layouts map[string][]sample // by place, see ring
	sizes   []sample            // the means of places that are alike in size: by nodes, in these by GPUs, in these by local batch
	corners map[point]step      // for places that were not measured
	cache   map[cacheKey]step
}

// sample is a time at a number of nodes, or GPUs, or a local batch; within the first two there are further ones.
type sample struct {
	at float64
	step
	children []sample
}

// cacheKey is a question that was answered before.
type cacheKey struct {
	layout string
	local  int
}

func readSteps(model string, files fs.FS) (*steps, error) {
	s := &steps{layouts: map[string][]sample{}, cache: map[cacheKey]step{}}
	all := map[point][]step{}
	if err := readCSV(files, "placements.csv", []string{"placement", "local_bsz", "step_time", "sync_time"}, func(v []float64) {
		layout := []byte(strconv.Itoa(int(v[0])))
		on := size{nodes: len(layout)}
		for i := range layout {
			layout[i] -= '0'
			on.gpus += int(layout[i])
		}
		t := step{v[2], v[3]}
		s.layouts[string(layout)] = append(s.layouts[string(layout)], sample{at: v[1], step: t})
		all[point{on, int(v[1])}] = append(all[point{on, int(v[1])}], t)
	}); err != nil {
		return nil, err
	}
	if err := readCSV(files, "scalability.csv", []string{"num_nodes", "num_replicas", "local_bsz", "step_time", "sync_time"}, func(v []float64) {
		p := point{size{int(v[0]), int(v[1])}, int(v[2])}
		all[p] = append(all[p], step{v[3], v[4]})
	}); err != nil {
		return nil, err
	}
	means := map[point]step{}
	for p, times := range all {
		sum := step{}
		for _, t := range times {
			sum.time += t.time
			sum.sync += t.sync
		}
		means[p] = step{sum.time / float64(len(times)), sum.sync / float64(len(times))}
	}
	s.sizes = nest(means)
	var err error
	s.corners, err = readCorners(model, means)
	return s, err
}

// nest nests samples as [steps] has them.
func nest(means map[point]step) (sizes []sample) {
	points := slices.SortedFunc(maps.Keys(means), func(a, b point) int {
		return cmp.Or(a.nodes-b.nodes, a.gpus-b.gpus, a.local-b.local)
	})
	children := func(all *[]sample, at int) *[]sample {
		if n := len(*all); n == 0 || (*all)[n-1].at != float64(at) {
			*all = append(*all, sample{at: float64(at)})
		}
		return &(*all)[len(*all)-1].children
	}
	for _, p := range points {
		localBatches := children(children(&sizes, p.nodes), p.gpus)
		*localBatches = append(*localBatches, sample{at: float64(p.local), step: means[p]})
	}
	return sizes
}

// localBatches are the smallest and the largest local batch.
func (s *steps) localBatches() (least, most int) {
	for _, all := range s.layouts {
		for _, x := range all {
			if least == 0 || int(x.at) < least {
				least = int(x.at)
			}
			most = max(most, int(x.at))
		}
	}
	return least, most
}

// forLayout is the time of a step with that many GPUs on each node, in the order of the ring.
func (s *steps) forLayout(layout []int, local int) step {
	q := cacheKey{layoutKey(layout), local}
	if t, known := s.cache[q]; known {
		return t
	}
	var t step
	if measured, ok := s.layouts[q.layout]; ok {
		t = linear(measured, float64(local))
	} else {
		on := size{nodes: len(layout)}
		for _, n := range layout {
			on.gpus += n
		}
		t = s.forSize(on, local)
	}
	s.cache[q] = t
	return t
}

// layoutKey names how many GPUs there are on each node. A ring has no first node: the smallest of its rotations stands for all.
func layoutKey(layout []int) string {
	digits := make([]byte, 0, 2*len(layout))
	for range 2 {
		for _, n := range layout {
			digits = append(digits, byte(n))
		}
	}
	least := string(digits[:len(layout)])
	for i := range layout {
		least = min(least, string(digits[i:i+len(layout)]))
	}
	return least
}

// forSize is the time for any place of that size. If nobody has measured so many nodes, it is between that of as many GPUs on fewer and on more nodes.
func (s *steps) forSize(on size, local int) step {
	if t, ok := s.corners[point{on, local}]; ok {
		return t
	}
	return linear(s.sizes, float64(on.nodes), float64(on.gpus), float64(local))
}

// linear is the time between the next two samples, and beyond the last one the same as there. The first number is for the outer samples.
func linear(all []sample, at ...float64) step {
	value := func(i int) step {
		if len(at) > 1 {
			return linear(all[i].children, at[1:]...)
		}
		return all[i].step
	}
	i, _ := slices.BinarySearchFunc(all, at[0], func(s sample, at float64) int { return cmp.Compare(s.at, at) })
	if i == 0 || i == len(all) {
		return value(min(i, len(all)-1))
	}
	a, b, width, offset := value(i-1), value(i), all[i].at-all[i-1].at, at[0]-all[i-1].at
	return step{(b.time-a.time)/width*offset + a.time, (b.sync-a.sync)/width*offset + a.sync}
}
