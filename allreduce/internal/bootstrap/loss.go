package bootstrap

import (
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// allowPacing lets the pipeline slow down its sends when packets are lost, by giving it a count of
// retransmissions. That applies only to sockets between hosts. Other transports send data only once the
// receiver has posted a receive for it.
func (cs *Connections) allowPacing(c *pipeline.Config) {
	_, buffers := cs.Transport.(transport.Flusher)
	if cs.NumHosts() == 1 || !buffers || !cs.Transport.Caps().Overlaps {
		return
	}

	// Set Retransmissions even if this rank's transport cannot count them. Its peers may be able to, and the
	// pipeline requires the function on all ranks or on none.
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
