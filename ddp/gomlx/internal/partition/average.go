package partition

import (
	"errors"
	"math/rand/v2"
	"slices"

	"github.com/gomlx/compute"

	"github.com/ringo-ccl/ringo/ddp/gomlx/internal/record"
)

// ErrAllGather means that the graph passed to [Average] has a mark named AllGather.
var ErrAllGather = errors.New("the graph gathers a value")

// Average returns the program for gomlx's KeepLocal. Unlike the graph of [Split], g was built for the rows of
// part alone, and the program runs it unchanged except for averages. Each mark named Mean becomes a mean over
// the ranks, weighted by their numbers of rows. So does each result that would otherwise differ between the
// ranks. The other arguments are those of Split.
func Average(g *record.Function, perRow []int, part Part, target *Target) (*Program, error) {
	e := newEmitter(g, part, target)
	copies := map[*record.Value]compute.Value{}
	differs := map[*record.Value]bool{} // between the ranks
	for i, v := range g.Parameters {
		copies[v] = e.Check(e.F.Parameter(v.Name, v.Shape, nil))

		// The variables of a metric count as different too. A metric adds up the number of rows, which is a constant
		// in g but differs between the ranks.
		differs[v] = at(perRow, i, 0) > 0 || v.IsMetric()

		// Give each rank its own random numbers. In a decomposed generator, the operations that compute the next
		// state cannot be told from those that compute the random bits. The next state therefore differs between the
		// ranks too, and mean gives all ranks that of the first rank.
		if isDecomposedGenerator(g, v) {
			copies[v] = e.ownStream(copies[v], v)
			differs[v] = true
		}
	}

	for _, o := range g.Live() {
		var inputs []compute.Value
		for _, v := range o.Inputs {
			inputs = append(inputs, copies[v])
		}

		switch o.Name {
		case AllGather:
			return nil, ErrAllGather

		case Mean:
			copies[o.Outputs[0]] = e.mean(inputs[0], o.Inputs[0])

		case "RNGBitGenerator":
			// The ranks share the generator's state, but each needs its own dropout masks.
			state, bits := o.Outputs[0], o.Outputs[1]
			copies[state] = e.Apply(o, inputs)[0]
			copies[bits] = e.Apply(o, []compute.Value{e.ownStream(inputs[0], state)})[1]
			differs[state] = differs[o.Inputs[0]]
			differs[bits] = true

		default:
			anyDiffers := slices.ContainsFunc(o.Inputs, func(v *record.Value) bool { return differs[v] })
			for i, output := range e.Apply(o, inputs) {
				copies[o.Outputs[i]] = output
				differs[o.Outputs[i]] = anyDiffers
			}
		}
	}

	results := make([]compute.Value, len(g.Results))
	for _, i := range g.ResultOrder() {
		v := g.Results[i]
		results[i] = copies[v]
		if differs[v] {
			results[i] = e.mean(copies[v], v)
		}
	}
	return e.finish(results)
}

// mean returns the weighted mean of x, which is a copy of v. Integers come from the first rank instead.
func (e *emitter) mean(x compute.Value, v *record.Value) compute.Value {
	dtype := v.Shape.DType
	if !dtype.IsFloat() && !dtype.IsComplex() {
		return e.sum(e.once(x, v.Shape), v, exactSum)
	}

	weight := float64(e.part.End-e.part.First) / float64(e.part.Rows)
	return e.sum(e.Binary(compute.Function.Mul, x, e.Scalar(dtype, weight)), v, roundableSum)
}

// isDecomposedGenerator reports whether a parameter is the state of a random number generator that the
// backend lacks, and that GoMLX has therefore built from other operations.
func isDecomposedGenerator(g *record.Function, v *record.Value) bool {
	generates := func(o *record.Op) bool { return o.Name == "RNGBitGenerator" && o.Inputs[0] == v }
	return record.IsRandomState(v.Name) && !slices.ContainsFunc(g.Ops, generates)
}

// ownStream returns a state of a random number generator that differs from those of the other ranks.
// state has the shape of v.
func (e *emitter) ownStream(state compute.Value, v *record.Value) compute.Value {
	// Add an offset to every word of the state, because it depends on the algorithm which words are the key. The
	// offsets are pseudorandom, since regular ones could give the ranks shifted copies of one stream. With
	// SplitMix64, for example, adding a multiple of the golden ratio only skips ahead.
	words := make([]uint64, v.Shape.Size())
	if e.part.Index > 0 {
		source := rand.NewPCG(uint64(e.part.Index), 0)
		for i := range words {
			words[i] = source.Uint64()
		}
	}

	offset := e.Check(e.F.Constant(words, v.Shape.Dimensions...))
	return e.Binary(compute.Function.Add, state, e.Convert(offset, v.Shape.DType))
}
