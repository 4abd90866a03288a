package intranode

import (
	"context"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
)

// block is what the bytes at p pass through on the segment of the rank at i.
func (n *Node) block(i int, p place) mem.Memory {
	if n.run.beside {
		return mem.Bytes(n.besideOf(i)[n.sourceAt(n.Ranks[i], p.Chunk)+p.off:][:p.bytes])
	}
	at := p.Number%n.run.Rows*n.run.cut.size + p.off - p.w*n.run.cut.size
	return mem.Bytes(n.segments[i].block(n.count.windows + p.w)[at:][:p.bytes])
}

// stageIn copies what others want of window w from this rank's private source to its block.
func (n *Node) stageIn(w int) {
	l := &n.run.Layout
	lo, hi := l.Begins(n.Rank)
	for chunk := lo; chunk < hi; chunk++ {
		c := job.Chunk{Number: chunk, Len: l.Len(chunk), At: l.Begin(chunk)}
		off, bytes := n.run.cut.piece(w, c.Len)
		if bytes == 0 || !n.isWanted(chunk) {
			continue
		}
		copyWithin(n.block(n.me, place{&c, w, off, bytes}).Bytes(), n.run.Source.Bytes(n.sourceAt(n.Rank, &c)+off, bytes))
	}
}

// copyWithin copies within the caches, where others read what was copied at once.
func copyWithin(dst, src []byte) {
	for len(src) > 0 {
		n := copy(dst, src[:min(copyTile, len(src))])
		dst, src = dst[n:], src[n:]
	}
}

// isWanted says that another rank reads this one's source of a chunk: whoever adds it, or ends with it.
func (n *Node) isWanted(chunk int) bool {
	l := &n.run.Layout
	if l.Collective.Reduces() {
		return chunk != n.me // which this rank adds
	}
	_, mine := l.Result(n.Rank, chunk)
	_, others := l.Result((n.Rank+1)%l.Ranks, chunk)
	return !mine || others
}

// inWindows runs a program on one window after the other. It ends with a closing signal, after which nobody reads this rank's memory:
// here that is needed once, at the end, and only if memory other than blocks was read. The signals before it are given in each window:
// the first when the rank's block is filled, which it does one window ahead, so that nobody waits for a copy that could have been made
// earlier.
//
// A block is filled again blockCount windows later. Before it fills block b+1 a rank sees everybody's first signal of window b; a rank
// gives that when it has read all of window b-2, and four blocks cover b-2 to b+1.
func (n *Node) inWindows(ctx context.Context, p *program.Program) error {
	n.use(p)
	spans := p.Parts[0].Spans
	per := len(spans) - 2 // signals of a window: the last span has none, the one before it closes
	if per < 1 {
		return fmt.Errorf("pipeline: a program with %d signals cannot run in windows", len(spans)-1)
	}
	windows, private := n.run.cut.count, !n.covers(n.Rank, n.members[n.me].handles)
	for w := range windows {
		for s := 1; s <= per; s++ {
			if s == per && w+1 < windows {
				if err := n.awaitAll(ctx, w*per); err != nil {
					return err
				}
				if private {
					n.stageIn(w + 1)
				}
				n.signal((w + 1) * per)
			}
			ops := spans[s]
			if s == per {
				ops = ops[:len(ops)-1] // but for the closing signal
			}
			for i := range ops {
				if err := n.do(ctx, &ops[i], w, w*per+int(ops[i].Chunk)); err != nil {
					return err
				}
			}
		}
	}
	last := windows * per
	if slices.ContainsFunc(n.members, func(m member) bool { return m.src.Len() > 0 }) { // some buffer was read, not a block of it
		n.signal(last)
		if err := n.awaitAll(ctx, last); err != nil {
			return err
		}
	}
	n.run.signals = last
	n.count.windows += windows
	return nil
}
