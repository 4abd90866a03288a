package bootstrap

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
)

// A pathReport is what a rank publishes about its connections to other hosts. Zero means unknown.
type pathReport struct {
	RoundTrip time.Duration `json:"t,omitempty"`
	GbitPerS  float64       `json:"r,omitempty"`
}

// describePath sets m.Path from the initial connections. A subgroup has none, and relies on its parent.
func (m *Mesh) describePath(ctx context.Context, parent *Mesh) error {
	// All ranks take the same branches.
	switch {
	case !m.usesNetwork():
	case parent != nil:
		m.Path = parent.Path
	default:
		reports, err := allGather(ctx, m, "description of the network", m.reportPath())
		if err != nil {
			return err
		}
		m.Path = slowestPath(reports)
	}

	m.Path.Distance = tuner.OneMachine
	if m.NumHosts() > 1 {
		m.Path.Distance = calibration.DistanceOf(m.Locations)
	}
	return nil
}

// usesNetwork reports whether some messages bypass shared memory. Even on one host, their path may be long.
func (m *Mesh) usesNetwork() bool { return m.size() > 1 && m.links.messages != m.links.memory }

// reportPath sends nothing: the transport has timed the handshakes and the test messages.
func (m *Mesh) reportPath() pathReport {
	describer, ok := m.Transport.(extension.PathDescriber)
	if !ok {
		return pathReport{}
	}
	return pathReport{RoundTrip: describer.RoundTrip(), GbitPerS: describer.LinkRate()}
}

// slowestPath combines the reports of all ranks. The rate is unknown unless all of them know theirs.
func slowestPath(reports []pathReport) tuner.Path {
	path := tuner.Path{GbitPerS: reports[0].GbitPerS}
	for _, r := range reports {
		path.RoundTrip = max(path.RoundTrip, r.RoundTrip)
		path.GbitPerS = min(path.GbitPerS, r.GbitPerS)
	}
	return path
}
