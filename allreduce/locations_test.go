package allreduce_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestLocationsWithRepeatedNames runs jobs whose hosts alternate between two zones, in which the same names occur.
func TestLocationsWithRepeatedNames(t *testing.T) {
	for _, inZone := range [][2]string{
		{"/rack=r1", "/rack=r1"},
		{"/rack=r1", "/rack=r2"},
		{"/node=n1", "/node=n2"},
		{"/rack=r1/node=n1", "/rack=r2/node=n1"},
	} {
		places := []string{"zone=a" + inZone[0], "zone=b" + inZone[0], "zone=a" + inZone[1], "zone=b" + inZone[1]}
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			configs := sitedConfigs(sitedDriver{Driver: cfg.Drivers[0], sites: "0101"}, 1)
			logged := logWarnings(configs)

			requireNoErrors(t, runRanksAt(t, places, configs, func(ctx context.Context, g *allreduce.Group) error {
				assert.Equal(t, places, g.Info().Locations)
				assert.Equal(t, []int{0, 2, 1, 3}, g.Info().RingOrder)

				x := make([]float32, 1<<18)
				choice, err := g.Explain(allreduce.AllReduceRequest(x, x, reduce.Sum))
				assert.NoError(t, err)
				assert.Equal(t, "hierarchical-sites", choice.Algorithm, "%q", places)
				return checkBasicCollectives(ctx, g)
			}))
			assert.Empty(t, logged.String(), "%q", places)
		})
	}
}

// TestContradictoryLocationsOnOneHost checks that the plans for sites stay correct if the ranks of a host disagree.
func TestContradictoryLocationsOnOneHost(t *testing.T) {
	places := []string{"zone=a/rack=r1", "zone=b/rack=r1", "zone=b/rack=r1", "zone=a/rack=r1", "zone=a", "zone=b/rack=r1", "", ""}
	inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
		configs := hostConfigs(fillHosts([]int{2, 2, 2, 2}), withAlgorithm(cfg, "allreduce:hierarchical-sites"))
		logWarnings(configs)

		requireNoErrors(t, runRanksAt(t, places, configs, func(ctx context.Context, g *allreduce.Group) error {
			assert.Equal(t, places, g.Info().Locations)
			return checkSmallAndLargeCollectives(ctx, g)
		}))
	})
}
