package tcp

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/transport"
)

// Name is the driver's name.
const Name = "tcp"

// Config selects the addresses that a process listens on and advertises. The zero value is valid.
type Config struct {
	// Listen is the IP address to listen on, without a port. If it is empty and Network is set, the process
	// listens on loopback and on its addresses on that network. If both are empty, it listens on all local IPv4
	// and IPv6 addresses. In a job that is confined to one host (transport.Identity.Loopback), an empty Listen
	// means loopback only, unless Advertise is set.
	Listen string
	// Advertise is the "host" or "host:port" that ranks on other hosts dial, for use behind NAT or a
	// Kubernetes service. Names are resolved by the dialer. It defaults to RINGO_ADVERTISE, then to
	// Listen, then to the local addresses selected by Network. If it is set, the process also listens on
	// loopback, where the ranks of its own host dial it.
	Advertise string
	// Ports restricts the listening port. It defaults to RINGO_PORTS, then to an ephemeral port.
	Ports PortRange
	// Network selects the network to listen on and advertise on a multihomed host: an interface name
	// ("eth0"), a subnet ("10.99.0.0/24") or any address in that subnet. It defaults to RINGO_NETWORK
	// unless Listen is set. If it is empty, all networks are advertised and the one used for rendezvous
	// is preferred. With a comma-separated list, which must have the same order on all hosts, large
	// messages use all of its networks. A list cannot be combined with Listen or Advertise.
	Network string
}

// withEnvDefaults fills unset fields from the environment and validates the result.
func (c Config) withEnvDefaults() (Config, error) {
	if c.Listen == "" && c.Network == "" {
		c.Network = env.Get("RINGO_NETWORK")
	}
	if c.Advertise == "" {
		c.Advertise = env.Get("RINGO_ADVERTISE")
	}
	if c.Ports == (PortRange{}) {
		first, last, err := env.Ports()
		if err != nil {
			return c, fmt.Errorf("%w: %w", transport.ErrInvalid, err)
		}
		c.Ports = PortRange{Min: first, Max: last}
	}
	return c, c.validate()
}

// validate returns an error if c is malformed or names a network that this host is not on.
func (c Config) validate() error {
	if c.Ports.Max < c.Ports.Min {
		return fmt.Errorf("%w: port range %d-%d: Max is less than Min", transport.ErrInvalid, c.Ports.Min, c.Ports.Max)
	}
	if c.Listen != "" {
		if _, err := netip.ParseAddr(c.Listen); err != nil {
			return fmt.Errorf("%w: Listen is %q, want a local IP address without a port", transport.ErrInvalid, c.Listen)
		}
	}
	if c.Advertise != "" && !isHostWithOptionalPort(c.Advertise) {
		return fmt.Errorf("%w: Advertise or RINGO_ADVERTISE is %q, want one name or IP address, with or without a port, "+
			"as in 203.0.113.2 or 203.0.113.2:31000", transport.ErrInvalid, c.Advertise)
	}
	if len(netif.Split(c.Network)) > 1 && (c.Listen != "" || c.Advertise != "") {
		return fmt.Errorf("%w: peers would not learn of the networks %q, because Listen or RINGO_ADVERTISE names a single address; "+
			"unset that, or select one network", transport.ErrInvalid, c.Network)
	}
	if c.Network != "" {
		if _, err := localAddrsOn(c.Network); err != nil {
			return err
		}
	}
	return nil
}

// PortRange is an inclusive range of ports. The zero value allows any port.
type PortRange struct{ Min, Max int }

// ParsePortRange parses a range such as "5000-5010" or a single port such as "5000".
func ParsePortRange(s string) (PortRange, error) {
	first, last, err := env.ParsePorts(s)
	return PortRange{Min: first, Max: last}, err
}

// String returns "min-max", or "any" for the zero value.
func (r PortRange) String() string {
	if r == (PortRange{}) {
		return "any"
	}
	return fmt.Sprintf("%d-%d", r.Min, r.Max)
}

// Driver is the transport.Driver for TCP.
type Driver struct{ cfg Config }

var _ transport.Driver = (*Driver)(nil)

// New returns a driver with the given configuration.
func New(cfg Config) *Driver { return &Driver{cfg: cfg} }

// Name returns "tcp".
func (d *Driver) Name() string { return Name }

// Network returns the network to which the driver's Config restricts listening, in the syntax of
// Config.Network, or "". It does not consult the environment. The embedded store listens there too, so
// a driver that wraps this one must forward the method.
func (d *Driver) Network() string {
	listen, err := netip.ParseAddr(d.cfg.Listen)
	if d.cfg.Network != "" || err != nil || listen.IsUnspecified() {
		return d.cfg.Network
	}
	return listen.WithZone("").String()
}

// Open returns a transport for the rank id. It opens no sockets. If the configuration is invalid,
// the error wraps transport.ErrInvalid. On Windows, it wraps transport.ErrNotSupported.
func (d *Driver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	cfg, err := d.cfg.withEnvDefaults()
	if err != nil {
		return nil, &transport.OpError{Transport: Name, Op: "open", Peer: -1, Err: err}
	}
	if id.Loopback && cfg.Listen == "" && cfg.Advertise == "" {
		cfg.Listen = netif.Loopback
	}
	return open(ctx, cfg, id)
}
