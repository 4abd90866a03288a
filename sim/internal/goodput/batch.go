package goodput

import "math"

// split describes gradient accumulation: each GPU processes accum micro-batches of size local per
// step.
type split struct{ local, accum int }

// splitBatch divides a global batch among GPUs, with as few micro-batches as fit in a GPU's memory.
// If estimatesNoise is set, a single GPU uses at least two, because it takes two gradients to
// estimate their variance. Rounding up may enlarge the batch, but not beyond the measured sizes.
func (a *application) splitBatch(batch float64, gpus int, estimatesNoise bool) split {
	perGPU := math.Ceil(batch/float64(gpus) - epsilon)
	accum := max(1, ceil(perGPU/float64(a.maxLocal)))
	if gpus == 1 && estimatesNoise {
		accum = max(2, accum)
	}

	local := ceil(perGPU / float64(accum))
	local = min(local, a.maxBatch()/(gpus*accum))
	return split{local: max(1, local), accum: accum}
}

// batch returns the global batch size on the given number of GPUs.
func (s split) batch(gpus int) int {
	return gpus * s.local * s.accum
}

// epsilon keeps floating-point error from rounding an integer up.
const epsilon = 1e-8

func ceil(x float64) int {
	return int(math.Ceil(x - epsilon))
}

// batchOption is a candidate batch size for an adaptive job.
type batchOption struct {
	split
	seconds float64 // step time
	scale   float64 // batch size relative to the smallest one
}

// options returns the feasible candidates among 50 geometrically spaced batch sizes.
func (a *application) options(on size) []batchOption {
	if options, known := a.optionCache[on]; known {
		return options
	}

	const count = 50
	smallest, largest := float64(a.minBatchOn(on.gpus)), float64(a.maxBatch())
	var options []batchOption
	for i := range count {
		batch := smallest * math.Pow(largest/smallest, float64(i)/(count-1))
		scaledUp := batch > float64(a.minBatch())+epsilon
		s := a.splitBatch(batch, on.gpus, scaledUp)
		if s.local < a.minLocal || s.local > a.maxLocal {
			continue
		}
		options = append(options, batchOption{
			split:   s,
			seconds: a.steps.forSize(on, s.local).accumulated(s),
			scale:   a.scale(s.batch(on.gpus)),
		})
	}

	a.optionCache[on] = options
	return options
}

// bestSplit returns the split with the highest goodput, and that goodput in progress per second. A
// larger batch makes more progress per step, but its steps take longer.
func (a *application) bestSplit(on size, n noise) (split, float64) {
	var best split
	bestGoodput := 0.0
	for _, o := range a.options(on) {
		goodput := n.gain(o.scale) / o.seconds
		if goodput > bestGoodput {
			best = o.split
			bestGoodput = goodput
		}
	}
	return best, bestGoodput
}

// packedStepTime returns the step time in seconds when the GPUs occupy as few nodes as possible.
func (a *application) packedStepTime(batch, gpus int) float64 {
	const estimatesNoise = true // even at the smallest batch size, unlike in jobProgress.chooseSplit

	// The cache holds the times for 1, 2, 3, ... GPUs without gaps.
	for n := len(a.stepCache[batch]) + 1; n <= gpus; n++ {
		s := a.splitBatch(float64(batch), n, estimatesNoise)
		layout := pack(n, a.gpusPerNode)
		seconds := a.steps.forLayout(layout, s.local).accumulated(s)
		a.stepCache[batch] = append(a.stepCache[batch], seconds)
	}
	return a.stepCache[batch][gpus-1]
}

// pack returns the per-node GPU counts that use as few nodes as possible.
func pack(gpus, gpusPerNode int) []int {
	var layout []int
	for left := gpus; left > 0; left -= gpusPerNode {
		layout = append(layout, min(left, gpusPerNode))
	}
	return layout
}
