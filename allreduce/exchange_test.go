package allreduce_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// arrange returns copies of parts, in one of the ways in which a program may have them in memory.
func arrange[T any](rnd *rand.Rand, parts [][]T) [][]T {
	order := rnd.Perm(len(parts))
	if rnd.IntN(3) > 0 {
		slices.Sort(order)
	}
	gap := pick(rnd, 0, 0, 1)

	all := make([]T, 0, len(slices.Concat(parts...))+gap*len(parts))
	arranged := make([][]T, len(parts))
	for _, i := range order {
		start := len(all)
		all = append(all, parts[i]...)
		arranged[i] = all[start:]
		all = all[:len(all)+gap]
	}

	switch i := rnd.IntN(len(parts)); rnd.IntN(4) {
	case 0:
		arranged[i] = slices.Clone(arranged[i])
	case 1:
		arranged[i] = slices.Clip(arranged[i])
	}
	return arranged
}

// exchangeStep returns a step that exchanges parts of random lengths, whose elements come from element.
func exchangeStep[T comparable](gen *generator, element func() T) step {
	sent := generate(gen.ranks, func() [][]T {
		return generate(gen.ranks, func() []T { return generate(pick(gen.Rand, 0, 1, 777, 12_001), element) })
	})

	return func(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error {
		parts := arrange(rnd, sent[g.Rank()])
		got, err := allreduce.Exchange(ctx, g, parts)
		if err != nil {
			return err
		}
		if !slices.EqualFunc(parts, sent[g.Rank()], slices.Equal) {
			return fmt.Errorf("Exchange of %T has modified its input", parts)
		}

		// The results must share no memory with the input, and must not grow into each other.
		for rank := range parts {
			clear(parts[rank])
			_ = append(got[rank], *new(T))
		}
		for rank := range sent {
			if !slices.Equal(got[rank], sent[rank][g.Rank()]) {
				return fmt.Errorf("Exchange of %T: wrong part from rank %d", parts, rank)
			}
		}
		return nil
	}
}

func TestExchange(t *testing.T) {
	type odd struct{ a, b, c byte } // gob would reject it

	rnd := testenv.Rand(t)
	for name, configure := range sampleMap(rnd, 2, topologies()) {
		gen := &generator{Rand: rand.New(rand.NewPCG(rnd.Uint64(), 0)), ranks: 1 + rnd.IntN(5)}
		t.Run(fmt.Sprintf("%s/P=%d", name, gen.ranks), func(t *testing.T) {
			var steps []step
			for range 8 {
				steps = append(steps,
					exchangeStep(gen, gen.Float64),
					exchangeStep(gen, func() odd { return odd{gen.randomByte(), 1, gen.randomByte()} }),
					exchangeStep(gen, gen.randomWord))
			}
			steps = append(steps, exchangeStep(gen, func() struct{} { return struct{}{} }))
			requireNoErrors(t, runRanks(t, configure(gen.ranks, allreduce.Config{}), gen.inRandomOrder(steps)))
		})
	}
}

func TestExchangeOfOnePartWithAllRanks(t *testing.T) {
	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		part := append(make([]int, 0, 10), g.Rank())
		got, err := allreduce.Exchange(ctx, g, [][]int{part, part, part})
		assert.Equal(t, [][]int{{0}, {1}, {2}}, got)
		return err
	}))
}

func TestExchangeWithBadParts(t *testing.T) {
	tooLong := make([]int64, allreduce.MaxValueSize/8+1) // never touched, so it takes no memory
	culprit := testenv.Rand(t).IntN(3)
	prefix := fmt.Sprintf("invalid argument: exchange: rank %d: ", culprit)

	requireNoErrors(t, runGroup(t, 3, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		numbers := make([][]int64, 3)
		words := make([][]string, 3)
		long := make([][]int64, 3)
		if g.Rank() == culprit {
			numbers = nil
			words = make([][]string, 4)
			long[1] = tooLong
		}

		_, err := allreduce.Exchange(ctx, g, numbers)
		assert.EqualError(t, err, prefix+"got 0 parts, want 3 (one per rank)")
		_, err = allreduce.Exchange(ctx, g, words)
		assert.EqualError(t, err, prefix+"got 4 parts, want 3 (one per rank)")
		_, err = allreduce.Exchange(ctx, g, long)
		assert.ErrorContains(t, err, prefix+"part 1 has 1073741832 bytes, want at most 1073741824")
		return g.Barrier(ctx)
	}))
}

func TestSampleSort(t *testing.T) {
	rnd := testenv.Rand(t)
	inputs := generate(1+rnd.IntN(5), func() []string {
		return generate(pick(rnd, 0, 3, 2000), func() string { return strconv.Itoa(rnd.IntN(500)) })
	})
	want := slices.Concat(inputs...)
	slices.Sort(want)

	outputs := make([][]string, len(inputs))
	requireNoErrors(t, runGroup(t, len(inputs), allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) (err error) {
		outputs[g.Rank()], err = sampleSort(ctx, g, inputs[g.Rank()])
		return err
	}))
	require.Equal(t, want, slices.Concat(outputs...))
}

func TestMixtureOfExperts(t *testing.T) {
	rnd := testenv.Rand(t)
	inputs := generate(1+rnd.IntN(5), func() []activation {
		return generate(pick(rnd, 0, 3, 20_000), func() activation { return activation{float32(rnd.IntN(100)), rnd.Float32()} })
	})

	requireNoErrors(t, runGroup(t, len(inputs), allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		tokens := inputs[g.Rank()]
		want := make([]activation, len(tokens))
		for i, token := range tokens {
			want[i] = applyExpert(chooseExpert(token, g.Size()), token)
		}

		got, err := mixExperts(ctx, g, tokens)
		assert.Equal(t, want, got)
		return err
	}))
}
