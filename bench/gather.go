package bench

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// gather collects one JSON-encodable value per rank on rank 0. All ranks must call it. The other
// ranks skip decoding, which is expensive in large jobs, and return nil.
func gather[T any](ctx context.Context, g Group, local T) ([]T, error) {
	text, err := json.Marshal(local)
	if err != nil {
		return nil, err
	}
	longest := []int64{int64(len(text))}
	m := mem.Of(longest)
	err = g.Do(ctx, allreduce.Request{Collective: schedule.AllReduce, Type: reduce.Int64, Op: reduce.Max, Dst: m, Src: m})
	if err != nil {
		return nil, fmt.Errorf("bench: gather %T: %w", local, err)
	}
	size := int(longest[0])
	texts := make([]byte, g.Size()*size)
	own := texts[g.Rank()*size:][:size]
	for i := copy(own, text); i < size; i++ {
		own[i] = ' '
	}
	err = g.Do(ctx, allreduce.Request{Collective: schedule.AllGather, Type: reduce.Uint8, Dst: mem.Of(texts), Src: mem.Of(own)})
	if err != nil {
		return nil, fmt.Errorf("bench: gather %T: %w", local, err)
	}
	if g.Rank() != 0 {
		return nil, nil
	}
	all := make([]T, g.Size())
	for rank := range all {
		if err := json.Unmarshal(texts[rank*size:][:size], &all[rank]); err != nil {
			return nil, fmt.Errorf("bench: decode %T from rank %d: %w", local, rank, err)
		}
	}
	return all, nil
}
