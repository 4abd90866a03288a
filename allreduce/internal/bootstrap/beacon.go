package bootstrap

import (
	"context"
	"hash/fnv"
	"math"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/extension"
)

// A beacon is a transport that carries only the control channel, through which processes ping each other and
// relay failures without the store. Unlike a group's transports, it stays open across generations. It listens
// on the same socket as the groups' transports of the same driver. It implements [membership.Beacon].
type beacon struct {
	openTransport
	carrier extension.Caller
	prefix  string // of the addresses of beacons with the same driver
}

// openBeacon opens a beacon with the first of cfg.BeaconDrivers that supports one. It returns nil if there is
// none, or if a driver fails to open. It does not return that error, because the group's own transport will run
// into the same problem and report it.
func openBeacon(ctx context.Context, cfg *Config, store *rdzv.Handle, rank int, handle membership.Handler) membership.Beacon {
	job := fnv.New64a()
	job.Write([]byte("beacon " + cfg.Name))

	// A transport reaches only the ranks below its world size. The job may grow beyond the size with which this
	// rank was launched, so use the largest world size.
	const worldSize = math.MaxInt32
	for _, driver := range cfg.BeaconDrivers {
		o, err := openDriver(ctx, driver, cfg.identity(store, job.Sum64(), rank, worldSize))
		if err != nil {
			cfg.Logger.Debug("cannot open the control channel", "rank", rank, "cause", err)
			return nil
		}
		if c, ok := o.tr.(extension.Caller); ok {
			c.OnCall(handle)
			return &beacon{openTransport: o, carrier: c, prefix: driver.Name() + ":"}
		}
		_ = o.close() // nothing has used it
	}
	return nil
}

func (b *beacon) Addr() string { return b.prefix + b.listener.Addr() }
func (b *beacon) Close() error { return b.close() }

func (b *beacon) Reaches(m *membership.Member) bool {
	addr, sameDriver := strings.CutPrefix(m.Beacon, b.prefix)
	if local, ok := b.tr.(extension.SharedMemory); ok && sameDriver {
		return local.Locality(addr) == local.Locality(b.listener.Addr())
	}
	return sameDriver
}

func (b *beacon) Call(ctx context.Context, m *membership.Member, request []byte) ([]byte, error) {
	return b.carrier.Call(ctx, strings.TrimPrefix(m.Beacon, b.prefix), m.LaunchRank, request)
}
