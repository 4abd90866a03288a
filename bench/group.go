package bench

import (
	"context"
	"encoding/json"
	"fmt"
	"io"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Group is the subset of [allreduce.Group] that the benchmark uses. See [FromGroup].
type Group interface {
	Name() string
	Rank() int
	Size() int
	Info() allreduce.Info
	Do(ctx context.Context, r allreduce.Request) error
	Start(ctx context.Context, r allreduce.Request) (*allreduce.Work, error)
	// Prepare creates a persistent request.
	Prepare(r allreduce.Request) (Persistent, error)
	Barrier(ctx context.Context) error
	Split(ctx context.Context, color, key int, options ...allreduce.SubgroupOption) (*allreduce.Group, error)
	// AllGatherBytes is [allreduce.AllGatherBytes].
	AllGatherBytes(ctx context.Context, data []byte) ([][]byte, error)
	Explain(r allreduce.Request) (allreduce.Choice, error)
	// Alloc allocates n bytes of registered memory.
	Alloc(n int) (Buffer, error)
	// Register registers m for collectives until the returned Closer is closed.
	Register(m mem.Memory) (io.Closer, error)
}

// Buffer is allocated memory. Close frees it.
type Buffer interface {
	Memory() mem.Memory
	io.Closer
}

// Persistent is a prepared collective that can run repeatedly.
type Persistent interface {
	Run(ctx context.Context) error
	io.Closer
}

// FromGroup adapts g to the [Group] interface. The caller retains ownership of g.
func FromGroup(g *allreduce.Group) Group { return groupAdapter{g} }

type groupAdapter struct{ *allreduce.Group }

func (a groupAdapter) Alloc(n int) (Buffer, error) { return a.Group.Alloc(n) }

func (a groupAdapter) Register(x mem.Memory) (io.Closer, error) { return a.Group.Register(x) }

func (a groupAdapter) Prepare(r allreduce.Request) (Persistent, error) { return a.Group.Prepare(r) }

func (a groupAdapter) AllGatherBytes(ctx context.Context, data []byte) ([][]byte, error) {
	return allreduce.AllGatherBytes(ctx, a.Group, data)
}

// reduceOverRanks replaces values with their reduction across ranks.
func reduceOverRanks[T int64 | float64](ctx context.Context, g Group, op reduce.Op, values []T) error {
	return g.Do(ctx, allreduce.AllReduceRequest(values, values, op))
}

// gather collects one JSON-encodable value per rank on rank 0. All ranks must call it. The other
// ranks skip decoding, which is expensive in large jobs, and return nil.
func gather[T any](ctx context.Context, g Group, local T) ([]T, error) {
	text, err := json.Marshal(local)
	if err != nil {
		return nil, err
	}

	texts, err := g.AllGatherBytes(ctx, text)
	if err != nil {
		return nil, err
	}
	if g.Rank() != 0 {
		return nil, nil
	}

	all := make([]T, g.Size())
	for rank := range all {
		if err := json.Unmarshal(texts[rank], &all[rank]); err != nil {
			return nil, fmt.Errorf("bench: decode %T from rank %d: %w", local, rank, err)
		}
	}
	return all, nil
}
