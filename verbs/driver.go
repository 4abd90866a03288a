package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/ibv"
	"github.com/ringo-ccl/ringo/internal/net/topo"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Name is the driver's name.
const Name = "verbs"

// Driver is the transport.Driver for RDMA.
type Driver struct {
	cfg   Config
	ports atomic.Pointer[[]topo.Port] // rails of the last Open
	gpus  gpuTests
}

// gpuTests holds the outcomes of the GPUDirect RDMA tests, and the faults that have been logged. Each group
// opens new transports, but all transports of a Driver share one gpuTests, so later groups repeat neither the
// tests nor the warnings. See gpudirect.go.
type gpuTests struct {
	mu       sync.Mutex // held during a test; must not be held while acquiring verbsTransport.mu
	outcomes map[gpuAndPort]error
	reported []gpuAndCause
}

type gpuAndCause struct {
	gpu   mem.Device
	cause cause.Code
}

type gpuAndPort struct {
	gpu  mem.Device
	port string
}

var _ extension.HardwareDriver = (*Driver)(nil)

// New returns a driver with the given configuration.
func New(cfg Config) *Driver { return &Driver{cfg: cfg} }

// Control returns Config.Control.
func (d *Driver) Control() transport.Driver { return d.cfg.Control }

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

// Open returns a transport for the rank id. If libibverbs is unavailable or no port is usable, the
// error wraps transport.ErrNotSupported and gives the cause. For invalid settings, it wraps
// transport.ErrInvalid.
func (d *Driver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	id.Logger = cmp.Or(id.Logger, slog.New(slog.DiscardHandler))
	id.PeerTimeout = cmp.Or(id.PeerTimeout, transport.DefaultPeerTimeout)

	cfg, err := d.cfg.settings()
	if err != nil {
		return nil, openError(err)
	}
	if d.cfg.Control == nil {
		return nil, openError(fmt.Errorf("%w: Config.Control is nil; set it to tcp.New(tcp.Config{})", transport.ErrInvalid))
	}
	if err := ibv.Load(); err != nil {
		return nil, openError(err)
	}
	if !d.HasHardware() {
		return nil, openError(topo.ErrNoDevice)
	}

	if err := d.awaitPorts(ctx, id); err != nil {
		return nil, err
	}
	topology, err := topo.Discover(cfg)
	if err != nil {
		return nil, openError(err)
	}

	rails, err := topology.ComputePorts()
	usable := topo.FilterPorts(rails, topo.Port.Usable)
	previous := d.ports.Swap(&usable) // even if there are none, so that the next Open does not wait again
	isFirstOpen := previous == nil
	if isFirstOpen && topology.FileWarning != nil {
		id.Logger.Warn("verbs: ignoring NCCL's topology file; check NCCL_TOPO_FILE, or set RINGO_TOPO_FILE",
			"cause", topology.FileWarning)
	}
	if err != nil {
		return nil, openError(err)
	}
	if isFirstOpen {
		warnOfUnusablePorts(id, topology.Ports)
	}
	return d.open(ctx, cfg, id, topology, rails)
}

// warnOfUnusablePorts logs each port that Config.Devices requests but that cannot be used.
func warnOfUnusablePorts(id transport.Identity, ports []topo.Port) {
	for _, p := range ports {
		if p.Requested && p.Unusable != "" {
			id.Logger.Warn("verbs: skipping a requested port", "port", p.String(), "cause", p.Unusable, cause.PortDown.Attr())
		}
	}
}

// noPeer is the peer in an error that concerns no particular connection.
const noPeer = -1

// openError wraps an error of Open. Anything but invalid settings counts as transport.ErrNotSupported.
func openError(err error) error {
	if !errors.Is(err, transport.ErrInvalid) {
		err = fmt.Errorf("%w: %w", transport.ErrNotSupported, err)
	}
	return &transport.OpError{Transport: Name, Op: "open", Peer: noPeer, Err: err}
}

// linkRetryInterval is the time between attempts to use a link that may be flapping.
const linkRetryInterval = 100 * time.Millisecond

// awaitPorts waits until the ports that were usable at the previous Open are up, but at most for
// longestOutage. It fails only if ctx is done.
//
// A running job opens further transports, as in Split or at its first Send. If a link happened to be down for
// a moment just then, the rank would otherwise move to another NIC, or to another kind of transport.
func (d *Driver) awaitPorts(ctx context.Context, id transport.Identity) error {
	ports := d.ports.Load()
	if ports == nil {
		return nil
	}

	deadline := time.Now().Add(longestOutage(id.PeerTimeout))
	for _, p := range *ports {
		if err := awaitPort(ctx, id, p, deadline); err != nil {
			return err
		}
	}
	return nil
}

// awaitPort waits until p is active or the deadline has passed.
func awaitPort(ctx context.Context, id transport.Identity, p topo.Port, deadline time.Time) error {
	warned := false
	for !p.IsActive() && time.Now().Before(deadline) {
		if !warned {
			warned = true
			id.Logger.Warn("verbs: waiting for a port to come back up", "port", p.String(), cause.PortDown.Attr())
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(linkRetryInterval):
		}
	}
	return nil
}

// HasHardware reports whether this host has an RDMA port, usable or not. It works without cgo and
// without libibverbs.
func (d *Driver) HasHardware() bool {
	return topo.HasPorts()
}
