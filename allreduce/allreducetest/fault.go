package allreducetest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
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

// errCrashed is the result of the operations of a crashed rank, once it is released.
var errCrashed = fmt.Errorf("allreducetest: FailRank has crashed this rank, which now runs only to clean up: %w", context.Canceled)

// injectFaults counts the operation that p is calling, and applies its faults. It returns errCrashed if
// the operation must not run. Like the methods below, it is called with cluster.mu held and releases it
// while it waits.
func (p *process) injectFaults() error {
	if !p.doomed() {
		p.operations++
		p.injectFaultsOf(p.operations) // may doom p
	}
	if !p.doomed() {
		return nil
	}

	// The other goroutines of the process also stop here, at their next operation.
	for !p.released {
		p.cluster.changed.Wait()
	}
	return errCrashed
}

func (p *process) injectFaultsOf(operation int) {
	for _, f := range p.cluster.settings.faults {
		if p.restarted || f.rank != p.rank || f.operation != operation {
			continue
		}

		f.injected = true
		if f.crash {
			p.crashFault = f
			p.crashAfterPeers()
		} else {
			p.delayFault = f
			p.delay(f.delay)
		}
	}
}

// doomed reports whether p has crashed or is waiting to.
func (p *process) doomed() bool { return p.crashFault != nil }

// crashAfterPeers crashes p when its earlier collectives have completed on all ranks. A crash aborts the
// operations that are running anywhere in the group, so a test would otherwise fail at a different step
// in each run.
func (p *process) crashAfterPeers() {
	c := p.cluster
	for !p.crashed && len(p.ranksBehind()) > 0 && c.ctx.Err() == nil {
		c.changed.Wait()
	}
	if !p.crashed { // forceCrash may have crashed it during the wait
		p.crash()
	}
}

// crash makes the other ranks see p as a process that has exited.
func (p *process) crash() {
	c := p.cluster
	p.crashed = true
	p.released = c.ctx.Err() != nil // Wait may already have released the others
	p.store.Crash()                 // ends its lease, which the peers are watching
	c.changed.Broadcast()
}

// ranksBehind returns the ranks that have yet to complete a collective that p has called. They are those
// of the first group that has any, numbered as in that group.
func (p *process) ranksBehind() []int {
	for _, m := range p.members {
		progress := p.cluster.progressOf(&m.identity)
		if progress[m.identity.Rank] == gone {
			continue // p has closed this group or seen it abort
		}

		var behind []int
		for rank, completed := range progress {
			if completed < m.collectives {
				behind = append(behind, rank)
			}
		}
		if len(behind) > 0 {
			return behind
		}
	}
	return nil
}

// forceCrash crashes a process that is waiting for its peers, and reports whether there was one. It is
// the last resort before a hang is reported, because those peers may in turn be waiting for the process.
// The caller holds c.mu.
func (c *Cluster) forceCrash() bool {
	for _, p := range c.processes {
		if p.doomed() && !p.crashed {
			fmt.Fprintf(c.log, "allreducetest: %v waited %v for %s of its group to complete an earlier collective; crashing anyway\n",
				p.crashFault, c.settings.timeout, ranklist.Phrase(p.ranksBehind()))
			p.crash()
			return true
		}
	}
	return false
}

// delay waits for d, or until no other rank is left to notice.
func (p *process) delay(d time.Duration) {
	c := p.cluster
	isLivePeer := func(q *process) bool { return q != p && q.alive() }

	c.awaitFor(d, func() bool {
		// The only rank of a cluster has no peers to lose, and waits for all of d.
		peersGone := len(c.processes) > 1 && !slices.ContainsFunc(c.processes, isLivePeer)
		return peersGone || c.ctx.Err() != nil
	})

	p.delayFault = nil
	c.events++
}
