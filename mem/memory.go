package mem

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/sys/lifetime"
)

// Kind is the location of a [Memory]. It determines which transports can send from the memory directly,
// without first copying it to another buffer.
type Kind uint8

const (
	// Host is pageable host memory: the Go heap, the C heap or a mapping.
	Host Kind = iota
	// Pinned is host memory that is locked in RAM (mlock). It is accepted wherever Host is.
	Pinned
	// OnDevice is the memory of a [Device], which the CPU cannot access.
	OnDevice
)

// String returns the lower-case name of k.
func (k Kind) String() string {
	switch k {
	case Host:
		return "host"
	case Pinned:
		return "pinned"
	case OnDevice:
		return "device"
	}
	return fmt.Sprintf("mem.Kind(%d)", uint8(k))
}

// Memory is a view of a contiguous byte range in host or device memory. It does not own the bytes,
// and copying a Memory does not copy them. The zero value is empty host memory.
type Memory struct {
	b   []byte    // must not be dereferenced for device memory
	loc *location // nil for kind Host
}

// location holds the kind and device of a Memory. It is stored by pointer to keep Memory cheap to
// copy, which matters for small collectives.
type location struct {
	kind   Kind
	device Device
	life   lifetime.State
}

var pinned = &location{kind: Pinned}

// Device identifies an accelerator with its own memory, such as a GPU. Implementations must be
// comparable. The interface reduce.Device adds the operations.
type Device interface {
	// String returns the device's name, such as "cuda:0".
	String() string
}

// Bytes returns a view of b as host memory, without copying.
func Bytes(b []byte) Memory { return Memory{b: b} }

// Bytes returns m as a slice, without copying. It returns nil for device memory.
func (m Memory) Bytes() []byte {
	if m.loc != nil && m.loc.kind == OnDevice {
		return nil
	}
	return m.b
}

// Device returns the device that holds m, or nil for host memory.
func (m Memory) Device() Device {
	if m.loc == nil {
		return nil
	}
	return m.loc.device
}

// Lifetime is for Ringo's own packages. It returns the state that all slices of one result of [At] share, or nil for host
// memory.
func (m Memory) Lifetime() *lifetime.State {
	if m.Kind() != OnDevice {
		return nil
	}
	return &m.loc.life
}

// Len returns the length of m in bytes.
func (m Memory) Len() int { return len(m.b) }

// Kind returns the location of m.
func (m Memory) Kind() Kind {
	if m.loc == nil {
		return Host
	}
	return m.loc.kind
}

// Slice returns the n bytes of m that start at off. Like a slice expression, it panics if the range
// is out of bounds.
func (m Memory) Slice(off, n int) Memory {
	return Memory{b: m.b[off : off+n : off+n], loc: m.loc}
}
