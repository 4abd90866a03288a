package allreducetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"runtime/debug"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/observe"
)

// A process is one call of [Cluster.Start]: a goroutine that stands for an operating system process. It
// observes its own groups to detect progress, and hooks their calls to inject faults. With real child
// processes, a test could not use closures, and neither coverage nor the debugger would reach the ranks.
//
//	          DelayRank
//	running <-----------> delayed
//	 |   |
//	 |   +- FailRank -> doomed -> crashed -- Wait, or a canceled cluster -> released
//	 |                                                                         |
//	 +--- its function returns, panics or exits ---> returned <----------------+
//
// A doomed process waits for its peers to catch up; see crashAfterPeers.
type process struct {
	cluster   *Cluster
	rank      int // with which it joins
	restarted bool
	store     *rdzv.MemoryClient
	cancel    context.CancelFunc

	// Guarded by cluster.mu.
	goroutine  string             // its ID in stack traces
	operations int                // number called
	running    []runningOperation // started and not ended
	members    []*member          // one for each group opened so far
	delayFault *fault             // that is blocking it
	crashFault *fault             // that has crashed it, or is waiting to
	disruption disruption         // the latest, unless it has opened a group since
	crashed    bool
	released   bool
	returned   bool
	err        error
}

type runningOperation struct {
	group *observe.Group
	observe.Operation
}

// A disruption is an error of a group that names another process. The zero value stands for none.
type disruption struct {
	culprit *process
	err     error
}

// The results of a function that did not return.
var (
	errGoexit  = errors.New("it called t.Fatal, t.FailNow or runtime.Goexit")
	errSkipped = errors.New("it called t.Skip")
	errPanic   = errors.New("panic")
)

// run calls f and records how it ended.
func (p *process) run(f func() error) {
	p.cluster.mu.Lock()
	p.goroutine = currentGoroutine()
	p.cluster.mu.Unlock()

	exited := true // unless f returns
	var err error
	defer func() {
		v := recover()
		switch {
		case v != nil:
			err = fmt.Errorf("%w: %v\n\n%s", errPanic, v, debug.Stack())
		case exited && p.cluster.t.Skipped():
			err = errSkipped
		case exited:
			err = errGoexit
		}
		p.finish(err)
	}()

	err = f()
	exited = false
}

// finish records the result of p and releases its resources.
func (p *process) finish(err error) {
	// Record the result before closing the groups. Closing can make the peers fail, and their errors must not
	// count as the first.
	p.fail(err)
	p.fail(p.closeGroups())
	p.store.Close()
	p.cancel()

	c := p.cluster
	c.mu.Lock()
	defer c.mu.Unlock()

	p.returned = true
	c.events++
	c.changed.Broadcast()
}

// fail records the first error of p and stops all ranks. It ignores nil, and the errors of a crashed
// process other than a panic.
func (p *process) fail(err error) {
	c := p.cluster
	c.mu.Lock()
	defer c.mu.Unlock()

	expected := p.crashed && !errors.Is(err, errPanic)
	if err == nil || expected || p.err != nil {
		return
	}

	// A call can return the error of its group before the observer hears of the abort.
	for _, m := range p.members {
		if m.group != nil && m.abortErr == nil {
			p.recordDisruption(m.identity.ID, m.failure())
		}
	}

	p.err = err
	if c.firstFailed == nil && !c.stopping {
		c.firstFailed = p
	}
	c.cancel()
}

// closeGroups closes the groups that p has left open, the newest first.
func (p *process) closeGroups() error {
	var open []io.Closer
	p.cluster.mu.Lock()
	for _, m := range slices.Backward(p.members) {
		if m.group != nil {
			m.leftOpen = true
			open = append(open, m.group)
		}
	}
	p.cluster.mu.Unlock()

	var errs []error
	for _, group := range open {
		// Whether an abort or the loss of a peer fails the test is for the ranks' functions to decide.
		err := group.Close()
		disrupted := errors.Is(err, allreduce.ErrAborted) || errors.Is(err, allreduce.ErrPeerLost) || isDeparture(err)
		if err != nil && !disrupted {
			errs = append(errs, fmt.Errorf("close the group: %w", err))
		}
	}
	return errors.Join(errs...)
}

// alive reports whether p has neither returned nor crashed. The caller holds cluster.mu.
func (p *process) alive() bool { return !p.returned && !p.crashed }

// release lets p clean up if it has crashed. The caller holds cluster.mu.
func (p *process) release() {
	if p.crashed {
		p.released = true
		p.cancel()
		p.cluster.changed.Broadcast()
	}
}

// WantsSpans implements [observe.Observer].
func (p *process) WantsSpans() bool { return false }

// Observe implements [observe.Observer].
func (p *process) Observe(_ context.Context, e observe.Event) {
	c := p.cluster
	c.mu.Lock()
	defer c.mu.Unlock()

	p.record(e)
	if e.Kind != observe.ControlEnded { // such as a deferred Close, which only repeats an earlier error
		p.recordDisruption(e.Group.ID, e.Err)
	}
	c.events++
	c.changed.Broadcast()
}

// record updates the state of p and of the event's group. The caller holds cluster.mu.
func (p *process) record(e observe.Event) {
	progress := p.cluster.progressOf(e.Group)
	rank := e.Group.Rank

	switch e.Kind {
	case observe.GroupOpened:
		p.disruption = disruption{}             // it has recovered
		progress[rank] = max(progress[rank], 0) // no longer joining

	case observe.OperationStarted:
		p.running = append(p.running, runningOperation{e.Group, e.Operation})

	case observe.OperationEnded:
		ended := e.Operation
		p.running = slices.DeleteFunc(p.running, func(o runningOperation) bool {
			return o.group == e.Group && o.ID == ended.ID
		})
		if !ended.IsP2P() {
			progress[rank] = max(progress[rank], int64(ended.Seq))
		}

	case observe.GroupAborted:
		progress[rank] = gone
		p.memberOf(e.Group.ID).abortErr = e.Err

	case observe.GroupClosed:
		progress[rank] = gone
		p.memberOf(e.Group.ID).release()
	}
}

// recordDisruption notes whom an error of the given group names. err may be nil. The caller holds
// cluster.mu.
func (p *process) recordDisruption(groupID string, err error) {
	rankErr, ok := errors.AsType[*allreduce.RankError](err)
	if !ok || p.cluster.ctx.Err() != nil { // after the cancellation, the ranks blame each other at random
		return
	}

	for _, q := range p.cluster.processes {
		m := q.memberOf(groupID)
		if q != p && m != nil && m.identity.Rank == rankErr.Rank {
			p.disruption = disruption{culprit: q, err: err}
		}
	}
}

// groupProgress holds, for each rank of a group, the number of collectives that it has completed, or one
// of the constants below. The values only grow.
type groupProgress []int64

const (
	joining = -1
	gone    = math.MaxInt64 // it will complete no more collectives
)

// progressOf returns the progress of g's ranks. The caller holds c.mu.
func (c *Cluster) progressOf(g *observe.Group) groupProgress {
	if c.groups[g.ID] == nil {
		c.groups[g.ID] = slices.Repeat([]int64{joining}, g.Size)
	}
	return c.groups[g.ID]
}
