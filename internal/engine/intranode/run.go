package intranode

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/program"
)

// mode is how an operation gets at the ranks' buffers. It follows from the size and from what the lines say, so that all pick the same.
type mode uint8

const (
	// zeroCopy: every buffer that anyone needs is shared memory, or memory that devices address. The message is one window.
	zeroCopy mode = iota
	// staged: private buffers pass through the segments' blocks, window by window.
	staged
	// crossMemory: the kernel copies out of private buffers; one window.
	crossMemory
)

// minZeroCopySize is the size in bytes from which reading shared buffers, with a second signal, beats a copy on the segment.
const minZeroCopySize = 2 << 10

// Run runs a job whose program works on shared memory only. Buffers on devices have more than BesideRoom bytes. It is false, without an error, if some buffers are on devices and cannot
// stay there: then all ranks run the job again, with buffers on the host.
func (n *Node) Run(ctx context.Context, j *job.Job) (done bool, err error) {
	l, err := n.nextHeader(ctx, j)
	if err != nil {
		return false, err
	}
	s := j.Eager
	if s == nil || j.MaxSourceLen >= minZeroCopySize {
		return n.runLarge(ctx, l)
	}
	buffered := j.MaxSourceLen > inlineSize
	if buffered {
		n.counters.eagerBuffers++
		n.fillEagerBuffer()
	} else {
		copy(l.payload(), n.op.source)
	}
	n.publish()
	return true, n.computeEager(ctx, buffered)
}

// runLarge runs an operation whose line has handles.
func (n *Node) runLarge(ctx context.Context, l *header) (done bool, err error) {
	defer n.HandleFailure(&err)
	j := n.op.Job
	n.counters.eagerBuffers++
	n.op.eager = j.MaxSourceLen <= EagerBufferSize
	n.op.selector = n.selectors.get(j.SizeClass())
	if n.op.selector.active {
		n.op.start = time.Now()
	}
	strategy, capacity := n.strategy(), n.BlockSize
	switch {
	case n.op.eager || strategy == CMA:
		capacity = 0
	case strategy == SmallBlocks:
		capacity = n.smallBlockSize(j.MaxSourceLen)
	}
	n.op.partition = newPartition(j, capacity)
	n.op.signals = 0
	h := handles{}
	if j.OnDevice {
		h, err = n.deviceHandles()
	} else if h = n.handlesOf(j); !n.isShared(n.Rank, h) {
		if n.op.eager {
			n.fillEagerBuffer()
		} else if strategy != CMA {
			n.stageIn(0)
		}
	}
	if err != nil {
		return false, err
	}
	l.setHandles(h, n.op.selector.next)
	n.peerAccess.exposed = !j.OnDevice
	n.publish()
	numShared, err := n.readHandles(ctx)
	if err != nil {
		return false, err
	}
	if n.countOnDevice() > 0 {
		if done, err = n.tryOnDevices(ctx); !done || err != nil {
			return false, err
		}
		err = n.runWhole(ctx, n.op.program)
	} else {
		err = n.runOnHost(ctx, numShared, strategy)
	}
	if err == nil {
		n.End()
	}
	return true, err
}

// strategy is how private buffers reach the other ranks.
func (n *Node) strategy() CopyStrategy {
	strategy := n.CopyStrategy
	if strategy == Auto {
		strategy = n.op.selector.current
	}
	if strategy == CMA && (!n.CMA || n.hasPartialResults()) {
		return LargeBlocks
	}
	return strategy
}

// hasPartialResults says that ranks without a result add parts of one. Others find these in blocks only.
func (n *Node) hasPartialResults() bool {
	l := &n.op.Layout
	return l.Collective.Reduces() && l.Collective.Rooted()
}

// runOnHost does the work once it is known how many ranks' buffers can be addressed.
func (n *Node) runOnHost(ctx context.Context, numShared int, strategy CopyStrategy) (err error) {
	j := n.op.Job
	switch {
	case n.op.eager && numShared == 0:
		return n.computeEager(ctx, true)
	case numShared == len(n.Ranks):
		n.op.partition, n.op.mode = newPartition(j, 0), zeroCopy
		return n.runWhole(ctx, j.Program)
	}
	if strategy == CMA {
		n.op.mode = crossMemory
		err = n.runWhole(ctx, pullProgram(j))
	} else {
		n.op.mode = staged
		err = n.runWindows(ctx, pullProgram(j))
	}
	switch c := n.op.selector; {
	case n.op.eager || n.localRank != n.tuningRank():
	case !c.active: // so far
		c.active = true
	case n.MayUseCMA(j.Layout.Collective.Reduces()):
		c.record(strategy, CMA, time.Since(n.op.start))
	default:
		c.record(strategy, SmallBlocks, time.Since(n.op.start))
	}
	return err
}

// Begin opens an operation whose program also sends messages. Every rank's buffers are shared memory, or on devices. It is false if
// they cannot stay on devices, as Run is. After it the caller runs the program's parts, with Do, and ends with Leave.
func (n *Node) Begin(ctx context.Context, j *job.Job) (ready bool, err error) {
	defer n.HandleFailure(&err)
	l, err := n.nextHeader(ctx, j)
	if err != nil {
		return false, err
	}
	n.counters.eagerBuffers++
	h := n.handlesOf(j)
	if j.OnDevice {
		if h, err = n.deviceHandles(); err != nil {
			return false, err
		}
	}
	n.op.selector = n.selectors.get(j.SizeClass())
	l.setHandles(h, n.op.selector.next)
	n.peerAccess.exposed = !j.OnDevice
	n.publish()
	n.op.partition, n.op.mode, n.op.eager = newPartition(j, 0), zeroCopy, false
	n.setProgram(j.Program)
	numShared, err := n.readHandles(ctx)
	switch missing := len(n.Ranks) - numShared; {
	case err != nil:
		return false, err
	case n.countOnDevice() > 0:
		return n.tryOnDevices(ctx)
	case missing > 0:
		return false, fmt.Errorf("pipeline: %d of %d ranks have no shared memory for a program that needs it", missing, len(n.Ranks))
	}
	return true, nil
}

// Program is what runs after Meet: one whose ranks write to their own buffers only, if these are on devices.
func (n *Node) Program() *program.Program { return n.op.program }

// runWhole runs a program that sends no messages on the whole message. The first signal was the line.
func (n *Node) runWhole(ctx context.Context, p *program.Program) error {
	n.setProgram(p)
	return n.RunOps(ctx, p.Parts[0].SharedOps)
}

// RunOps runs a part of the current program on the whole message.
func (n *Node) RunOps(ctx context.Context, ops []program.Op) error {
	for i := range ops {
		if err := n.runOp(ctx, &ops[i], 0, int(ops[i].Chunk)); err != nil {
			return err
		}
	}
	return nil
}

// End ends an operation: this rank has done with the others' buffers.
func (n *Node) End() {
	n.counters.signals += uint64(n.op.signals)
	n.peerAccess.exposed, n.op.queue = false, n.devices.host
	if !n.peerAccess.retained {
		n.release()
	}
}
