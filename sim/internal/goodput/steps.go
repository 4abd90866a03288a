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

// with is how long it takes if the GPUs compute several local batches in it.
func (t step) with(s split) float64 { return t.time + (t.time-t.sync)*float64(s.times-1) }

// size is a number of nodes, and of GPUs on all of them.
type size struct{ nodes, gpus int }

// point is where a step was measured, or is asked for.
type point struct {
	size
	local int
}

// steps are the measured times of an application's steps.
type steps struct {
	places  map[string][]sample // by place, see ring
	sizes   []sample            // the means of places that are alike in size: by nodes, in these by GPUs, in these by local batch
	corners map[point]step      // for places that were not measured
	known   map[asked]step
}

// sample is a time at a number of nodes, or GPUs, or a local batch; within the first two there are further ones.
type sample struct {
	at float64
	step
	within []sample
}

// asked is a question that was answered before.
type asked struct {
	place string
	local int
}

func readSteps(model string, files fs.FS) (*steps, error) {
	s := &steps{places: map[string][]sample{}, known: map[asked]step{}}
	all := map[point][]step{}
	if err := table(files, "placements.csv", []string{"placement", "local_bsz", "step_time", "sync_time"}, func(v []float64) {
		place := []byte(strconv.Itoa(int(v[0])))
		on := size{nodes: len(place)}
		for i := range place {
			place[i] -= '0'
			on.gpus += int(place[i])
		}
		t := step{v[2], v[3]}
		s.places[string(place)] = append(s.places[string(place)], sample{at: v[1], step: t})
		all[point{on, int(v[1])}] = append(all[point{on, int(v[1])}], t)
	}); err != nil {
		return nil, err
	}
	if err := table(files, "scalability.csv", []string{"num_nodes", "num_replicas", "local_bsz", "step_time", "sync_time"}, func(v []float64) {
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
	s.sizes = ordered(means)
	var err error
	s.corners, err = readCorners(model, means)
	return s, err
}

// ordered nests samples as [steps] has them.
func ordered(means map[point]step) (sizes []sample) {
	points := slices.SortedFunc(maps.Keys(means), func(a, b point) int {
		return cmp.Or(a.nodes-b.nodes, a.gpus-b.gpus, a.local-b.local)
	})
	within := func(all *[]sample, at int) *[]sample {
		if n := len(*all); n == 0 || (*all)[n-1].at != float64(at) {
			*all = append(*all, sample{at: float64(at)})
		}
		return &(*all)[len(*all)-1].within
	}
	for _, p := range points {
		locals := within(within(&sizes, p.nodes), p.gpus)
		*locals = append(*locals, sample{at: float64(p.local), step: means[p]})
	}
	return sizes
}

// locals are the smallest and the largest local batch.
func (s *steps) locals() (least, most int) {
	for _, all := range s.places {
		for _, x := range all {
			if least == 0 || int(x.at) < least {
				least = int(x.at)
			}
			most = max(most, int(x.at))
		}
	}
	return least, most
}

// in is the time of a step with that many GPUs on each node, in the order of the ring.
func (s *steps) in(place []int, local int) step {
	q := asked{ring(place), local}
	if t, known := s.known[q]; known {
		return t
	}
	var t step
	if measured, ok := s.places[q.place]; ok {
		t = linear(measured, float64(local))
	} else {
		on := size{nodes: len(place)}
		for _, n := range place {
			on.gpus += n
		}
		t = s.on(on, local)
	}
	s.known[q] = t
	return t
}

// ring names how many GPUs there are on each node. A ring has no first node: the smallest of its rotations stands for all.
func ring(place []int) string {
	digits := make([]byte, 0, 2*len(place))
	for range 2 {
		for _, n := range place {
			digits = append(digits, byte(n))
		}
	}
	least := string(digits[:len(place)])
	for i := range place {
		least = min(least, string(digits[i:i+len(place)]))
	}
	return least
}

// on is the time for any place of that size. If nobody has measured so many nodes, it is between that of as many GPUs on fewer and on more nodes.
func (s *steps) on(on size, local int) step {
	if t, ok := s.corners[point{on, local}]; ok {
		return t
	}
	return linear(s.sizes, float64(on.nodes), float64(on.gpus), float64(local))
}

// linear is the time between the next two samples, and beyond the last one the same as there. The first number is for the outer samples.
func linear(all []sample, at ...float64) step {
	value := func(i int) step {
		if len(at) > 1 {
			return linear(all[i].within, at[1:]...)
		}
		return all[i].step
	}
	i, _ := slices.BinarySearchFunc(all, at[0], func(s sample, at float64) int { return cmp.Compare(s.at, at) })
	if i == 0 || i == len(all) {
		return value(min(i, len(all)-1))
	}
	a, b, far, by := value(i-1), value(i), all[i].at-all[i-1].at, at[0]-all[i-1].at
	return step{(b.time-a.time)/far*by + a.time, (b.sync-a.sync)/far*by + a.sync}
}
