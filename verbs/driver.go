package verbs

import (
	"context"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/transport"
)

// Name is the driver's name.
const Name = "verbs"

// Config selects and configures the RDMA devices.
type Config struct {
	// Control is the driver for the connections that set up and monitor queue pairs, usually
	// tcp.New(tcp.Config{}). It is required.
	Control transport.Driver
	// Devices lists the devices ("mlx5_0") or ports ("mlx5_0:2") to use. The default is one port:
	// the first returned by Find, or the one closest to NearPCIDevice.
	Devices []string
	// NearPCIDevice is the PCI address, such as "0000:07:00.0", of the GPU or other device whose
	// memory will be transferred. If it is empty, ports are chosen by their NUMA distance from the
	// process's CPUs.
	NearPCIDevice string
	// TrafficClass is the traffic class of RoCE packets, which switches use to recognize lossless
	// traffic. The default is 0.
	TrafficClass uint8
}

// Driver is the transport.Driver for RDMA.
type Driver struct {
	cfg   Config
	ports atomic.Pointer[[]Port]
}

var _ transport.HardwareDriver = (*Driver)(nil)

// New returns a driver with the given configuration.
func New(cfg Config) *Driver { return &Driver{cfg: cfg} }

// Ports returns the ports used by the last successful Open, in the order of Config.Devices, or nil
// if there has been none.
func (d *Driver) Ports() []Port {
	if ports := d.ports.Load(); ports != nil {
		return *ports
	}
	return nil
}

// Name returns "verbs".
func (d *Driver) Name() string { return Name }

// Check opens and closes the devices to test whether Open would succeed. It makes no connections.
func (d *Driver) Check() error {
	t, err := d.Open(context.Background(), transport.Identity{WorldSize: 1})
	if err != nil {
		return err
	}
	return t.Close()
}

// Open opens the devices and returns a transport for the rank id. If libibverbs is unavailable or
// no port is usable, the error wraps transport.ErrNotSupported and gives the cause.
func (d *Driver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	t, err := open(ctx, d.cfg, id)
	if u, ok := t.(interface{ Ports() []Port }); ok {
		ports := u.Ports()
		d.ports.Store(&ports)
	}
	return t, err
}

// HasHardware reports whether this host has an RDMA port, usable or not. It works without cgo and
// without libibverbs.
func (d *Driver) HasHardware() bool {
	ports, _ := Find()
	return len(ports) > 0
}
