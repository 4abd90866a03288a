//go:build linux && cgo

package cuda

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/ringo-ccl/ringo/mem"
)

// processID identifies this process. It is random because PIDs are not unique across containers.
var processID = rand.Uint64()

// exported is the content of a handle from Export. The exporter does not know whether the importer is in the
// same process or in another, so the handle describes the memory for both cases.
type exported struct {
	Process uint64
	Len     uint64

	// For the same process.
	Context uint64
	Address uint64

	// For other processes, which can map only whole allocations.
	Offset     uint64
	Allocation ipcHandle
}

// Export returns a handle with which another rank of this host can read m; see Import. It fails for memory
// from a CUDA memory pool or the virtual memory API, which neither CUDA IPC nor peer access between contexts
// covers.
func (d *device) Export(m mem.Memory) ([]byte, error) {
	e := exported{
		Process: processID,
		Len:     uint64(m.Len()),
		Context: uint64(d.context),
		Address: uint64(m.Address()),
	}
	err := d.do("cuIpcGetMemHandle", func() (err error) {
		e.Allocation, e.Offset, err = ipcGetHandle(m.Address())
		return err
	})
	if err != nil {
		return nil, err
	}
	return binary.Append(nil, binary.LittleEndian, e)
}

// Import gives this device access to the memory of a handle from Export. If the handle comes from another
// process, it maps the memory with CUDA IPC. The driver refuses IPC handles from the same process, so in that
// case it enables peer access to the exporter's context instead.
func (d *device) Import(encoded []byte) (m mem.Memory, release func() error, err error) {
	var e exported
	n, err := binary.Decode(encoded, binary.LittleEndian, &e)
	if err != nil || n != len(encoded) {
		return mem.Memory{}, nil, fmt.Errorf("%s: import: %w: malformed memory handle", d.name, errors.ErrUnsupported)
	}

	if e.Process == processID {
		return d.importFromThisProcess(e)
	}
	return d.importFromOtherProcess(e)
}

func (d *device) importFromThisProcess(e exported) (m mem.Memory, release func() error, err error) {
	if owner := handle(e.Context); owner != d.context {
		err := d.do("cuCtxEnablePeerAccess", func() error { return enablePeerAccess(owner) })
		if err != nil {
			return mem.Memory{}, nil, err
		}
	}

	// Peer access stays enabled, because the application may also rely on it.
	return d.At(uintptr(e.Address), int(e.Len)), nothingToRelease, nil
}

func (d *device) importFromOtherProcess(e exported) (m mem.Memory, release func() error, err error) {
	var base uintptr
	err = d.do("cuIpcOpenMemHandle", func() (err error) {
		base, err = ipcOpenHandle(e.Allocation)
		return err
	})
	if err != nil {
		return mem.Memory{}, nil, err
	}

	release = func() error {
		return d.do("cuIpcCloseMemHandle", func() error { return ipcCloseHandle(base) })
	}
	return d.At(base+uintptr(e.Offset), int(e.Len)), release, nil
}
