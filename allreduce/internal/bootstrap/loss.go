package bootstrap

import (
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/transport"
)

// allowPacing lets the pipeline respond to lost packets, if the ranks use sockets between hosts. Other transports send
// only what has a posted receive.
func (m *Mesh) allowPacing(c *pipeline.Config) {
	_, buffers := m.Transport.(transport.Flusher)
	if m.NumHosts() == 1 || !buffers || !m.Transport.Caps().Overlaps {
		return
	}

	// A rank that cannot count must still understand the peers that can.
	counter, canCount := m.Transport.(extension.LossCounter)
	c.RoundTrip = m.Path.FarRoundTrip()
	c.Retransmissions = func() (count int) {
		if m.cfg.ReportsLoss {
			count++
		}
		if canCount {
			count += counter.Retransmissions()
		}
		return count
	}
}
