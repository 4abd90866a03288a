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
	looks        = 1000
	looksCrowded = 30
)

// ErrRoots means that ranks did not agree on the root. They learn of it at the next operation if each thought that it was the root.
var ErrRoots = errors.New("ranks disagree about the root")

// begin opens an operation and returns the line to be filled in and published.
//
// What the rank publishes now takes the place of what it published two operations ago. Whoever has published a line for the last
// operation has read that. Most operations end with every line read; after one that did not, the lines are awaited here.
func (n *Node) begin(ctx context.Context, j *job.Job) (*line, error) {
	n.take(j)
	c := &n.count
	if c.read != c.lines {
		for i := range n.segments {
			if err := n.wait(ctx, i, n.Ranks, n.lineAt(), c.lines); err != nil {
				return nil, err
			}
			if n.segments[i].lines[c.lines&1].digest != c.digest {
				return nil, n.mismatch(i)
			}
		}
		c.read = c.lines
	}
	c.lines++
	c.digest = c.digest*digestFactors[0] + digest(&j.Stamp)
	own := &n.segments[n.me]
	copy(own.stamp(int(c.lines&1)), j.Stamp[:])
	return own.lines[c.lines&1], nil
}

// publish puts up this rank's line, whose room is set already. Ranks that read it find everything there that this rank wrote before.
// While they are on their way, it claims what it will write next.
func (n *Node) publish() {
	own, c := &n.segments[n.me], &n.count
	l := own.lines[c.lines&1]
	l.digest = c.digest
	atomic.StoreUint64(&l.number, c.lines)
	n.Direct.Notify()
	claim(own.line(c.lines + 1))
	claim(own.beside(c.besides + 1)[:n.run.claimed])
	n.run.claimed = 0
}

// besideOf is where a rank's payload of the running operation is, if it is on its segment beside the line.
func (n *Node) besideOf(i int) []byte { return n.segments[i].beside(n.count.besides) }

// putBeside puts this rank's payload there.
func (n *Node) putBeside() { n.run.claimed = copy(n.besideOf(n.me), n.run.own) }

// lineAt is where the number of the running operation's line is on a segment.
func (n *Node) lineAt() int { return int(n.count.lines&1) * lineStride }

// lineOf waits for the line of the rank at i, one of ranks whose lines are all needed, and compares its fingerprint.
func (n *Node) lineOf(ctx context.Context, i int, ranks []int) (*line, error) {
	if err := n.wait(ctx, i, ranks, n.lineAt(), n.count.lines); err != nil {
		return nil, err
	}
	l := n.segments[i].lines[n.count.lines&1]
	if l.digest != n.count.digest {
		return nil, n.mismatch(i)
	}
	return l, nil
}

// wait returns when the word at off, on the segment of the rank at i, has reached value. A rank that has to sleep does so for all of
// ranks, of which that is one: it would sleep again for the next.
func (n *Node) wait(ctx context.Context, i int, ranks []int, off int, value uint64) error {
	word := n.segments[i].word(off)
	for range n.looks {
		if atomic.LoadUint64(word) >= value {
			return nil
		}
	}
	return n.sleep(ctx, i, ranks, off, value)
}

func (n *Node) sleep(ctx context.Context, i int, ranks []int, off int, value uint64) error {
	n.stop.Await(n.Ranks[i])
	for word := n.segments[i].word(off); ; {
		if err := n.stop.Err(ctx); err != nil {
			return err
		}
		there, err := n.Direct.Await(ctx, ranks, off, value)
		if there || atomic.LoadUint64(word) >= value { // the caller waits for the next, by name
			n.stop.Await(-1)
			return nil
		}
		if err != nil {
			return n.stop.Because(ctx, err)
		}
	}
}

// signal gives this rank's signal number k of the operation, from 1.
func (n *Node) signal(k int) {
	atomic.StoreUint64(n.segments[n.me].signals, n.count.signals+uint64(k))
	n.Direct.Notify()
}

// await waits for signal number k of the rank at i, one of ranks that are all needed. Number 0 was the line.
func (n *Node) await(ctx context.Context, i int, ranks []int, k int) error {
	if k == 0 {
		return nil
	}
	return n.wait(ctx, i, ranks, signalsAt, n.count.signals+uint64(k))
}

// awaitAll waits for everybody's signal number k.
func (n *Node) awaitAll(ctx context.Context, k int) error {
	for i := range n.segments {
		if err := n.await(ctx, i, n.Ranks, k); err != nil {
			return err
		}
	}
	return nil
}

// mismatch explains why the digest of the rank at i is another than this rank's.
func (n *Node) mismatch(i int) error {
	if parity := int(n.count.lines & 1); n.run.Check != nil {
		if err := n.run.Check(n.Ranks[i], n.segments[n.me].stamp(parity), n.segments[i].stamp(parity)); err != nil {
			return err
		}
	}
	return n.twoRoots(i)
}

func (n *Node) twoRoots(i int) error {
	return fmt.Errorf("%w: in an earlier operation, rank %d named itself as the root, and rank %d did, too", ErrRoots, n.Rank, n.Ranks[i])
}

// release says that this rank has done with the others' buffers.
func (n *Node) release() { atomic.StoreUint64(n.segments[n.me].released, n.count.lines) }
