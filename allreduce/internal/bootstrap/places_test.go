package bootstrap

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// linksOn returns the connectivity of ranks on one machine with equal sockets and caches.
func linksOn(t *testing.T, ranks, sockets, cachesPerSocket, coresPerCache int) connectivity {
	caches := []hostinfo.Cache{}
	for i := range sockets * cachesPerSocket {
		caches = append(caches, hostinfo.Cache{Socket: i / cachesPerSocket, Cores: coresPerCache})
	}
	report := readCPUReport(caches)

	members := make([]member, ranks)
	for rank := range members {
		members[rank] = member{
			Member:     &membership.Member{Host: "a"},
			CPUs:       report,
			Transports: []endpoint{{Name: "shm", Addr: "somewhere", Locality: "a"}},
		}
	}
	links, err := selectTransports(members)
	require.NoError(t, err)
	return links
}

func TestLargeHostIsCutAtBoundaries(t *testing.T) {
	for name, tt := range map[string]struct {
		ranks, sockets, caches, cores int
		want                          []int
	}{
		"fits in one set":         {64, 2, 4, 8, []int{64}},
		"full sockets":            {128, 2, 8, 8, []int{64, 64}},
		"second socket half full": {96, 2, 8, 8, []int{64, 32}},
		"sockets too large":       {176, 2, 11, 8, []int{40, 48, 40, 48}},
		"three small sockets":     {120, 3, 1, 40, []int{40, 40, 40}},
		"four small sockets":      {96, 4, 1, 24, []int{48, 48}},
		"cache too large":         {160, 2, 1, 80, []int{40, 40, 40, 40}},
		"hardware threads":        {96, 3, 2, 8, []int{32, 64}},
		"unknown layout":          {130, 0, 0, 0, []int{43, 43, 44}},
	} {
		links := linksOn(t, tt.ranks, tt.sockets, tt.caches, tt.cores)
		assert.Equal(t, tt.want, links.ranksPerHost(), name)
		assert.True(t, links.hostsConsecutive(), name)
	}
}

func TestRanksFillCoresInOrder(t *testing.T) {
	first, second, third := schedule.Place{}, schedule.Place{Cache: 1}, schedule.Place{Socket: 1, Cache: 2}
	assert.Equal(t, []schedule.Place{first, first, second, second, third}, linksOn(t, 5, 2, 2, 2).places)
	assert.Equal(t, []schedule.Place{first, first, second, second}, linksOn(t, 4, 1, 2, 1).places, "two threads per core")
	assert.Equal(t, []schedule.Place{first, first}, linksOn(t, 2, 0, 0, 0).places, "unknown layout")
}
