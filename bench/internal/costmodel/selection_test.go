//go:build linux

package costmodel

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/placement"
)

// oneWay lists the collectives in which the data flows from or to a root, or from the first rank to the last.
var oneWay = []schedule.Collective{schedule.Broadcast, schedule.Reduce, schedule.Gather, schedule.Scatter, schedule.Scan}

// TestSelectedPlanIsFastest compares the selected plan with every other, on random networks and from random roots.
func TestSelectedPlanIsFastest(t *testing.T) {
	rng := testenv.Rand(t)
	for range draws() {
		n := randomNetwork(rng)
		hosts := slices.Max(n.hostOf) + 1

		// A profile tells the tuner all that matters.
		c := newCluster(n, n.profile())
		c.assertFastest(t, c.randomCall(rng, oneWay, 2<<20), 1.15)

		// Without a profile, the tuner has to guess the rate. It errs little only if the call takes many latencies.
		c = newCluster(n, tuner.Default())
		c.assertFastest(t, c.randomCall(rng, oneWay, max(4<<20, 8*hosts*n.bytesInFlight())), 1.2)
	}
}

// TestSelectedPlanIsFastestWithoutRoot is like TestSelectedPlanIsFastest for the other collectives. It draws no
// sites, because a plan that follows them is selected for its bytes, and may be slower than a ring.
func TestSelectedPlanIsFastestWithoutRoot(t *testing.T) {
	testenv.Long(t)
	rng := testenv.Rand(t)
	others := slices.DeleteFunc(schedule.Collectives(), func(c schedule.Collective) bool { return slices.Contains(oneWay, c) })
	for range draws() / 4 {
		n := randomNetwork(rng)
		clear(n.siteOf)
		n.latency = min(n.latency, time.Duration(32<<10*n.nsPerByte))

		c := newCluster(n, tuner.Default())
		c.assertFastest(t, c.randomCall(rng, others, 4<<20), 1.35)
	}
}

// On hosts with one and two ranks, the blocks of the second shard come from only a few hosts.
func TestUnevenHosts(t *testing.T) {
	n := network{hostOf: []int{0, 0, 1, 2, 3, 4, 5, 5, 6, 7}, nsPerByte: 25, latency: 2500 * time.Microsecond}
	n.siteOf = make([]int, len(n.hostOf))
	c := newCluster(n, tuner.Default())

	q := c.query
	q.Bytes = 4 << 20
	for _, q.Collective = range []schedule.Collective{schedule.AllGather, schedule.ReduceScatter} {
		c.assertFastest(t, q, 1.35)
	}
}

// TestAllRootsAreAlike checks that the root affects neither the algorithm nor its time if all hosts are alike.
func TestAllRootsAreAlike(t *testing.T) {
	rng := testenv.Rand(t)
	for range draws() {
		n := randomNetwork(rng)
		n.hostOf = rng.Perm(slices.Max(n.hostOf) + 1)
		n.siteOf = make([]int, len(n.hostOf))
		c := newCluster(n, tuner.Default())

		// A smaller Reduce may add in rank order, in which the roots differ.
		q := c.randomCall(rng, []schedule.Collective{schedule.Broadcast}, 64<<rng.IntN(16))
		if rng.IntN(2) == 0 {
			q = c.randomCall(rng, []schedule.Collective{schedule.Reduce}, 1<<20)
		}
		plan, elapsed := c.mustRun(t, q)

		fromFirst := q
		fromFirst.Root = 0
		wantPlan, want := c.mustRun(t, fromFirst)
		assert.Equal(t, wantPlan, plan, c.describe(q))
		assert.InEpsilon(t, want, elapsed, 0.05, c.describe(q))
	}
}

// draws returns the number of networks that a test draws.
func draws() int {
	switch {
	case testenv.Exhaustive():
		return 1000
	case testing.Short():
		return 20
	}
	return 100
}

// A cluster is a group on a network, together with what Join would tell its tuner.
type cluster struct {
	network
	profile *tuner.Profile
	query   tuner.Query
}

// newCluster returns the cluster on n. Its hosts have locations if they are in several sites.
func newCluster(n network, profile *tuner.Profile) *cluster {
	var hosts [][]int // in the order of their first ranks
	var locations []string
	for rank, host := range n.hostOf {
		i := slices.IndexFunc(hosts, func(ranks []int) bool { return n.hostOf[ranks[0]] == host })
		if i < 0 {
			i = len(hosts)
			hosts = append(hosts, nil)
		}
		hosts[i] = append(hosts[i], rank)

		location := fmt.Sprintf("node=%02d", i)
		if slices.Max(n.siteOf) > 0 {
			location = fmt.Sprintf("rack=%d/%s", n.siteOf[rank], location)
		}
		locations = append(locations, location)
	}

	q := tuner.Query{
		Ranks:            len(n.hostOf),
		HostsConsecutive: slices.IsSorted(slices.Concat(hosts...)),
		Shared:           len(hosts) < len(n.hostOf),
		Uplinks:          tuner.Uplinks(locations),
		Path:             tuner.Path{Distance: calibration.DistanceOf(locations), RoundTrip: 2 * n.latency},
		Commutative:      true,
	}
	for _, ranks := range hosts {
		q.Hosts = append(q.Hosts, len(ranks))
	}
	ring := placement.OrderLocations(locations)
	q.Network = profile.NewNetwork(&q, tuner.SortHosts(hosts, ring), ring)
	return &cluster{network: n, profile: profile, query: q}
}

