package tuner_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// uplinkOf returns the domain of each rank, given that of each host as a digit.
func uplinkOf(sites string, ranksPerHost int) tuner.Uplink {
	var u tuner.Uplink
	for _, digit := range sites {
		u = append(u, slices.Repeat([]int{int(digit - '0')}, ranksPerHost)...)
	}
	return u
}

// A siteSource gives a query the sites of its ranks.
type siteSource func(q *tuner.Query, sites tuner.Uplink)

func labeled(q *tuner.Query, sites tuner.Uplink) { q.Uplinks = []tuner.Uplink{sites} }

func timed(q *tuner.Query, sites tuner.Uplink) {
	q.Path = tuner.Path{RoundTrip: 20 * time.Millisecond, WithinSite: 500 * time.Microsecond, Sites: sites}
}

// profiled returns a source whose hosts have 1 GB/s, and whose uplinks have the given rate.
func profiled(uplinkGBPerS float64) siteSource {
	return func(q *tuner.Query, sites tuner.Uplink) {
		var hostOf []int
		for host, ranks := range q.Hosts {
			hostOf = append(hostOf, slices.Repeat([]int{host}, ranks)...)
		}
		q.Tiers = []tuner.Tier{{Domains: hostOf, LatencyUS: 20, GBPerS: 1}, {Domains: sites, LatencyUS: 20, GBPerS: uplinkGBPerS}}
	}
}

func inZones(q *tuner.Query, _ tuner.Uplink) { q.Path.Distance = tuner.SeveralZones }

func withRDMA(q *tuner.Query, _ tuner.Uplink) { q.NICs = tuner.Rails(q.Hosts, 1, 100) }

func withIntegers(q *tuner.Query, _ tuner.Uplink) { q.Exact = true }

func inRankOrder(q *tuner.Query, _ tuner.Uplink) { q.RankOrder = true }

func onRequest(q *tuner.Query, _ tuner.Uplink) { q.Algorithm = tuner.HierarchicalSites }

func inSites(sites string, ranksPerHost int, sources ...siteSource) tuner.Query {
	q := onPath(len(sites), ranksPerHost, tuner.Path{})
	for _, source := range sources {
		source(&q, uplinkOf(sites, ranksPerHost))
	}
	q.Network = tuner.Default().NewNetwork(&q, nil, nil)
	return q
}

func TestLargeCallsFollowSites(t *testing.T) {
	const full = tuner.HierarchicalSites
	for name, test := range map[string]struct {
		query                               tuner.Query
		allReduce, reduceScatter, allGather string
	}{
		"labels":              {inSites("00001111", 1, labeled), full, full, full},
		"unequal sites":       {inSites("00011", 2, labeled), full, full, full},
		"three sites":         {inSites("001122", 4, labeled), full, full, full},
		"labels and timings":  {inSites("00001111", 1, labeled, timed), full, full, full},
		"timings":             {inSites("00001111", 1, timed), tuner.Ring, tuner.Ring, tuner.Ring},
		"timings of hosts":    {inSites("00001111", 2, timed), tuner.Hierarchical, tuner.Hierarchical, tuner.Hierarchical},
		"timings, integers":   {inSites("00001111", 1, timed, withIntegers), tuner.Ring, tuner.Ring, tuner.Ring},
		"timings, on request": {inSites("00001111", 1, timed, onRequest), tuner.Hierarchical, tuner.Hierarchical, full},
		"slow uplink":         {inSites("00011", 1, profiled(0.3)), full, full, full},
		"rank order":          {inSites("00001111", 1, labeled, inRankOrder), tuner.Chain, tuner.Chain, full},

		"racks of 3 and 2":    {inSites("00011", 1, labeled), full, full, full},
		"racks of 3, 2 and 2": {inSites("0001122", 1, labeled), full, full, full},

		"RDMA":               {inSites("00001111", 2, labeled, withRDMA), tuner.Hierarchical, tuner.Hierarchical, tuner.Hierarchical},
		"RDMA, on request":   {inSites("00001111", 2, labeled, withRDMA, onRequest), full, full, full},
		"a site per host":    {inSites("0123", 1, labeled), tuner.Ring, tuner.Ring, tuner.Ring},
		"one distant host":   {inSites("00000001", 1, labeled), full, tuner.Ring, tuner.Ring},
		"racks of 3 and 1":   {inSites("0001", 1, labeled), tuner.Ring, tuner.Ring, tuner.Ring},
		"racks of 4 and 1":   {inSites("00001", 1, labeled), full, tuner.Ring, tuner.Ring},
		"zones of 3 and 1":   {inSites("0001", 1, labeled, inZones), full, tuner.Ring, tuner.Ring},
		"fast uplink, 3 + 1": {inSites("0001", 2, profiled(10)), tuner.Hierarchical, tuner.Hierarchical, tuner.Hierarchical},
	} {
		const bytes = 64 << 20
		assert.Equal(t, test.allReduce, choiceFor(t, test.query, schedule.AllReduce, bytes).Plan, name)
		assert.Equal(t, test.reduceScatter, choiceFor(t, test.query, schedule.ReduceScatter, bytes).Plan, name)
		assert.Equal(t, test.allGather, choiceFor(t, test.query, schedule.AllGather, bytes).Plan, name)
	}
}

