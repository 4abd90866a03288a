package extension

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A HardwareDriver is a Driver that depends on a device or an operating system feature. If Open fails
// although a host of the job has it, the fallback to another transport is logged as a warning.
type HardwareDriver interface {
	transport.Driver
	// HasHardware reports whether this host has the device, usable or not.
	HasHardware() bool
}

// A NetworkDescriber is a Transport that can name the network that it uses.
type NetworkDescriber interface {
	// Network describes the NIC and its link speed, as in "eth0 10.0.0.5/24, 100 Gbit/s". It is safe for
	// concurrent use.
	Network() string
}

// A PathDescriber is a Transport that knows the speed of the network to other hosts. A group selects its
// algorithms accordingly. The methods do not communicate, and return 0 if the value is unknown.
type PathDescriber interface {
	// RoundTrip returns the round-trip time to a rank that has been connected. It should exclude the time that
	// messages wait in queues or for a CPU.
	RoundTrip(rank int) time.Duration
	// LinkRate returns the nominal rate of this rank's interface in Gbit/s. It must not be a measurement. The
	// rate can affect the choice of the algorithm and thereby the rounding of a sum, which must be the same in
	// every run.
	LinkRate() float64
}

// A Multinetwork is a Transport that can spread one Conn over several networks, which all ranks list in the same
// order. Its methods are safe for concurrent use.
type Multinetwork interface {
	// Networks returns an element for each network that Dial uses for the listener at addr. The element is the
	// address that other hosts try first on that network.
	Networks(addr string) []string
	// DialOn is like Dial, but the connection uses only the given networks, which are indexes in the result of
	// Networks. There must be at least one.
	DialOn(ctx context.Context, addr string, peer transport.Peer, networks []int) (transport.Conn, error)
	// MTU returns an upper bound on the size of the packets that this rank sends to other hosts.
	MTU() int
}

// A LossCounter is a Transport that notices lost packets. Losses may be due to incast, where many ranks send
// to one at the same time and overflow a queue of the switch.
type LossCounter interface {
	// Retransmissions returns the number of packets that the open connections have had to send again, or 0 if it is
	// unknown. It costs a system call per socket.
	Retransmissions() int
}

// A NICAssigner is a Transport that divides the NICs of a host among its ranks.
type NICAssigner interface {
	// Affinity returns the location of this rank within its host.
	Affinity() Affinity
	// AssignNIC selects and returns the NIC of this rank. local describes all ranks of the host, in the same
	// order on each of them, and self is this rank's index in it. No connection or region may be open. If
	// AssignNIC is called several times, the last call counts. If it is never called, the transport assumes that
	// the rank is alone on its host.
	AssignNIC(local []Affinity, self int) transport.NIC
}

// Affinity is the location of a rank within its host.
type Affinity struct {
	GPU  string `json:"gpu,omitempty"`  // PCI address, such as "0000:07:00.0"; empty if unknown
	NUMA []int  `json:"numa,omitempty"` // NUMA nodes on which the rank may run; empty if unknown
	// Unreachable names the NICs of the host through which no test message reached another host. No rank
	// gets one of them, unless the host has no others.
	Unreachable []string `json:"unreachable,omitempty"`
}

// A NICConn is a Conn of a [NICAssigner] that can name its end.
type NICConn interface {
	// NIC returns the name of the local NIC, or "" if the connection has not selected one yet.
	NIC() string
}

// A GPUDirectChecker is a Transport that tests whether its NICs can access a GPU before it registers any
// memory of that GPU. If none of the rank's own NICs can, Register returns a [*transport.GPUDirectError]. The
// transport logs one warning for each cause of a failed test, except for the causes that CheckGPUDirect has
// already returned to its caller.
type GPUDirectChecker interface {
	// CheckGPUDirect runs those tests for d that have no outcome yet, and returns one fault for each cause of a
	// failure. usable reports whether Register accepts the memory of d. If it is true and there are faults, only
	// the connections on some NICs cannot access d. An error means that the tests could not run yet, for example
	// because d has no free memory. CheckGPUDirect is safe for concurrent use.
	CheckGPUDirect(ctx context.Context, d mem.Device) (faults []*transport.GPUDirectError, usable bool, err error)
}

// A GPUDirectConn is a Conn whose NIC may be unable to access GPU memory, even though Register has accepted
// that memory for another NIC. A request on such memory fails the connection, so callers must ask CanAccess
// first. A type that wraps a GPUDirectConn must therefore forward its methods.
type GPUDirectConn interface {
	NICConn
	// CanAccess reports whether requests may use region, which is on a GPU. It returns false until the
	// connection has selected its NIC, which happens before the connection's first completion. From then on, the
	// answer for a region does not change.
	CanAccess(region transport.MemoryRegion) bool
}
