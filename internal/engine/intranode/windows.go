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
func (n *Node) block(i int, p chunkRange) mem.Memory {
	if n.op.eager {
		return mem.Bytes(n.eagerBuffer(i)[n.sourceOffset(n.Ranks[i], p.Chunk)+p.off:][:p.bytes])
	}
	at := p.Number%n.op.SourceChunks*n.op.partition.size + p.off - p.w*n.op.partition.size
	return mem.Bytes(n.segments[i].block(n.counters.windows + p.w)[at:][:p.bytes])
}

// stageIn copies what others want of window w from this rank's private source to its block.
func (n *Node) stageIn(w int) {
	l := &n.op.Layout
	lo, hi := l.SourceRange(n.Rank)
	for chunk := lo; chunk < hi; chunk++ {
		c := job.Chunk{Number: chunk, Len: l.Len(chunk), Offset: l.Offset(chunk)}
		off, bytes := n.op.partition.piece(w, c.Len)
		if bytes == 0 || !n.readByPeers(chunk) {
			continue
		}
		copyCached(n.block(n.localRank, chunkRange{&c, w, off, bytes}).Bytes(), n.op.Source.Bytes(n.sourceOffset(n.Rank, &c)+off, bytes))
	}
}

// copyCached copies within the caches, where others read what was copied at once.
func copyCached(dst, src []byte) {
	for len(src) > 0 {
		n := copy(dst, src[:min(copyTile, len(src))])
		dst, src = dst[n:], src[n:]
	}
}

// readByPeers says that another rank reads this one's source of a chunk: whoever adds it, or ends with it.
func (n *Node) readByPeers(chunk int) bool {
	l := &n.op.Layout
	if l.Collective.Reduces() {
		return chunk != n.localRank // which this rank adds
	}
	_, mine := l.Result(n.Rank, chunk)
	_, others := l.Result((n.Rank+1)%l.Ranks, chunk)
	return !mine || others
}

// runWindows runs a program on one window after the other. It ends with a closing signal, after which nobody reads this rank's memory:
// here that is needed once, at the end, and only if memory other than blocks was read. The signals before it are given in each window:
// the first when the rank's block is filled, which it does one window ahead, so that nobody waits for a copy that could have been made
// earlier.
//
// A block is filled again blockCount windows later. Before it fills block b+1 a rank sees everybody's first signal of window b; a rank
// gives that when it has read all of window b-2, and four blocks cover b-2 to b+1.
func (n *Node) runWindows(ctx context.Context, p *program.Program) error {
	n.setProgram(p)
	spans := p.Parts[0].Spans
	per := len(spans) - 2 // signals of a window: the last span has none, the one before it closes
	if per < 1 {
		return fmt.Errorf("pipeline: a program with %d signals cannot run in windows", len(spans)-1)
	}
	windows, nonShared := n.op.partition.count, !n.isShared(n.Rank, n.members[n.localRank].handles)
	for w := range windows {
		for s := 1; s <= per; s++ {
			if s == per && w+1 < windows {
				if err := n.waitAllSignals(ctx, w*per); err != nil {
					return err
				}
				if nonShared {
					n.stageIn(w + 1)
				}
				n.signal((w + 1) * per)
			}
			ops := spans[s]
			if s == per {
				ops = ops[:len(ops)-1] // but for the closing signal
			}
			for i := range ops {
				if err := n.runOp(ctx, &ops[i], w, w*per+int(ops[i].Chunk)); err != nil {
					return err
				}
			}
		}
	}
	last := windows * per
	if slices.ContainsFunc(n.members, func(m member) bool { return m.src.Len() > 0 }) { // some buffer was read, not a block of it
		n.signal(last)
		if err := n.waitAllSignals(ctx, last); err != nil {
			return err
		}
	}
	n.op.signals = last
	n.counters.windows += windows
	return nil
}