// randomNetwork returns 2 to 16 hosts. They may have several ranks, be in several sites, and have their ranks in any
// order. The links have 100 Mbit/s to 10 Gbit/s, and carry 8 to 256 KiB in one latency.
func randomNetwork(rng *rand.Rand) network {
	hosts := 2 + rng.IntN(15)
	sites := max(rng.IntN(4), 1)
	fewest := max(rng.IntN(4), 1)
	extra := rng.IntN(4) / 3

	n := network{nsPerByte: logUniform(rng, 0.8, 80)}
	n.latency = time.Duration(logUniform(rng, 8<<10, 256<<10) * n.nsPerByte)
	for host := range hosts {
		n.hostOf = append(n.hostOf, slices.Repeat([]int{host}, fewest+rng.IntN(1+extra))...)
	}
	if rng.IntN(2) == 0 {
		rng.Shuffle(len(n.hostOf), func(i, j int) { n.hostOf[i], n.hostOf[j] = n.hostOf[j], n.hostOf[i] })
	}
	for _, host := range n.hostOf {
		n.siteOf = append(n.siteOf, host*min(sites, hosts)/hosts)
	}
	return n
}

// profile returns the profile that describes n.
func (n *network) profile() *tuner.Profile {
	p := tuner.Default()
	p.Network.LatencyNS = n.latency.Nanoseconds()
	p.Network.PSPerByte = int64(1000 * n.nsPerByte)
	return p
}

// bytesInFlight returns what a link carries in one latency.
func (n *network) bytesInFlight() int { return int(float64(n.latency) / n.nsPerByte) }

func logUniform(rng *rand.Rand, low, high float64) float64 {
	return low * math.Pow(high/low, rng.Float64())
}

// randomCall returns a query for one of the collectives, with a random root and up to four times the given bytes.
func (c *cluster) randomCall(rng *rand.Rand, collectives []schedule.Collective, bytes int) tuner.Query {
	q := c.query
	q.Collective = collectives[rng.IntN(len(collectives))]
	q.Bytes = tuner.SizeClass(int(logUniform(rng, 1, 4) * float64(bytes)))
	if q.Collective.Rooted() {
		q.Root = rng.IntN(q.Ranks)
	}
	return q
}

// assertFastest checks that the plan that is selected for q takes at most limit times as long as any other. That
// includes those that the tuner runs only on request.
func (c *cluster) assertFastest(t *testing.T, q tuner.Query, limit float64) {
	selected, elapsed := c.mustRun(t, q)
	for _, q.Algorithm = range tuner.AlgorithmsFor(q.Collective) {
		if _, err := c.profile.Choose(q); err != nil {
			continue // the group cannot run it
		}
		other, otherElapsed := c.mustRun(t, q)
		assert.Less(t, float64(elapsed)/float64(otherElapsed), limit, "%s against %s: %s", selected, other, c.describe(q))
	}
}

// mustRun returns the name of the plan that is selected for q, and the time that it takes.
func (c *cluster) mustRun(t *testing.T, q tuner.Query) (plan string, elapsed time.Duration) {
	choice, err := c.profile.Choose(q)
	require.NoError(t, err)
	sched, err := schedule.Lookup(q.Collective, choice.Plan, q.Network.Shape(choice.Plan, q.Root))
	require.NoError(t, err)

	count := q.Bytes / float32Size
	if q.Collective.HasBlocks() {
		count /= q.Ranks
	}
	layout := sched.Layout(float32Size, count)
	subChunk := pipeline.MaxMessageSize(sched, q.Bytes, float32Size, pipeline.DefaultSubChunk, q.Path.MessageCost())

	elapsed, ok := c.run(messagesOf(sched, &layout, subChunk))
	require.True(t, ok, "%s deadlocks: %s", choice.Plan, c.describe(q))
	return choice.Plan, elapsed
}

func (c *cluster) describe(q tuner.Query) string {
	return fmt.Sprintf("%v of %d bytes with root %d; hosts %v, sites %v, %.0f Mbit/s, latency %v",
		q.Collective, q.Bytes, q.Root, c.hostOf, c.siteOf, 8000/c.nsPerByte, c.latency)
}
