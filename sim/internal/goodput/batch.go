package goodput

import "math"

// split describes gradient accumulation: each GPU processes accum micro-batches of size local per
// step.
type split struct{ local, accum int }

// splitBatch divides a global batch among GPUs. If noise is set, a single GPU uses at least two
// micro-batches, which it needs to estimate gradient noise.
func (a *application) splitBatch(batch float64, gpus int, noise bool) split {
	part := math.Ceil(batch/float64(gpus) - epsilon)
	accum := max(1, ceil(part/float64(a.maxLocal)))
	if gpus == 1 && noise {
		accum = max(2, accum)
	}
	return split{max(1, min(ceil(part/float64(accum)), a.maxBatch()/(gpus*accum))), accum}
}

// epsilon keeps floating-point error from rounding an integer up.
const epsilon = 1e-8

func ceil(x float64) int { return int(math.Ceil(x - epsilon)) }

// batchOption is a candidate batch size for an adaptive job.
type batchOption struct {
	split
	seconds float64 // step time
	scale   float64 // batch size relative to the smallest one
}

// options returns the feasible candidates among 50 geometrically spaced batch sizes.
func (a *application) options(on size) []batchOption {
	if all, known := a.optionCache[on]; known {
		return all
	}
	const count = 50
	var all []batchOption
	least, most := float64(max(a.minBatch(), a.minLocal*on.gpus)), float64(a.maxBatch())
	for i := range count {
		batch := least * math.Pow(most/least, float64(i)/(count-1))
		s := a.splitBatch(batch, on.gpus, batch > float64(a.minBatch())+epsilon)
		if s.local >= a.minLocal && s.local <= a.maxLocal {
			all = append(all, batchOption{s, a.steps.forSize(on, s.local).accumulated(s),
				float64(on.gpus*s.local*s.accum) / float64(a.minBatch())})
		}
	}
	a.optionCache[on] = all
	return all
}

// best returns the split with the highest goodput, and that goodput in progress per second.
func (a *application) best(on size, n noise) (best split, rate float64) {
	for _, o := range a.options(on) {
		if r := n.gain(o.scale) / o.seconds; r > rate {
			best, rate = o.split, r
		}
	}
	return best, rate
}

// packedStepTime returns the step time in seconds when the GPUs occupy as few nodes as possible.
func (a *application) packedStepTime(batch, gpus int) float64 {
	for len(a.stepCache[batch]) < gpus {
		k := len(a.stepCache[batch]) + 1
		s := a.splitBatch(float64(batch), k, true)
		a.stepCache[batch] = append(a.stepCache[batch], a.steps.forLayout(pack(k, a.gpusPerNode), s.local).accumulated(s))
	}
	return a.stepCache[batch][gpus-1]
}

// pack returns the per-node GPU counts that use as few nodes as possible.
func pack(gpus, gpusPerNode int) (layout []int) {
	for ; gpus > 0; gpus -= gpusPerNode {
		layout = append(layout, min(gpus, gpusPerNode))
	}
	return layout
}
