package bench

import (
	"context"
	"io"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/mem"
)

// Group is what a run needs of a group of ranks. [Over] makes one from an
// allreduce.Group.
type Group interface {
	Rank() int
	Size() int
	Do(ctx context.Context, r allreduce.Request) error
	// Prepare checks r once, for many runs.
	Prepare(r allreduce.Request) (Persistent, error)
	Barrier(ctx context.Context) error
	// Algorithm names what the group runs r with.
	Algorithm(r allreduce.Request) string
	// Stats says how messages spent their time since the last call.
	Stats() allreduce.Stats
	// Alloc returns n bytes of the memory that is best for collectives.
	Alloc(n int) (Buffer, error)
	// Register prepares other memory for collectives, until the Closer is closed.
	Register(m mem.Memory) (io.Closer, error)
}

// Buffer is memory that somebody has to give back.
type Buffer interface {
	Memory() mem.Memory
	io.Closer
}

// Persistent is a collective that was prepared.
type Persistent interface {
	Run(ctx context.Context) error
	io.Closer
}

// FromGroup lets a run measure g.
func FromGroup(g *allreduce.Group) Group { return groupAdapter{g} }

type groupAdapter struct{ *allreduce.Group }

func (m groupAdapter) Alloc(n int) (Buffer, error) { return m.Group.Alloc(n) }

func (m groupAdapter) Register(x mem.Memory) (io.Closer, error) { return m.Group.Register(x) }

func (m groupAdapter) Prepare(r allreduce.Request) (Persistent, error) { return m.Group.Prepare(r) }

func (m groupAdapter) Algorithm(r allreduce.Request) string {
	c, err := m.Group.Explain(r)
	if err != nil {
		return "-" // the call itself will say why
	}
	return c.Algorithm
}
