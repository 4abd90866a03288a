package bootstrap

import (
	"cmp"
	"time"

	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// assumedGbitPerS is used if the link rate is unknown, as it is for virtual NICs. Cloud providers limit a
	// single flow to about this rate.
	assumedGbitPerS = 10
	// slowGbitPerS is used instead for pipeline.Config.InTransitWithinSite, where a guess that is too high does
	// harm. It would enlarge the sub-chunks, which leaves the links between sites idle for longer at the start and
	// the end of a call.
	slowGbitPerS = 1
	// assumedRoundTrip is used if the round-trip time is unknown. It is a typical value between zones, and thus on
	// the high side. It determines how much a sender may send ahead of the receives, and too large a limit costs
	// much less than too small a limit.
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

// fitToPath tells the pipeline how much data must be in flight to keep the links busy, given their rate and
// round-trip time. The pipeline may then raise the sub-chunk size and the depth, unless the user has set them.
func (cs *Connections) fitToPath(c *pipeline.Config) {
	if cs.Path.RoundTrip == 0 {
		return
	}
	if cs.cfg.Pipeline.SubChunk == 0 {
		c.InTransit = cs.bytesIn(cs.Path.RoundTrip / 2)
		c.InTransitWithinSite = bytesAt(cmp.Or(cs.Path.GbitPerS, slowGbitPerS), cmp.Or(cs.Path.WithinSite, cs.Path.RoundTrip)/2)
	}

	// Sockets need no greater depth, because the kernel's buffers keep data in flight: a socket accepts data
	// before a receive is posted, and completes a send before the data has arrived.
	_, buffers := cs.Transport.(transport.Flusher)
	if cs.cfg.Pipeline.Depth == 0 && !buffers {
		c.Outstanding = cs.bytesIn(cs.Path.RoundTrip)
	}
}
