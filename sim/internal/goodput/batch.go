package goodput

import "math"

// split is how a GPU computes its part of a batch: so many times a local batch, before the job adds up gradients.
type split struct{ local, times int }

// share shares a batch among GPUs. One GPU computes two local batches or more if it is to tell the gradients' noise from them.
func (a *application) share(batch float64, gpus int, noise bool) split {
	part := math.Ceil(batch/float64(gpus) - rounding)
	times := max(1, ceil(part/float64(a.maxLocal)))
	if gpus == 1 && noise {
		times = max(2, times)
	}
	return split{max(1, min(ceil(part/float64(times)), a.largest()/(gpus*times))), times}
}

// rounding is how much more than a whole number counts as that number.
const rounding = 1e-8

func ceil(x float64) int { return int(math.Ceil(x - rounding)) }

// shared is a batch size that a job can choose.
type shared struct {
	split
	seconds float64 // of a step
	times   float64 // how many times the smallest batch size it is
}

// options are what so many GPUs can share: 50 sizes at equal ratios, from the smallest to the largest.
func (a *application) options(on size) []shared {
	if all, known := a.tried[on]; known {
		return all
	}
	const count = 50
	var all []shared
	least, most := float64(max(a.smallest(), a.minLocal*on.gpus)), float64(a.largest())
	for i := range count {
		batch := least * math.Pow(most/least, float64(i)/(count-1))
		s := a.share(batch, on.gpus, batch > float64(a.smallest())+rounding)
		if s.local >= a.minLocal && s.local <= a.maxLocal {
			all = append(all, shared{s, a.steps.on(on, s.local).with(s), float64(on.gpus*s.local*s.times) / float64(a.smallest())})
		}
	}
	a.tried[on] = all
	return all
}

// best is the option that makes the most progress, and how much that is in a second.
func (a *application) best(on size, n noise) (best split, rate float64) {
	for _, o := range a.options(on) {
		if r := n.gain(o.times) / o.seconds; r > rate {
			best, rate = o.split, r
		}
	}
	return best, rate
}

// packed is how many seconds a step with a batch size takes on so many GPUs of as few nodes as can be.
func (a *application) packed(batch, gpus int) float64 {
	for len(a.seconds[batch]) < gpus {
		k := len(a.seconds[batch]) + 1
		s := a.share(float64(batch), k, true)
		a.seconds[batch] = append(a.seconds[batch], a.steps.in(fewest(k, a.node), s.local).with(s))
	}
	return a.seconds[batch][gpus-1]
}

// fewest puts GPUs on as few nodes as can be.
func fewest(gpus, node int) (place []int) {
	for ; gpus > 0; gpus -= node {
		place = append(place, min(gpus, node))
	}
	return place
}
