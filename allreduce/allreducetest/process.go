package allreducetest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"

	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// A process is one call of [Cluster.Start]: a goroutine that stands for an operating system process. It
// observes its own groups to detect progress and to inject faults.
//
//	          DelayRank
//	running <-----------> delayed
//	 |   |
//	 |   +--- FailRank --> crashed --- Wait, when no rank is alive ---> released
//	 |                                                                     |
//	 +--- its function returns, panics or exits ---> returned <------------+
type process struct {
	cluster   *Cluster
	rank      int // with which it joins
	restarted bool
	store     *rendezvous.MemoryClient
	cancel    context.CancelFunc

	// Guarded by cluster.mu.
	goroutine  string             // its ID in stack traces
	operations int                // number started
	running    []runningOperation // started and not ended
	groups     []*observe.Group   // opened so far
	fault      *fault             // that is blocking it, or has crashed it
	crashed    bool
	released   bool
	returned   bool
	err        error
}

type runningOperation struct {
	group *observe.Group
	observe.Operation
}

// errGoexit is the result of a function that ended its goroutine.
var errGoexit = errors.New("it called t.Fatal, t.FailNow or runtime.Goexit")

// run calls f and records how it ended.
func (p *process) run(f func() error) {
	p.cluster.mu.Lock()
	p.goroutine = currentGoroutine()
	p.cluster.mu.Unlock()

	err := errGoexit // unless f returns or panics
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("panic: %v\n\n%s", v, debug.Stack())
		}
		p.finish(err)
	}()
	err = f()
}

// finish records the result of p. A failure stops all ranks.
func (p *process) finish(err error) {
	p.store.Close()
	p.cancel()

	c := p.cluster
	c.mu.Lock()
	defer c.mu.Unlock()

	p.returned = true
	if err != nil && !p.crashed {
		p.err = err
		c.failed = append(c.failed, p)
		c.cancel()
	}
	for _, g := range p.groups { // in case it did not close them
		c.progressOf(g)[g.Rank] = gone
	}

	c.events++
	c.changed.Broadcast()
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

// Observe implements [observe.Observer]. The library calls it synchronously, so blocking here holds an
// operation back before it has sent anything.
func (p *process) Observe(_ context.Context, e observe.Event) {
	c := p.cluster
	c.mu.Lock()
	defer c.mu.Unlock()

	p.record(e)
	c.events++
	c.changed.Broadcast()

	if e.Kind == observe.OperationStarted {
		p.injectFaults()
	}
}

// record updates the state of p and of the event's group. The caller holds cluster.mu.
func (p *process) record(e observe.Event) {
	progress := p.cluster.progressOf(e.Group)
	rank := e.Group.Rank

	switch e.Kind {
	case observe.GroupOpened:
		p.groups = append(p.groups, e.Group)
		progress[rank] = max(progress[rank], 0)

	case observe.OperationStarted:
		p.operations++
		p.running = append(p.running, runningOperation{e.Group, e.Operation})

	case observe.OperationEnded:
		ended := e.Operation
		p.running = slices.DeleteFunc(p.running, func(o runningOperation) bool {
			return o.group == e.Group && o.Name == ended.Name && o.Peer == ended.Peer && o.Seq == ended.Seq
		})
		if !ended.IsP2P() {
			progress[rank] = max(progress[rank], int64(ended.Seq))
		}

	case observe.GroupAborted, observe.GroupClosed:
		progress[rank] = gone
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
