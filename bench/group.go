package bench

import (
	"context"
	"io"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
)

// Group is the subset of [allreduce.Group] that the benchmark uses. See [FromGroup].
type Group interface {
	Rank() int
	Size() int
	Do(ctx context.Context, r allreduce.Request) error
	// Prepare creates a persistent request.
	Prepare(r allreduce.Request) (Persistent, error)
	Barrier(ctx context.Context) error
	// Algorithm returns the name of the algorithm selected for r.
	Algorithm(r allreduce.Request) string
	// Stats returns the pipeline statistics accumulated since the previous call.
	Stats() allreduce.Stats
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

func (m groupAdapter) Alloc(n int) (Buffer, error) { return m.Group.Alloc(n) }

func (m groupAdapter) Register(x mem.Memory) (io.Closer, error) { return m.Group.Register(x) }

func (m groupAdapter) Prepare(r allreduce.Request) (Persistent, error) { return m.Group.Prepare(r) }

func (m groupAdapter) Algorithm(r allreduce.Request) string {
	c, err := m.Group.Explain(r)
	if err != nil {
		return "-" // running the request reports the error
	}
	return c.Algorithm
}
