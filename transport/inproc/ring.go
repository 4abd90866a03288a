package inproc

// minRingSlots is the capacity of a ring after its first push. It must be a power of two.
const minRingSlots = 16

// ring is a growable FIFO ring buffer that does not allocate in steady state. The zero value is
// empty.
type ring[T any] struct {
	slots []T // the length is zero or a power of two, so a mask wraps an index around
	head  int // index of the oldest element
	n     int // number of elements
}

func (r *ring[T]) len() int { return r.n }

// front returns the oldest element, which must exist.
func (r *ring[T]) front() *T { return &r.slots[r.head] }

func (r *ring[T]) push(v T) {
	if r.n == len(r.slots) {
		r.grow()
	}
	tail := (r.head + r.n) & (len(r.slots) - 1)
	r.slots[tail] = v
	r.n++
}

// pop removes the oldest element, which must exist.
func (r *ring[T]) pop() T {
	var zero T
	v := r.slots[r.head]
	r.slots[r.head] = zero // do not keep the caller's buffers alive

	r.head = (r.head + 1) & (len(r.slots) - 1)
	r.n--
	return v
}

// grow doubles the capacity of a full ring and moves the oldest element to index 0.
func (r *ring[T]) grow() {
	slots := make([]T, max(minRingSlots, 2*len(r.slots)))
	n := copy(slots, r.slots[r.head:])
	copy(slots[n:], r.slots[:r.head])

	r.slots = slots
	r.head = 0
}
