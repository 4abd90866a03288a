package health

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

// beginCollective enters a running collective in the log of m.
func beginCollective(m *Monitor, f wire.Fingerprint) {
	if m.Ops.Begun() == 0 {
		m.Ops.Open(observe.Group{}, record.NewLedger(observe.Now()), nil)
	}
	call := &record.Collective{Template: &record.Template{Fingerprint: f}, Length: f.Bytes, CountsHash: f.CountsHash, Hash: f.Hash()}
	m.Ops.Begin(context.Background(), call, false)
}

func endCollective(m *Monitor) { m.Ops.End(&record.Collective{Template: new(record.Template)}, nil) }
