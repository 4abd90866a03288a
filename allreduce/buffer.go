package allreduce

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Buffer is memory that a Group allocated. Ranks of one host read and write each
// other's Buffers directly, so collectives on them are several times faster than
// on ordinary slices; over the network they are registered and in huge pages
// where the system gives any.
//
// Several requests may use parts of one Buffer. It ends with Close, or with
// the Group. Thousands of small ones are cheap: they share descriptors and mappings. The
// system has the memory of a short Buffer back when others that came with it are closed, too.
type Buffer struct {
	g      *Group
	memory mem.Memory
	slab   *slab // nil: the Buffer is empty
	off, n int   // in the slab
	closed atomic.Bool
}

// Alloc returns a Buffer of n zero bytes, which begins at a multiple of 64. It waits for a running
// collective. Where memory is short the error says how much was wanted, where, and what to do.
func (g *Group) Alloc(n int) (*Buffer, error) {
	if n < 0 || n > math.MaxInt/2 {
		return nil, fmt.Errorf("%w: a buffer of %d bytes", ErrInvalid, n)
	}
	if err := g.lock(); err != nil {
		return nil, err
	}
	defer g.mu.Unlock()
	if err := g.err(); err != nil {
		return nil, err
	}
	b := &Buffer{g: g, n: (n + line - 1) / line * line}
	if n == 0 {
		return b, nil
	}
	var err error
	if b.slab, b.off, err = g.cut(b.n); err != nil {
		return nil, err
	}
	b.memory = b.slab.memory.Slice(b.off, n)
	g.buffers[b.memory.Address()] = b
	return b, nil
}

// Memory is the Buffer's bytes; empty after Close.
func (b *Buffer) Memory() mem.Memory {
	if b.closed.Load() {
		return mem.Memory{}
	}
	return b.memory
}

// Close gives the memory back: nobody may touch its bytes any more. It waits for a running
// collective. While one that Start was given uses the Buffer, Close refuses: Wait for that one first.
// It does nothing once the Group is closed.
func (b *Buffer) Close() error {
	g := b.g
	if err := g.queue.uses(b.memory); err != nil { // also one that runs
		return err
	}
	if err := g.lock(); err != nil {
		return err
	}
	defer g.mu.Unlock()
	if g.closed {
		return nil
	}
	if err := errors.Join(g.queue.uses(b.memory), g.repeats(b.memory)); err != nil {
		return err
	}
	if b.closed.Swap(true) {
		return fmt.Errorf("%w: buffer closed twice", ErrInvalid)
	}
	if b.slab == nil {
		return nil
	}
	delete(g.buffers, b.memory.Address())
	if b.slab.put(b.off, b.n); !b.slab.empty() {
		return nil
	}
	g.slabs = slices.DeleteFunc(g.slabs, func(s *slab) bool { return s == b.slab })
	return b.slab.close()
}

// Alloc returns a slice of n zero elements in a Buffer of g: the fastest memory
// for collectives. It ends when g is closed, or with Free.
func Alloc[T reduce.Number](g *Group, n int) ([]T, error) {
	size := reduce.TypeOf[T]().Size()
	if n > math.MaxInt/size {
		return nil, fmt.Errorf("%w: a buffer of %d elements", ErrInvalid, n)
	}
	b, err := g.Alloc(n * size)
	if err != nil {
		return nil, err
	}
	return mem.SliceOf[T](b.memory.Bytes()), nil // not Memory: another goroutine may close the group
}

// Free is Close for the Buffer that Alloc made x of. x must be the whole slice. A slice without
// elements has no Buffer, and nothing is done.
func Free[T reduce.Number](g *Group, x []T) error {
	if cap(x) == 0 {
		return nil
	}
	if err := g.queue.uses(mem.Of(x)); err != nil { // whose turn may take for ever
		return err
	}
	if err := g.lock(); err != nil {
		return err
	}
	b, closed := g.buffers[mem.Of(x[:1]).Address()], g.closed
	g.mu.Unlock()
	switch {
	case closed: // with the group
		return nil
	case b == nil || b.memory.Len() != mem.Of(x).Len():
		return fmt.Errorf("%w: the slice is not one of Alloc's, or not the whole of one", ErrInvalid)
	}
	return b.Close()
}
