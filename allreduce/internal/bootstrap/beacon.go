package bootstrap

import (
	"context"
	"hash/fnv"
	"math"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// A beacon is a transport that only pings, and stays open across generations. It shares its port with the
// groups' transports of the same driver. It implements [membership.Beacon].
type beacon struct {
	openTransport
	pinger transport.Pinger
}

// openBeacon returns nil if this rank has no use for a beacon, or cannot open one. The group's own transport
// then has the same problem, and reports it.
func openBeacon(ctx context.Context, cfg *Config, store *rendezvous.Handle, name string, launch *rendezvous.Launch) membership.Beacon {
	if cfg.BeaconDriver == nil {
		return nil
	}

	job := fnv.New64a()
	job.Write([]byte("beacon " + name))

	// A transport reaches only the ranks below its world size. The job may grow beyond the size with which this
	// rank was launched, so use the largest world size.
	const worldSize = math.MaxInt32
	o, err := openDriver(ctx, cfg.BeaconDriver, cfg.identity(store, job.Sum64(), launch.Rank, worldSize))
	if err != nil {
		cfg.Logger.Debug("peers cannot probe this rank, so they rely on its lease", "rank", launch.Rank, "cause", err)
		return nil
	}

	pinger, ok := o.tr.(transport.Pinger)
	if !ok {
		_ = o.close() // nothing has used it
		return nil
	}
	return &beacon{openTransport: o, pinger: pinger}
}

func (b *beacon) Addr() string { return b.listener.Addr() }
func (b *beacon) Close() error { return b.close() }

func (b *beacon) Probe(ctx context.Context, m *membership.Member) error {
	return b.pinger.Ping(ctx, m.Beacon, m.LaunchRank)
}
