package bootstrap

import (
	"cmp"
	"time"

	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/pipeline"
)

const (
	// slowGbitPerS stands in for an unknown link rate in pipeline.Config.InTransitWithinSite. The usual guess of
	// tuner.Path.BytesIn is higher, which does harm there. It would enlarge the sub-chunks, which leaves the links
	// between sites idle for longer at the start and the end of a call. For the latency between the sites, a guess
	// that is too low does more harm, so the usual guess applies there.
	slowGbitPerS = 1
	// assumedRoundTrip is used if the round-trip time is unknown. It is a typical value between zones, and thus on
	// the high side. It determines how much a sender may send ahead of the receives, and too large a limit costs
	// much less than too small a limit.
	assumedRoundTrip = time.Millisecond
)

// BandwidthDelay returns the bytes that a stream of messages must keep in flight. It is the same on all ranks.
func (cs *Connections) BandwidthDelay() int {
	if !cs.usesNetwork() {
		return 0
	}
	return cs.Path.BytesIn(cmp.Or(cs.Path.RoundTrip, assumedRoundTrip))
}

// fitToPath tells the pipeline how much data must be in flight to keep the links busy, given their rate and
// round-trip time. The pipeline may then raise the sub-chunk size and the depth, unless the user has set them.
func (cs *Connections) fitToPath(c *pipeline.Config) {
	if cs.cfg.Pipeline.SubChunk == 0 {
		c.MessageCost = cs.Path.MessageCost()
	}
	if cs.Path.RoundTrip == 0 {
		return
	}
	if cs.cfg.Pipeline.SubChunk == 0 {
		c.InTransit = cs.Path.BytesIn(cs.Path.RoundTrip / 2)

		slow := tuner.Path{GbitPerS: cmp.Or(cs.Path.GbitPerS, slowGbitPerS)}
		c.InTransitWithinSite = slow.BytesIn(cmp.Or(cs.Path.WithinSite, cs.Path.RoundTrip) / 2)
	}

	if cs.cfg.Pipeline.Depth == 0 {
		c.Outstanding = cs.Path.BytesIn(cs.Path.RoundTrip)
	}
}
