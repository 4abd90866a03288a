package verbs

import (
	"context"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/transport"
)

// Name is the driver's name.
const Name = "verbs"

// Config says which devices to use, and how. Control must be given.
type Config struct {
	// Control opens the transport over which connections are set up and watched.
	Control transport.Driver
	// Devices names the devices to use, as in "mlx5_0", or "mlx5_0:2" for its second
	// port. Nil: the first that Find picks or, with Near, Near.
	Devices []string
	// NearPCIDevice is the PCI address of a device whose memory will be sent, as in "0000:07:00.0".
	// Empty: none; the port is near the processors.
	NearPCIDevice string
	// TrafficClass is that of RoCE packets, by which switches tell lossless traffic.
	// Default: 0.
	TrafficClass uint8
}

// Driver opens the transport for a rank.
type Driver struct {
	cfg   Config
	ports atomic.Pointer[[]Port]
}

var _ transport.Driver = (*Driver)(nil)

// New returns a driver with the given configuration.
func New(cfg Config) *Driver { return &Driver{cfg: cfg} }

// Ports are those that Open has opened last, in the order of Config.Devices; nil before.
func (d *Driver) Ports() []Port {
	if ports := d.ports.Load(); ports != nil {
		return *ports
	}
	return nil
}

// Name is "verbs".
func (d *Driver) Name() string { return Name }

// Check says whether Open would find devices here. It connects nothing.
func (d *Driver) Check() error {
	t, err := d.Open(context.Background(), transport.Identity{WorldSize: 1})
	if err != nil {
		return err
	}
	return t.Close()
}

// Open opens the devices. It answers ErrNotSupported, with the reason, where there is
// none, no libibverbs, or none of the devices has a port that is up.
func (d *Driver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	t, err := open(ctx, d.cfg, id)
	if u, ok := t.(interface{ Ports() []Port }); ok {
		ports := u.Ports()
		d.ports.Store(&ports)
	}
	return t, err
}
