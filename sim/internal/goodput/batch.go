package goodput

import "math"

// split is how a GPU computes its part of a batch: so many times a local batch, before the job adds up gradients.
type split struct{ local, accum int }

// splitBatch shares a batch among GPUs. One GPU computes two local batches or more if it is to tell the gradients' noise from them.
func (a *application) splitBatch(batch float64, gpus int, noise bool) split {
	part := math.Ceil(batch/float64(gpus) - epsilon)
	accum := max(1, ceil(part/float64(a.maxLocal)))
	if gpus == 1 && noise {
		accum = max(2, accum)
	}
	return split{max(1, min(ceil(part/float64(accum)), a.maxBatch()/(gpus*accum))), accum}
}

// epsilon is how much more than a whole number counts as that number.
const epsilon = 1e-8

func ceil(x float64) int { return int(math.Ceil(x - epsilon)) }

// batchOption is a batch size that a job can choose.
type batchOption struct {
	split
	seconds float64 // of a step
	scale   float64 // how many times the smallest batch size it is
}

// options are what so many GPUs can share: 50 sizes at equal ratios, from the smallest to the largest.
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
			all = append(all, batchOption{s, a.steps.forSize(on, s.local).accumulated(s), float64(on.gpus*s.local*s.accum) / float64(a.minBatch())})
		}
	}
	a.optionCache[on] = all
	return all
}

// best is the option that makes the most progress, and how much that is in a second.
func (a *application) best(on size, n noise) (best split, rate float64) {
	for _, o := range a.options(on) {
		if r := n.gain(o.scale) / o.seconds; r > rate {
			best, rate = o.split, r
		}
	}
	return best, rate
}

// packedStepTime is how many seconds a step with a batch size takes on so many GPUs of as few nodes as can be.
func (a *application) packedStepTime(batch, gpus int) float64 {
	for len(a.stepCache[batch]) < gpus {
		k := len(a.stepCache[batch]) + 1
		s := a.splitBatch(float64(batch), k, true)
		a.stepCache[batch] = append(a.stepCache[batch], a.steps.forLayout(pack(k, a.gpusPerNode), s.local).accumulated(s))
	}
	return a.stepCache[batch][gpus-1]
}

// pack puts GPUs on as few nodes as can be.
func pack(gpus, gpusPerNode int) (layout []int) {
	for ; gpus > 0; gpus -= gpusPerNode {
		layout = append(layout, min(gpus, gpusPerNode))
	}
	return layout
}
