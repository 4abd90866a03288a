package bench

import (
	"errors"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Placement of user memory: where a run's buffers lie.
type MemoryKind string

// The kinds of buffers that can be measured.
const (
	// Registered buffers come from the group, which knows what is best. What runs on them is prepared.
	Registered MemoryKind = "registered"
	// Unregistered buffers are private memory that the group has not seen before.
	Unregistered MemoryKind = "ordinary"
	// HugePages buffers are ordinary ones in huge pages.
	HugePages MemoryKind = "huge"
)

// registered says that the buffers are Registered, as they are by default.
func (k MemoryKind) registered() bool { return k == Registered || k == "" }

// arena is a rank's two buffers, each large enough for the largest array of the
// run.
type arena struct {
	buffers []Buffer
	views   [2]view
	stream  reduce.Stream // of a Device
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

// Close gives the memory back.
func (a *arena) Close() error {
	var errs []error
	if a.stream != nil { // first: it may still copy
		errs = append(errs, a.stream.Close())
	}
	for _, b := range a.buffers {
		errs = append(errs, b.Close())
	}
	return errors.Join(errs...)
}
