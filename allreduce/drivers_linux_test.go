package allreduce_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/transport"
)

// Programs select a GPU by the local rank, so it must not depend on the transports of a rank.
func TestLocalRankWithoutSharedMemory(t *testing.T) {
	for name, drivers := range map[string][]transport.Driver{
		"missing": {tcpDriver()},
		"wrapped": {holdingDriver{shmDriver()}, tcpDriver()},
	} {
		t.Run(name, func(t *testing.T) {
			configs := sameConfigs(3, allreduce.Config{Drivers: []transport.Driver{shmDriver(), tcpDriver()}})
			configs[1].Drivers = drivers

			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				assert.Equal(t, g.Rank(), g.LocalRank())
				assert.Equal(t, 3, g.LocalSize())
				return g.Barrier(ctx)
			}))
		})
	}
}
