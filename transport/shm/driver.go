package shm

import (
	"context"
	"runtime"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// Name is the driver's name.
const Name = "shm"

// Config configures the transport. The zero value is valid.
type Config struct {
	// Dir is the directory in which to create the unnamed files that back shared memory, such as
	// "/dev/shm". If it is empty, the transport uses memfd_create(2) and falls back to /dev/shm.
	// Set it on all ranks of a host or on none.
	Dir string
}

// Driver implements [transport.Driver] for shared memory.
type Driver struct{ cfg Config }

var _ extension.HardwareDriver = (*Driver)(nil)

// New returns a driver with the given configuration.
func New(cfg Config) *Driver { return &Driver{cfg: cfg} }

// Name returns "shm".
func (d *Driver) Name() string { return Name }

// HasHardware reports whether the operating system is Linux, where Open is expected to succeed.
func (d *Driver) HasHardware() bool { return runtime.GOOS == "linux" }

// Open creates a transport. It returns ErrNotSupported with the cause if shared memory is
// unavailable.
func (d *Driver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	return open(d.cfg, id)
}
