package bootstrap

import (
	"cmp"
	"time"

	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// assumedGbitPerS replaces an unknown link rate. Virtual NICs report none, and clouds limit a flow to about this.
	assumedGbitPerS = 10
	// slowGbitPerS replaces an unknown link rate for InTransitWithinSite. Too high a guess would enlarge the sub-chunks,
	// which leaves the uplinks idle for longer at the start and the end of a call.
	slowGbitPerS = 1
	// assumedRoundTrip is that between zones. Too large a credit limit costs much less than too small a one.
	assumedRoundTrip = time.Millisecond
)

// bytesIn returns what a link between the hosts carries in d.
func (cs *Connections) bytesIn(d time.Duration) int {
	return bytesAt(cmp.Or(cs.Path.GbitPerS, assumedGbitPerS), d)
}

// bytesAt returns what a link with the given rate carries in d, up to a limit that no queue reaches.
func bytesAt(gbitPerS float64, d time.Duration) int {
	bits := float64(d.Nanoseconds()) * gbitPerS
	return int(min(max(bits/8, 0), 1<<30))
}

// BandwidthDelay returns the bytes that a stream of messages must keep in flight. It is the same on all ranks.
func (cs *Connections) BandwidthDelay() int {
	if !cs.usesNetwork() {
		return 0
	}
	return cs.bytesIn(cmp.Or(cs.Path.RoundTrip, assumedRoundTrip))
}

// fitToPath lets the pipeline keep enough data in flight, except where the user has chosen a setting.
func (cs *Connections) fitToPath(c *pipeline.Config) {
	if cs.Path.RoundTrip == 0 {
		return
	}
	if cs.cfg.Pipeline.SubChunk == 0 {
		c.InTransit = cs.bytesIn(cs.Path.RoundTrip / 2)
		c.InTransitWithinSite = bytesAt(cmp.Or(cs.Path.GbitPerS, slowGbitPerS), cmp.Or(cs.Path.WithinSite, cs.Path.RoundTrip)/2)
	}

	// A socket takes data without a posted receive, and completes a send before it has arrived.
	_, buffers := cs.Transport.(transport.Flusher)
	if cs.cfg.Pipeline.Depth == 0 && !buffers {
		c.Outstanding = cs.bytesIn(cs.Path.RoundTrip)
	}
}
