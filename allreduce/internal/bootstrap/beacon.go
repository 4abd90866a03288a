package bootstrap

import (
	"context"
	"errors"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// A beacon is a transport that carries only the control channel, through which processes ping each other and
// relay failures without the store. Unlike a group's transports, it stays open across generations. It listens
// on the same socket as the groups' transports of the same driver. It implements [membership.Beacon].
type beacon struct {
	openTransport
	carrier extension.Caller
	prefix  string // of the addresses of beacons with the same driver
	alias   string // "RANK#" if the transport has another rank than the member's launch rank, and otherwise ""
}

// A transport needs a rank, which must differ from those of its peers, but a worker opens its beacon before it has one.
// It therefore draws a rank from a range that no launch rank reaches, and puts that in front of its address.
const (
	firstAlias     = 1 << 29
	numAliases     = 1 << 29
	aliasSeparator = "#"
)

// openBeacon opens a beacon with the first of cfg.BeaconDrivers that supports one. It returns nil if there is
// none, or if a driver fails to open. It does not return that error, because the group's own transport will run
// into the same problem and report it.
func openBeacon(ctx context.Context, cfg *Config, store *rdzv.Handle, rank int, handle membership.Handler) membership.Beacon {
	job := fnv.New64a()
	job.Write([]byte("beacon " + cfg.Name))

	log := cfg.Logger.With(launcher.RankAttr(rank))
	alias := ""
	if rank == launcher.AutoRank {
		rank = firstAlias + rand.IntN(numAliases)
		alias = strconv.Itoa(rank) + aliasSeparator
	}

	// A transport reaches only the ranks below its world size. The job may grow beyond the size with which this
	// rank was launched, so use the largest world size.
	const worldSize = math.MaxInt32
	for _, driver := range cfg.BeaconDrivers {
		id := cfg.identity(store, job.Sum64(), rank, worldSize)
		id.Logger = log
		o, err := openDriver(ctx, driver, id)
		if err != nil {
			log.Debug("cannot open the control channel", "cause", err)
			return nil
		}
		if c, ok := o.tr.(extension.Caller); ok {
			c.OnCall(handle)
			return &beacon{openTransport: o, carrier: c, prefix: driver.Name() + ":", alias: alias}
		}
		_ = o.close() // nothing has used it
	}
	return nil
}

func (b *beacon) Addr() string { return b.alias + b.prefix + b.listener.Addr() }
func (b *beacon) Close() error { return b.close() }

func (b *beacon) Reaches(m *membership.Member) bool {
	_, addr := beaconOf(m)
	addr, sameDriver := strings.CutPrefix(addr, b.prefix)
	if local, ok := b.tr.(extension.SharedMemory); ok && sameDriver {
		return local.Locality(addr) == local.Locality(b.listener.Addr())
	}
	return sameDriver
}

func (b *beacon) Call(ctx context.Context, m *membership.Member, request []byte) ([]byte, error) {
	rank, addr := beaconOf(m)
	response, err := b.carrier.Call(ctx, strings.TrimPrefix(addr, b.prefix), rank, request)
	if failure, ok := errors.AsType[*transport.OpError](err); ok && failure.Peer == rank {
		failure.Peer = m.LaunchRank // an alias means nothing to the user
	}
	return response, err
}

// beaconOf returns the rank of the transport of m's beacon, and its address without an alias.
func beaconOf(m *membership.Member) (rank int, addr string) {
	alias, addr, found := strings.Cut(m.Beacon, aliasSeparator)
	rank, err := strconv.Atoi(alias)
	if !found || err != nil || rank < firstAlias || rank >= firstAlias+numAliases {
		return m.LaunchRank, m.Beacon
	}
	return rank, addr
}
