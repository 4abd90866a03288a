package pipeline_test

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/pipeline"
)

// A siteCall is a collective on hosts in several sites, whose links carry 40 MB/s.
type siteCall struct {
	collective schedule.Collective
	bytes      int // of all blocks
	sites      string
	distance   time.Duration
	// overestimate is the factor by which the rate that the ranks assume exceeds the real one.
	overestimate int
}

// slowdown returns the virtual time of c with the plan that follows the sites, divided by its time on a ring.
func (c siteCall) slowdown(t *testing.T) (slowdown float64) {
	bytes := c.bytes
	if c.collective.HasBlocks() {
		bytes /= len(c.sites)
	}

	synctest.Test(t, func(t *testing.T) {
		sw := &virtualSwitch{bytesPerS: 40e6, delay: 100 * time.Microsecond, sites: c.sites, distance: c.distance}
		bytesIn := func(d time.Duration) int { return int(sw.bytesPerS * d.Seconds()) }
		inTransit := c.overestimate * bytesIn(sw.delay+sw.distance)
		g := newSwitchGroup(t, sw, len(c.sites), pipeline.Config{
			InTransit:           inTransit,
			InTransitWithinSite: bytesIn(sw.delay),
			Outstanding:         2 * inTransit,
		})

		ring := g.run(switchCall{collective: c.collective, algorithm: "ring", bytes: bytes})
		plan := g.run(switchCall{collective: c.collective, algorithm: "hierarchical-sites", bytes: bytes})
		slowdown = plan.seconds() / ring.seconds()
	})
	return slowdown
}

// TestWindowsDoNotWaitForOtherSites has a call for each way in which every window could wait for the latency between sites.
func TestWindowsDoNotWaitForOtherSites(t *testing.T) {
	const distance = 50 * time.Millisecond
	for name, call := range map[string]siteCall{
		"one connection serves both phases": {schedule.AllReduce, 2 << 20, "0011", distance, 1},
		"a ring of three sites":             {schedule.ReduceScatter, 3 << 20, "001122", distance, 1},
		"a gateway waits for an operand":    {schedule.ReduceScatter, 3 << 20, "000111", distance, 1},
	} {
		assert.LessOrEqual(t, call.slowdown(t), 1.0, name)
	}
}

// TestSitePlansKeepUpWithTheRing draws sites of equal size, in which no host sends more than in a ring.
func TestSitePlansKeepUpWithTheRing(t *testing.T) {
	testenv.Long(t)
	rng := testenv.Rand(t)
	collectives := []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather}

	for range 12 {
		call := siteCall{
			collective:   collectives[rng.IntN(len(collectives))],
			bytes:        (1 + rng.IntN(12)) << 20,
			distance:     time.Duration(1+rng.IntN(1<<rng.IntN(8))) * time.Millisecond / 2,
			overestimate: 1 + rng.IntN(2)*rng.IntN(30),
		}
		sites, hostsPerSite := 2+rng.IntN(3), 2+rng.IntN(2)
		for site := range sites {
			call.sites += strings.Repeat(strconv.Itoa(site), hostsPerSite)
		}

		assert.Less(t, call.slowdown(t), 1.1, "%+v", call)
	}
}
