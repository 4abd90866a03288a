package allreduce_test

import (
	"context"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
)

func ExampleBroadcastValue() {
	type settings struct {
		Model  string
		Layers []int
	}

	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		var s settings
		if g.Rank() == 0 {
			s = settings{Model: "small", Layers: []int{64, 10}}
		}
		return allreduce.BroadcastValue(ctx, g, s, 0)
	})
	// Output:
	// rank 0: {small [64 10]}
	// rank 1: {small [64 10]}
}

func ExampleGatherValue() {
	counts := []map[string]int{{"cat": 2}, {"cat": 1, "dog": 4}} // by rank
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		return allreduce.GatherValue(ctx, g, counts[g.Rank()], 0)
	})
	// Output:
	// rank 0: [map[cat:2] map[cat:1 dog:4]]
	// rank 1: []
}

func ExampleSendValue() {
	const tag = 0
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		if g.Rank() == 0 {
			return "sent", allreduce.SendValue(ctx, g, []string{"a.txt", "b.txt"}, 1, tag)
		}

		files, _, err := allreduce.RecvValue[[]string](ctx, g, 0, tag)
		return files, err
	})
	// Output:
	// rank 0: sent
	// rank 1: [a.txt b.txt]
}

// A sample sort leaves each rank with one range of the sorted words.
func ExampleExchange_sampleSort() {
	inputs := [][]string{{"pear", "fig", "apple"}, {"lime", "plum", "date"}, {"kiwi", "cherry", "quince"}} // by rank
	onRanks(3, func(ctx context.Context, g *allreduce.Group) (any, error) {
		return sampleSort(ctx, g, inputs[g.Rank()])
	})
	// Output:
	// rank 0: [apple cherry date]
	// rank 1: [fig kiwi lime]
	// rank 2: [pear plum quince]
}

func sampleSort(ctx context.Context, g *allreduce.Group, words []string) ([]string, error) {
	words = slices.Sorted(slices.Values(words))

	// Evenly spaced samples from all ranks determine where the range of each rank begins.
	var own []string
	for i := range min(g.Size(), len(words)) {
		own = append(own, words[i*len(words)/g.Size()])
	}
	gathered, err := allreduce.AllGatherValue(ctx, g, own)
	if err != nil {
		return nil, err
	}
	samples := slices.Concat(gathered...)
	slices.Sort(samples)

	parts := make([][]string, g.Size())
	for _, word := range words {
		position, _ := slices.BinarySearch(samples, word)
		rank := min(position*g.Size()/len(samples), g.Size()-1)
		parts[rank] = append(parts[rank], word)
	}
	received, err := allreduce.Exchange(ctx, g, parts)
	if err != nil {
		return nil, err
	}

	words = slices.Concat(received...)
	slices.Sort(words)
	return words, nil
}

// In a mixture of experts, each rank holds one expert, and the data decides how many tokens go to each.
func ExampleExchange_mixtureOfExperts() {
	inputs := [][]activation{{{1, 1}, {2, 1}, {3, 1}}, {{5, 1}}} // by rank
	onRanks(2, func(ctx context.Context, g *allreduce.Group) (any, error) {
		return mixExperts(ctx, g, inputs[g.Rank()])
	})
	// Output:
	// rank 0: [[1 20] [2 10] [3 20]]
	// rank 1: [[5 20]]
}

type activation [2]float32

func chooseExpert(token activation, experts int) int { return int(token[0]) % experts }

func applyExpert(expert int, token activation) activation {
	return activation{token[0], token[1] * 10 * float32(expert+1)}
}

func mixExperts(ctx context.Context, g *allreduce.Group, tokens []activation) ([]activation, error) {
	parts := make([][]activation, g.Size())
	for _, token := range tokens {
		expert := chooseExpert(token, g.Size())
		parts[expert] = append(parts[expert], token)
	}
	received, err := allreduce.Exchange(ctx, g, parts)
	if err != nil {
		return nil, err
	}

	for _, part := range received {
		for i := range part {
			part[i] = applyExpert(g.Rank(), part[i])
		}
	}
	returned, err := allreduce.Exchange(ctx, g, received)
	if err != nil {
		return nil, err
	}

	// Each expert returns the tokens in the order in which it got them.
	outputs := make([]activation, len(tokens))
	for i, token := range tokens {
		expert := chooseExpert(token, g.Size())
		outputs[i] = returned[expert][0]
		returned[expert] = returned[expert][1:]
	}
	return outputs, nil
}
