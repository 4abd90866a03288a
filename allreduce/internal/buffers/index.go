package buffers

import (
	"iter"
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/mem"
)

// An index finds the Registrations that may contain a buffer, in a time that does not grow with their number unless
// they overlap. The zero value is empty.
//
// A Registration of fewer than 2ⁿ bytes is filed under its start, rounded down to a multiple of 2ⁿ. One of 3,000 bytes
// that contains the address 10,000 thus starts in the cell from 8,192 on, or in the cell before it. A cell has room for
// only two Registrations that do not overlap, because each has at least half of its size.
type index struct {
	cells  map[cell][]*Registration
	counts [bits.UintSize + 1]int // of Registrations, by the shift of their cells
	shifts []int                  // those whose counts are not 0
}

// A cell is the range of 2^shift addresses from number<<shift on.
type cell struct {
	shift  int
	number uintptr
}

func cellOf(m mem.Memory) cell {
	shift := bits.Len(uint(m.Len()))
	return cell{shift: shift, number: m.Address() >> shift}
}

func (x *index) add(r *Registration) {
	if x.cells == nil {
		x.cells = map[cell][]*Registration{}
	}
	c := cellOf(r.memory)
	x.cells[c] = append(x.cells[c], r)

	x.counts[c.shift]++
	if x.counts[c.shift] == 1 {
		x.shifts = append(x.shifts, c.shift)
	}
}

// remove deletes r, which must be in x.
func (x *index) remove(r *Registration) {
	c := cellOf(r.memory)
	x.cells[c] = slices.DeleteFunc(x.cells[c], func(other *Registration) bool { return other == r })
	if len(x.cells[c]) == 0 {
		delete(x.cells, c)
	}

	x.counts[c.shift]--
	if x.counts[c.shift] == 0 {
		x.shifts = slices.DeleteFunc(x.shifts, func(shift int) bool { return shift == c.shift })
	}
}

// find returns the Registration of exactly buf, or nil.
func (x *index) find(buf mem.Memory) *Registration {
	for _, r := range x.cells[cellOf(buf)] {
		if sameRange(r.memory, buf) {
			return r
		}
	}
	return nil
}

// near returns all Registrations that contain buf, and a few that do not.
func (x *index) near(buf mem.Memory) iter.Seq[*Registration] {
	return func(yield func(*Registration) bool) {
		for _, shift := range x.shifts {
			number := buf.Address() >> shift
			for _, c := range [...]cell{{shift, number - 1}, {shift, number}} {
				for _, r := range x.cells[c] {
					if !yield(r) {
						return
					}
				}
			}
		}
	}
}

// all returns the Registrations in any order.
func (x *index) all() (all []*Registration) {
	for _, inCell := range x.cells {
		all = append(all, inCell...)
	}
	return all
}
