package bootstrap

import (
	"context"
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/pipeline"
)

// connect selects the message transport and creates the Runner. Unless m has a parent, it uses the first
// transport that delivers messages on the initial connections. One can open and still deliver none, like
// RoCE behind a switch that drops it.
//
// The selection must be final before the Runner exists, because a mesh can have only one. Discarding a
// Runner revokes the shared memory of the local ranks.
func (m *Mesh) connect(ctx context.Context, parent *Mesh) error {
	verify := parent == nil // a subgroup relies on the test that its parent has passed
	m.Depth = m.selectDepth()
	peers, err := m.selectMessageTransport(ctx, verify)
	if err != nil {
		return err
	}
	if _, err := m.connector.connect(ctx, peers); err != nil {
		return err
	}

	if err := m.describePath(ctx, parent, peers); err != nil {
		return err
	}
	if err := m.checkGPUDirect(ctx); err != nil {
		return err
	}

	m.Runner, err = pipeline.New(m.Transport, m.connector.connect, m.Local, m.pool, m.pipelineConfig())
	if err != nil {
		return err
	}
	m.connector.setWaitingFor = m.Health.Ops.SetWaitingFor
	return m.Runner.Connect(ctx, peers)
}

// selectMessageTransport sets m.Transport and m.connector, and returns the initial peers. Their
// connections are open if there was an alternative to decide on.
func (m *Mesh) selectMessageTransport(ctx context.Context, verify bool) (peers []int, err error) {
	for {
		if err := m.prepareTransport(ctx); err != nil {
			return nil, err
		}
		if !verify {
			return nil, nil
		}

		// Without an alternative, the ranks have nothing to agree on: a failure aborts the group. All
		// ranks take the same branch, because peers is empty on all of them or on none.
		hasAlternative := m.hasFallback() || m.NICs != nil
		peers := m.initialPeers(hasAlternative)
		if len(peers) == 0 || !hasAlternative {
			return peers, nil
		}

		failure, err := m.tryAllNICs(ctx, peers)
		if err != nil {
			return nil, err
		}
		if failure == nil {
			return peers, nil
		}
		if !m.hasFallback() {
			return nil, m.giveUp(failure)
		}
		if err := m.fallBack(failure.text); err != nil {
			return nil, err
		}
	}
}

// selectDepth returns the number of sub-chunks in flight per connection.
func (m *Mesh) selectDepth() int {
	c := &m.cfg.Pipeline
	switch {
	case c.Depth != 0:
		return c.Depth
	case c.SubChunk > pipeline.DefaultSubChunk: // these may need the whole pool at the default depth
		return pipeline.DefaultDepth
	default:
		return m.Profile.Depth(&tuner.Query{Ranks: m.size(), Hosts: m.links.ranksPerHost(), CPUs: m.onlineCPUs()})
	}
}

// prepareTransport makes the current candidate for messages ready to connect.
func (m *Mesh) prepareTransport(ctx context.Context) error {
	m.Transport = m.open[m.links.messages].tr
	if err := m.assignNICs(ctx); err != nil {
		return err
	}
	m.connector = newConnector(m)
	return nil
}

// hasFallback reports whether another transport could replace the one for messages.
func (m *Mesh) hasFallback() bool { return m.lastResort() != m.links.messages }

// giveUp returns the error for a failed test of the last transport. The ranks that saw the failure abort
// the group, because only their errors tell which link is broken. The others wait for that.
func (m *Mesh) giveUp(failure *trialFailure) error {
	if failure.own != nil {
		return failure.own
	}
	m.Health.AwaitAbort(m.cfg.PeerTimeout)
	return errors.New(failure.text)
}

// initialPeers returns the ranks to connect to during bootstrap. Other connections are opened on
// demand, and none are needed if all ranks share memory.
//
// The two neighbors are enough to detect that the network is down. Another transport or NIC can be
// chosen only during bootstrap, so if there is one, the result includes all peers or, in large groups,
// those at power-of-two distances. It also includes those that describePath needs.
func (m *Mesh) initialPeers(hasAlternative bool) []int {
	size := m.size()
	self := m.rank()
	if m.Local != nil && len(m.Local.Ranks) == size {
		return nil
	}

	var peers []int
	for distance := 1; distance < size; distance = nextDistance(distance, size) {
		peers = append(peers, (self+distance)%size, (self+size-distance)%size)
		if !hasAlternative {
			break
		}
	}

	peers = append(peers, m.timedPeers()...)

	// Test the link that failed in the previous generation. locate may have tested another transport.
	if link := m.Generation.SuspectLink; slices.Contains(link, self) {
		peers = append(peers, link...)
	}

	slices.Sort(peers)
	peers = slices.Compact(peers)
	return slices.DeleteFunc(peers, func(rank int) bool { return rank == self || rank < 0 || rank >= size })
}

// nextDistance returns the distance that initialPeers tests after the given one.
func nextDistance(distance, size int) int {
	if size <= program.MaxMeshRanks {
		return distance + 1
	}
	return 2 * distance
}

// fallBack replaces the message transport, which all ranks have agreed to give up because of failure.
func (m *Mesh) fallBack(failure string) error {
	m.Transport.Close() // only now, or peers would report this as the cause
	if err := m.connector.close(); err != nil {
		return err
	}

	var err error
	m.links, err = m.links.without(m.members, exclusion{transport: m.links.messages, reason: failure})
	return err
}
