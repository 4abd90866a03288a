package bootstrap

import (
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// allowPacing lets the pipeline respond to lost packets, if the ranks use sockets between hosts. Other transports send
// only what has a posted receive.
func (cs *Connections) allowPacing(c *pipeline.Config) {
	_, buffers := cs.Transport.(transport.Flusher)
	if cs.NumHosts() == 1 || !buffers || !cs.Transport.Caps().Overlaps {
		return
	}

	// A rank that cannot count must still understand the peers that can.
	counter, canCount := cs.Transport.(extension.LossCounter)
	c.RoundTrip = cs.Path.FarRoundTrip()
	c.Retransmissions = func() (count int) {
		if cs.cfg.ReportsLoss {
			count++
		}
		if canCount {
			count += counter.Retransmissions()
		}
		return count
	}
}
