package intranode

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
)

// looks is how often a word is looked at before the transport is asked to wait, where every rank can have a processor: about a
// microsecond, in which most arrive that were at the last operation. looksCrowded is the same where ranks take turns: as long as one
// on another processor needs to store it.
const (
	spins               = 1000
	spinsOversubscribed = 30
)

// ErrRootMismatch means that ranks did not agree on the root. They learn of it at the next operation if each thought that it was the root.
var ErrRootMismatch = errors.New("ranks disagree about the root")

// nextHeader opens an operation and returns the line to be filled in and published.
//
// What the rank publishes now takes the place of what it published two operations ago. Whoever has published a line for the last
// operation has read that. Most operations end with every line read; after one that did not, the lines are awaited here.
func (n *Node) nextHeader(ctx context.Context, j *job.Job) (*header, error) {
	n.setJob(j)
	c := &n.counters
	if c.read != c.headers {
		for i := range n.segments {
			if err := n.wait(ctx, i, n.Ranks, n.headerOffset(), c.headers); err != nil {
				return nil, err
			}
			if n.segments[i].headers[c.headers&1].digest != c.digest {
				return nil, n.mismatch(i)
			}
		}
		c.read = c.headers
	}
	c.headers++
	c.digest = c.digest*digestFactors[0] + digest(&j.Fingerprint)
	own := &n.segments[n.localRank]
	copy(own.fingerprint(int(c.headers&1)), j.Fingerprint[:])
	return own.headers[c.headers&1], nil
}

// publish puts up this rank's line, whose room is set already. Ranks that read it find everything there that this rank wrote before.
// While they are on their way, it claims what it will write next.
func (n *Node) publish() {
	own, c := &n.segments[n.localRank], &n.counters
	l := own.headers[c.headers&1]
	l.digest = c.digest
	atomic.StoreUint64(&l.seq, c.headers)
	n.SharedMemory.Notify()
	prefetchWrite(own.header(c.headers + 1))
	prefetchWrite(own.eagerBuffer(c.eagerBuffers + 1)[:n.op.prefetchLen])
	n.op.prefetchLen = 0
}

// eagerBuffer is where a rank's payload of the running operation is, if it is on its segment beside the line.
func (n *Node) eagerBuffer(i int) []byte { return n.segments[i].eagerBuffer(n.counters.eagerBuffers) }

// fillEagerBuffer puts this rank's payload there.
func (n *Node) fillEagerBuffer() { n.op.prefetchLen = copy(n.eagerBuffer(n.localRank), n.op.source) }

// headerOffset is where the number of the running operation's line is on a segment.
func (n *Node) headerOffset() int { return int(n.counters.headers&1) * headerStride }

// waitHeader waits for the line of the rank at i, one of ranks whose lines are all needed, and compares its fingerprint.
func (n *Node) waitHeader(ctx context.Context, i int, ranks []int) (*header, error) {
	if err := n.wait(ctx, i, ranks, n.headerOffset(), n.counters.headers); err != nil {
		return nil, err
	}
	l := n.segments[i].headers[n.counters.headers&1]
	if l.digest != n.counters.digest {
		return nil, n.mismatch(i)
	}
	return l, nil
}

// wait returns when the word at off, on the segment of the rank at i, has reached value. A rank that has to sleep does so for all of
// ranks, of which that is one: it would sleep again for the next.
func (n *Node) wait(ctx context.Context, i int, ranks []int, off int, value uint64) error {
	word := n.segments[i].word(off)
	for range n.spins {
		if atomic.LoadUint64(word) >= value {
			return nil
		}
	}
	return n.sleep(ctx, i, ranks, off, value)
}

func (n *Node) sleep(ctx context.Context, i int, ranks []int, off int, value uint64) error {
	n.control.SetWaitingFor(n.Ranks[i])
	for word := n.segments[i].word(off); ; {
		if err := n.control.Err(ctx); err != nil {
			return err
		}
		reached, err := n.SharedMemory.Await(ctx, ranks, off, value)
		if reached || atomic.LoadUint64(word) >= value { // the caller waits for the next, by name
			n.control.SetWaitingFor(-1)
			return nil
		}
		if err != nil {
			return n.control.CauseOr(ctx, err)
		}
	}
}

// signal gives this rank's signal number k of the operation, from 1.
func (n *Node) signal(k int) {
	atomic.StoreUint64(n.segments[n.localRank].signals, n.counters.signals+uint64(k))
	n.SharedMemory.Notify()
}

// waitSignal waits for signal number k of the rank at i, one of ranks that are all needed. Number 0 was the line.
func (n *Node) waitSignal(ctx context.Context, i int, ranks []int, k int) error {
	if k == 0 {
		return nil
	}
	return n.wait(ctx, i, ranks, signalsOffset, n.counters.signals+uint64(k))
}

// waitAllSignals waits for everybody's signal number k.
func (n *Node) waitAllSignals(ctx context.Context, k int) error {
	for i := range n.segments {
		if err := n.waitSignal(ctx, i, n.Ranks, k); err != nil {
			return err
		}
	}
	return nil
}

// mismatch explains why the digest of the rank at i is another than this rank's.
func (n *Node) mismatch(i int) error {
	if parity := int(n.counters.headers & 1); n.op.Check != nil {
		if err := n.op.Check(n.Ranks[i], n.segments[n.localRank].fingerprint(parity), n.segments[i].fingerprint(parity)); err != nil {
			return err
		}
	}
	return n.rootMismatch(i)
}

func (n *Node) rootMismatch(i int) error {
	return fmt.Errorf("%w: in an earlier operation, rank %d named itself as the root, and rank %d did, too", ErrRootMismatch, n.Rank, n.Ranks[i])
}

// release says that this rank has done with the others' buffers.
func (n *Node) release() { atomic.StoreUint64(n.segments[n.localRank].released, n.counters.headers) }
