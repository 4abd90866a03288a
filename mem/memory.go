package mem

import "fmt"

// Kind says which processor can address a Memory, and so which transports can
// send from it without staging.
type Kind uint8

const (
	// Host is ordinary process memory: Go heap, C heap or an anonymous mapping.
	Host Kind = iota
	// Pinned is process memory whose pages the kernel was told to keep resident
	// (mlock). Everything that takes Host takes Pinned.
	Pinned
	// OnDevice is memory of a [Device]: the host's processors cannot address it.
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

// Memory is a contiguous range of bytes and the Kind of place it lies in. It is
// a value: copying it copies the description, never the bytes. The zero Memory
// is empty host memory. Memory does not own what it describes.
type Memory struct {
	b   []byte    // of a device: its addresses, which nobody here may touch
	loc *location // nil: ordinary host memory
}

// location is where a Memory lies. A pointer to it keeps Memory small: collectives of a few
// bytes copy several.
type location struct {
	kind   Kind
	device Device
}

var pinned = &location{kind: Pinned}

// Device is a processor with memory of its own, such as a GPU. What it can do is said
// elsewhere; here it only says whose memory something is. It is comparable.
type Device interface {
	// String is the device's name, as in "cuda:0".
	String() string
}

// DMABufExporter is a Device whose memory others of the machine can be given, such as network cards.
type DMABufExporter interface {
	Device
	// ExportDMABuf returns the descriptor of a DMA-BUF (Linux's name for memory that devices share)
	// that holds m, and the byte at which m begins there. The caller closes it. Without one, -1,
	// m's addresses may still be registered like the host's, if a module of the kernel
	// translates them. The error says why there is no way.
	ExportDMABuf(m Memory) (fd, off int, err error)
}

// Bytes describes b as host memory. The bytes stay the caller's.
func Bytes(b []byte) Memory { return Memory{b: b} }

// Bytes returns the range as a slice without copying; nil for memory of a Device.
func (m Memory) Bytes() []byte {
	if m.loc != nil && m.loc.kind == OnDevice {
		return nil
	}
	return m.b
}

// Device is whose memory m is; nil for the host's.
func (m Memory) Device() Device {
	if m.loc == nil {
		return nil
	}
	return m.loc.device
}

// Len is the length of the range in bytes.
func (m Memory) Len() int { return len(m.b) }

// Kind says where the range lies.
func (m Memory) Kind() Kind {
	if m.loc == nil {
		return Host
	}
	return m.loc.kind
}

// Slice returns the n bytes of m that start at off. Like slicing a Go slice it
// panics when the range does not lie within m.
func (m Memory) Slice(off, n int) Memory {
	return Memory{b: m.b[off : off+n : off+n], loc: m.loc}
}
