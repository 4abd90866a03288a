package tcp

import (
	"context"
	"fmt"
	"net"
	"os"

	"github.com/ringo-ccl/ringo/internal/env"
	"github.com/ringo-ccl/ringo/transport"
)

// Name is the driver's name.
const Name = "tcp"

// Config places a process's one listening port. The zero value works.
type Config struct {
	// Listen is the IP address to listen on, without a port. Empty: all
	// addresses of this machine, IPv4 and IPv6.
	Listen string
	// Advertise is what other ranks dial, when that is not the address listened
	// on (NAT, Kubernetes services): "host" or "host:port". A name is resolved by
	// the dialer. Empty: Listen, or every address of this machine.
	Advertise string
	// Ports bounds the listening port. The zero range lets the system choose.
	Ports PortRange
	// Network is the network between the hosts, where they have several: an interface ("eth0"), a subnet
	// ("10.99.0.0/24"), or an address in it. Others then dial this machine's addresses there. Empty: the
	// network over which the job's ranks have met comes first.
	Network string
}

// withEnvDefaults takes what the program leaves open from RINGO_NETWORK, RINGO_ADVERTISE and RINGO_PORTS.
func (c Config) withEnvDefaults() (Config, error) {
	if c.Listen == "" && c.Network == "" {
		c.Network = os.Getenv("RINGO_NETWORK")
	}
	if c.Advertise == "" {
		c.Advertise = os.Getenv("RINGO_ADVERTISE")
	}
	var err error
	if c.Ports == (PortRange{}) {
		if c.Ports.Min, c.Ports.Max, err = env.Ports(); err != nil {
			return c, fmt.Errorf("%w: %w", transport.ErrInvalid, err)
		}
	}
	if c.Ports.Max < c.Ports.Min {
		return c, fmt.Errorf("%w: ports from %d to %d", transport.ErrInvalid, c.Ports.Min, c.Ports.Max)
	}
	if c.Listen != "" && net.ParseIP(c.Listen) == nil {
		return c, fmt.Errorf("%w: listen address %q is no IP address of this machine; give one without a port", transport.ErrInvalid, c.Listen)
	}
	if c.Network != "" {
		_, err = localAddrsOn(c.Network)
	}
	return c, err
}

// PortRange is an inclusive range of ports; the zero range means any.
type PortRange struct{ Min, Max int }

// ParsePortRange reads "5000-5010" or "5000".
func ParsePortRange(s string) (PortRange, error) {
	first, last, err := env.ParsePorts(s)
	return PortRange{first, last}, err
}

// String is the form that ParsePortRange reads, or "any".
func (r PortRange) String() string {
	if r == (PortRange{}) {
		return "any"
	}
	return fmt.Sprintf("%d-%d", r.Min, r.Max)
}

// Driver opens the transport for a rank.
type Driver struct{ cfg Config }

var _ transport.Driver = (*Driver)(nil)

// New returns a driver with the given configuration.
func New(cfg Config) *Driver { return &Driver{cfg: cfg} }

// Name is "tcp".
func (d *Driver) Name() string { return Name }

// Open makes a transport without connections; it opens no socket yet.
func (d *Driver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	cfg, err := d.cfg.withEnvDefaults()
	if err != nil {
		return nil, &transport.OpError{Transport: Name, Op: "open", Peer: -1, Err: err}
	}
	return open(cfg, id), nil
}