// TestGuessesOfSites checks which calls follow sites that only the round trips show. The sizes are those of the
// example in the comment of Network.isSafeGuess.
func TestGuessesOfSites(t *testing.T) {
	distant := func(q *tuner.Query, sites tuner.Uplink) {
		q.Path = tuner.Path{RoundTrip: 50 * time.Millisecond, WithinSite: time.Millisecond, Sites: sites}
	}
	at10Gbit := func(q *tuner.Query, _ tuner.Uplink) { q.Path.GbitPerS = 10 }
	uneven := func(q *tuner.Query, _ tuner.Uplink) { q.Uneven = true }

	for name, test := range map[string]struct {
		query      tuner.Query
		collective schedule.Collective
		mib        int
		want       string
	}{
		"the latency pays for the burst": {inSites("00001111", 1, distant), schedule.AllGather, 4, tuner.HierarchicalSites},
		"a longer call":                  {inSites("00001111", 1, distant), schedule.AllGather, 5, tuner.Ring},
		"a known rate":                   {inSites("00001111", 1, distant, at10Gbit), schedule.AllGather, 28, tuner.HierarchicalSites},
		"a longer call at that rate":     {inSites("00001111", 1, distant, at10Gbit), schedule.AllGather, 32, tuner.Ring},
		"hosts that send more":           {inSites("00011", 1, distant), schedule.AllGather, 4, tuner.Ring},
		"three sites":                    {inSites("000111222", 1, distant), schedule.AllGather, 4, tuner.Ring},
		"unequal blocks":                 {inSites("00001111", 1, distant, uneven), schedule.AllGather, 4, tuner.Ring},
		"a sum of integers":              {inSites("00001111", 1, distant, withIntegers), schedule.ReduceScatter, 4, tuner.Ring},
	} {
		assert.Equal(t, test.want, choiceFor(t, test.query, test.collective, test.mib<<20).Plan, name)
	}
}

// TestLimitsOfSitePlans checks the numbers in docs/internals/algorithms.md on both sides.
func TestLimitsOfSitePlans(t *testing.T) {
	planFor := func(hostsPerSite, bytesPerHost int) string {
		q := inSites(strings.Repeat("0", hostsPerSite)+strings.Repeat("1", hostsPerSite), 1, labeled)
		return choiceFor(t, q, schedule.AllReduce, q.Ranks*bytesPerHost).Plan
	}

	assert.Equal(t, tuner.HierarchicalSites, planFor(3, 128<<10))
	assert.NotEqual(t, tuner.HierarchicalSites, planFor(3, 128<<10-4))
	assert.Equal(t, tuner.HierarchicalSites, planFor(128, 1<<20))
	assert.NotEqual(t, tuner.HierarchicalSites, planFor(129, 1<<20))
}

func TestUnlabeledSites(t *testing.T) {
	labels := func(sites string) siteSource {
		return func(q *tuner.Query, _ tuner.Uplink) { q.Uplinks = append(q.Uplinks, uplinkOf(sites, 1)) }
	}

	for name, test := range map[string]struct {
		query tuner.Query
		want  bool
	}{
		"no labels":          {inSites("00001111", 1, timed), true},
		"only racks":         {inSites("00001111", 1, timed, labels("00112233")), true},
		"some labels":        {inSites("000111", 1, timed, labels("012111")), true},
		"zones and racks":    {inSites("00001111", 1, timed, labels("11110000"), labels("00112233")), false},
		"a slow host":        {inSites("00021111", 1, timed, labels("00001111")), false},
		"two close zones":    {inSites("000011", 1, timed, labels("001122"), inZones), false},
		"a profile":          {inSites("00001111", 1, timed, profiled(1)), false},
		"RDMA":               {inSites("00001111", 1, timed, withRDMA), false},
		"only a single host": {inSites("00000001", 1, timed), false},
	} {
		var hosts [][]int
		for rank := range test.query.Ranks {
			hosts = append(hosts, []int{rank})
		}
		assert.Equal(t, test.want, test.query.HasUnlabeledSites(hosts), name)
	}
}

// TestNeighborsInAZoneAreClose has a call that is small enough for the latency to decide. The labels show that only two of the
// ring's eight hops have the latency between zones, so the ring beats a pairwise exchange.
func TestNeighborsInAZoneAreClose(t *testing.T) {
	q := inSites("00001111", 4, labeled, inZones)
	assert.Equal(t, tuner.Hierarchical, choiceFor(t, q, schedule.AllReduce, 256<<10).Plan)
}

func TestReasonNamesTheSites(t *testing.T) {
	choice := choiceFor(t, inSites("00001111", 1, labeled), schedule.AllReduce, 64<<20)
	assert.Contains(t, choice.Reason, "less data between the zones or racks")
}

// TestTimingCannotFailRequest has timed sites that are too unequal for the algorithm, on hosts that are few enough for it.
func TestTimingCannotFailRequest(t *testing.T) {
	q := inSites(strings.Repeat("0", 130)+strings.Repeat("1", 70), 1, timed, onRequest)
	assert.Equal(t, tuner.HierarchicalSites, choiceFor(t, q, schedule.AllReduce, 64<<20).Algorithm)
}

// TestTimingKeepsOrderOfLabeledSites is like TestTimingKeepsReductionOrder for hosts with locations, which the timings
// may contradict.
func TestTimingKeepsOrderOfLabeledSites(t *testing.T) {
	rng := testenv.Rand(t)
	for range 20 {
		hosts, local := 3+rng.IntN(8), 1+rng.IntN(2)
		draw := func() (sites string) {
			for range hosts {
				sites += string(rune('0' + rng.IntN(3)))
			}
			return sites
		}
		labels := draw()
		otherTimings := func(q *tuner.Query, _ tuner.Uplink) { timed(q, uplinkOf(draw(), local)) }

		untimed := inSites(labels, local, labeled)
		contradicted := inSites(labels, local, labeled, otherTimings)
		for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter} {
			for bytes := 4; bytes <= 1<<26; bytes *= 4 {
				assert.Equal(t, orderOf(t, untimed, c, bytes), orderOf(t, contradicted, c, bytes),
					"%v of %d bytes on %s × %d, %+v", c, bytes, labels, local, contradicted.Path)
			}
		}
	}
}
