package staging

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Unregistered is a transport.MemoryRegion for memory that is not registered. The engine either
// registers it on demand, one window at a time while other windows are in flight, or copies it
// through bounce buffers, depending on pipeline.Config.RegisterThreshold.
type Unregistered struct {
	M mem.Memory
	// Cause is the error of a failed registration, or nil if none was attempted.
	Cause error
}

// Memory returns u.M.
func (u *Unregistered) Memory() mem.Memory { return u.M }

// Close does nothing.
func (u *Unregistered) Close() error { return nil }

// TryRegister registers m with tr. If tr pins memory, a failure is not fatal, since it may be due
// to the locked-memory limit: TryRegister then returns an Unregistered region and the cause as
// pinErr.
func TryRegister(tr transport.Transport, m mem.Memory) (region transport.MemoryRegion, pinErr, err error) {
	region, err = tr.Register(m)
	if err != nil && tr.Caps().PinsMemory {
		return &Unregistered{M: m, Cause: err}, err, nil
	}
	return region, nil, err
}

// IsUnregistered reports whether region is an *Unregistered.
func IsUnregistered(region transport.MemoryRegion) bool {
	_, ok := region.(*Unregistered)
	return ok
}

// DeservesWarning reports whether err, the failure of a registration, should be logged. It should not if it is
// nil, if the group has been aborted, or if the test of GPUDirect RDMA has already reported the problem; see
// [extension.GPUDirectChecker].
func DeservesWarning(err error) bool {
	_, reported := errors.AsType[*transport.GPUDirectError](err)
	return err != nil && !reported && !errors.Is(err, transport.ErrClosed)
}

// Access is how the data of a registered region reaches a connection.
type Access uint8

const (
	// Direct means that requests may use the region.
	Direct Access = iota
	// ThroughHost means that the region is on a GPU that the connection's NIC cannot access.
	ThroughHost
	// Undecided means that the connection has not selected its NIC yet. It does so while it handles its first
	// request. The caller must have posted a request, and asks again when that request has completed.
	Undecided
)

// AccessOf returns how the data of a registered region reaches conn.
func AccessOf(conn transport.Conn, region transport.MemoryRegion) Access {
	c, ok := conn.(extension.GPUDirectConn)
	switch {
	case !ok || region.Memory().Kind() != mem.OnDevice:
		return Direct
	case c.NIC() == "":
		return Undecided
	case c.CanAccess(region):
		return Direct
	default:
		return ThroughHost
	}
}
