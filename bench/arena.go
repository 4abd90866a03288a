package bench

import (
	"errors"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// MemoryKind selects how the benchmark allocates its buffers.
type MemoryKind string

// The supported memory kinds.
const (
	// Registered buffers come from [Group.Alloc], or are registered with the group if they are on a
	// device. Collectives on them run as persistent requests.
	Registered MemoryKind = "registered"
	// Unregistered buffers are process-private memory unknown to the group.
	Unregistered MemoryKind = "unregistered"
	// HugePages buffers are unregistered host buffers backed by huge pages.
	HugePages MemoryKind = "huge"
)

// registered reports whether k is Registered, the default.
func (k MemoryKind) registered() bool { return k == Registered || k == "" }

// arena holds a rank's two buffers, each sized for the largest message of the run.
type arena struct {
	buffers []Buffer
	views   [2]view
	stream  reduce.Stream // nil for host memory
}

// newArena allocates two buffers of n bytes.
func newArena(g Group, c *Config, n int) (a *arena, err error) {
	a = &arena{}
	if c.Device != nil {
		if a.stream, err = c.Device.NewStream(); err != nil {
			return nil, err
		}
	}
	for i := range a.views {
		b, err := allocate(g, c, n)
		if err != nil {
			return nil, errors.Join(err, a.Close())
		}
		a.buffers = append(a.buffers, b)
		a.views[i] = view{Memory: b.Memory(), s: a.stream}
		if a.stream != nil {
			a.views[i].host = make([]byte, n)
		}
	}
	return a, nil
}

func allocate(g Group, c *Config, n int) (Buffer, error) {
	kind := c.Memory
	if c.Device != nil {
		return newDeviceBuffer(g, c.Device, n, kind != Unregistered)
	}
	if kind.registered() {
		return g.Alloc(n)
	}
	return mem.AllocWith(n, mem.AllocOptions{HugePages: kind == HugePages})
}

// Close frees the buffers.
func (a *arena) Close() error {
	var errs []error
	if a.stream != nil { // close the stream first: copies may be in flight
		errs = append(errs, a.stream.Close())
	}
	for _, b := range a.buffers {
		errs = append(errs, b.Close())
	}
	return errors.Join(errs...)
}
