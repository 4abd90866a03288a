package bootstrap

import (
	"context"
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/pipeline"
)

// connect selects the message transport and creates the Runner. It tests the transports in order of preference,
// and uses the first that delivers messages on the initial connections. The test is needed because a transport
// can open and still deliver nothing, as RoCE does behind a switch that drops its packets. A subgroup skips the
// test.
//
// The selection must be final before the Runner is created. The Runner cannot be replaced for another attempt,
// because discarding it revokes the shared memory of the local ranks.
func (cs *Connections) connect(ctx context.Context, parent *Connections) error {
	verify := parent == nil // a subgroup relies on the test that its parent has passed
	cs.Depth = cs.selectDepth()
	peers, err := cs.selectMessageTransport(ctx, verify)
	if err != nil {
		return err
	}
	if _, err := cs.connector.connect(ctx, peers); err != nil {
		return err
	}

	if err := cs.describePath(ctx, parent, peers); err != nil {
		return err
	}
	if err := cs.checkGPUDirect(ctx); err != nil {
		return err
	}

	cs.Runner, err = pipeline.New(cs.Transport, cs.connector.connect, cs.Local, cs.pool, cs.pipelineConfig())
	if err != nil {
		return err
	}
	cs.connector.setWaitingFor = cs.Health.Ops.SetWaitingFor
	return cs.Runner.Connect(ctx, peers)
}

// selectMessageTransport sets cs.Transport and cs.connector, and returns the initial peers. If there was
// another transport or NIC to fall back to, it has opened and tested the connections to those peers. Otherwise
// that is left to the caller.
func (cs *Connections) selectMessageTransport(ctx context.Context, verify bool) (peers []int, err error) {
	for {
		if err := cs.prepareTransport(ctx); err != nil {
			return nil, err
		}
		if !verify {
			return nil, nil
		}

		// A trial lets the ranks agree to switch to another transport or NIC. Without such an alternative, there is
		// nothing to agree on, and a failure simply aborts the group. All ranks take the same branch, because peers
		// is empty on all of them or on none.
		hasAlternative := cs.hasFallback() || cs.NICs != nil
		peers := cs.initialPeers(hasAlternative)
		if len(peers) == 0 || !hasAlternative {
			return peers, nil
		}

		failure, err := cs.tryAllNICs(ctx, peers)
		if err != nil {
			return nil, err
		}
		if failure == nil {
			return peers, nil
		}
		if !cs.hasFallback() {
			return nil, cs.giveUp(failure)
		}
		if err := cs.fallBack(failure.text); err != nil {
			return nil, err
		}
	}
}

// selectDepth returns the number of sub-chunks in flight per connection.
func (cs *Connections) selectDepth() int {
	c := &cs.cfg.Pipeline
	switch {
	case c.Depth != 0:
		return c.Depth
	case c.SubChunk > pipeline.DefaultSubChunk: // these may need the whole pool at the default depth
		return pipeline.DefaultDepth
	default:
		return cs.Profile.Depth(&tuner.Query{Ranks: cs.size(), Hosts: cs.links.ranksPerHost(), CPUs: cs.onlineCPUs()})
	}
}

// prepareTransport makes the current candidate for messages ready to connect.
func (cs *Connections) prepareTransport(ctx context.Context) error {
	cs.Transport = cs.open[cs.links.messages].tr
	if err := cs.assignNICs(ctx); err != nil {
		return err
	}
	cs.connector = newConnector(cs)
	return nil
}

// hasFallback reports whether another transport could replace the one for messages.
func (cs *Connections) hasFallback() bool { return cs.lastResort() != cs.links.messages }

// giveUp returns the error for a failed test of the last transport. The ranks that saw the failure abort
// the group, because only their errors tell which link is broken. The others wait for that.
func (cs *Connections) giveUp(failure *trialFailure) error {
	if failure.own != nil {
		return failure.own
	}
	cs.Health.AwaitAbort(cs.cfg.PeerTimeout)
	return errors.New(failure.text)
}

// initialPeers returns the ranks to connect to during bootstrap. Other connections are opened on
// demand, and none are needed if all ranks share memory.
//
// Without an alternative transport or NIC, a rank connects to the ranks before and after it, which is enough to
// detect that the network is down. With an alternative, the test must be more thorough, because the group can
// switch only during bootstrap. The result then includes all peers or, in large groups, those at distances 1,
// 2, 4 and so on. In both cases, it also includes the peers whose round trips describePath needs.
func (cs *Connections) initialPeers(hasAlternative bool) []int {
	size := cs.size()
	self := cs.rank()
	if cs.Local != nil && len(cs.Local.Ranks) == size {
		return nil
	}

	var peers []int
	for distance := 1; distance < size; distance = nextDistance(distance, size) {
		peers = append(peers, (self+distance)%size, (self+size-distance)%size)
		if !hasAlternative {
			break
		}
	}

	peers = append(peers, cs.timedPeers()...)

	// Also test the link that failed in the previous generation. locate has tested it already, but possibly with
	// another transport than this one.
	if link := cs.Generation.SuspectLink; slices.Contains(link, self) {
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
func (cs *Connections) fallBack(failure string) error {
	cs.Transport.Close() // only now, or peers would report this as the cause
	if err := cs.connector.close(); err != nil {
		return err
	}

	var err error
	cs.links, err = cs.links.without(cs.members, exclusion{transport: cs.links.messages, reason: failure})
	return err
}
