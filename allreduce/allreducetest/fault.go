package allreducetest

import (
	"fmt"
	"slices"
	"time"
)

// A fault is the effect of [FailRank] or [DelayRank].
type fault struct {
	rank      int
	operation int
	crash     bool
	delay     time.Duration

	injected bool // guarded by Cluster.mu
}

// String returns the call that created f.
func (f *fault) String() string {
	if f.crash {
		return fmt.Sprintf("FailRank(%d, %d)", f.rank, f.operation)
	}
	return fmt.Sprintf("DelayRank(%d, %d, %v)", f.rank, f.operation, f.delay)
}

// injectFaults applies the faults of the operation that p has just started. Like the methods below, it
// is called with cluster.mu held and releases it while it waits.
func (p *process) injectFaults() {
	operation := p.operations
	for _, f := range p.cluster.settings.faults {
		if p.restarted || f.rank != p.rank || f.operation != operation {
			continue
		}

		f.injected = true
		p.fault = f
		if f.crash {
			p.crash()
		} else {
			p.delay(f.delay)
		}
	}

	// This also stops the other goroutines of a crashed process at their next operation.
	for p.crashed && !p.released {
		p.cluster.changed.Wait()
	}
}

// crash makes the other ranks see p as a process that has exited.
func (p *process) crash() {
	c := p.cluster

	// A crash aborts the operations that are running anywhere in the group. Let the peers complete
	// the earlier collectives first, so that a test fails at the same step in every run.
	for !p.peersCaughtUp() && c.ctx.Err() == nil {
		c.changed.Wait()
	}

	p.crashed = true
	p.released = c.ctx.Err() != nil // Wait may already have released the others
	p.store.Crash()                 // ends its lease, which the peers are watching
	c.changed.Broadcast()
}

// peersCaughtUp reports whether all ranks of p's groups have completed as many collectives as p.
func (p *process) peersCaughtUp() bool {
	for _, g := range p.groups {
		progress := p.cluster.progressOf(g)
		own := progress[g.Rank]
		if own != gone && slices.Min(progress) < own {
			return false
		}
	}
	return true
}

// delay waits for d, or until no other rank is left to notice.
func (p *process) delay(d time.Duration) {
	c := p.cluster
	isLivePeer := func(q *process) bool { return q != p && q.alive() }

	c.awaitFor(d, func() bool {
		peersGone := len(c.processes) > 1 && !slices.ContainsFunc(c.processes, isLivePeer)
		return peersGone || c.ctx.Err() != nil
	})

	p.fault = nil
	c.events++
}
