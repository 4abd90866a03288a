package program

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// compileShared compiles shared-memory steps. It fuses a reduction with the copies of its output,
// for cache locality, and merges consecutive waits for the same signal.
func (c *compiler) compileShared() error {
	for _, s := range c.steps {
		switch s.Op {
		case schedule.Signal:
			c.push(Op{Kind: Signal, Chunk: int32(s.Lo)})
			c.p.Signals++
		case schedule.Await:
			c.await(s)
		default:
			for chunk := s.Lo; chunk < s.Hi; chunk++ {
				if err := c.sharedStep(s, c.index[chunk]); err != nil {
					return err
				}
			}
		}
	}
	c.copyLocalChunks()

	c.p.SharedOps = c.ops
	c.p.Spans = splitAtSignals(c.ops)
	return nil
}

// await compiles an Await, or adds its peer to the previous operation if that waits for the same
// signal.
func (c *compiler) await(s schedule.Step) {
	peer := Location{N: int32(s.Peer)}
	signal := int32(s.Lo)
	if last := c.lastOp(); last != nil && last.Kind == Await && last.Chunk == signal {
		last.From = append(last.From, peer)
		return
	}
	c.push(Op{Kind: Await, Chunk: signal, From: []Location{peer}})
}

// sharedStep compiles a shared-memory step for one chunk.
func (c *compiler) sharedStep(s schedule.Step, chunk int32) error {
	switch s.Op {
	case schedule.Load, schedule.Fold:
		c.addOperand(chunk, s.Peer)
	case schedule.Store:
		c.store(chunk)
		c.wrote[chunk] = true // push records this only in a flow
	case schedule.Finish:
		c.finish(chunk)
	case schedule.Put:
		c.put(chunk, s.Peer)
	case schedule.Copy:
		c.copyFromPeer(chunk, s.Peer)
	default:
		return errStep(s, "is not valid in a shared-memory program")
	}
	return nil
}

// put copies the chunk's value to a peer's result, fused with the previous operation if possible.
func (c *compiler) put(chunk int32, peer int) {
	to := Location{PeerResult, int32(peer)}
	last := c.lastOn(chunk)
	canFuse := last != nil && (last.Kind == Reduce || last.Kind == Copy)

	switch {
	case !canFuse:
		c.push(copyOp(chunk, c.value[chunk], to))
	case last.To.In == Slot: // the slot has no other reader, so bypass it
		last.To = to
	default:
		last.CopyTo = append(last.CopyTo, to)
	}
}

// copyFromPeer replaces the chunk's value with that of peer.
func (c *compiler) copyFromPeer(chunk int32, peer int) {
	// Without a reduction, an input never changes and can be read where it started.
	from := Location{PeerResult, int32(peer)}
	if c.inSource(peer, c.p.Chunks[chunk]) && !c.p.Schedule.Collective.Reduces() {
		from.In = PeerSource
	}

	c.value[chunk] = c.target(chunk)
	c.wrote[chunk] = true
	c.push(copyOp(chunk, from, c.value[chunk]))
}

// copyLocalChunks adds source-to-result copies of unmodified local chunks to a shared-memory
// program. They follow the first signal so that they do not delay peers. In a program without
// signals, they come first.
func (c *compiler) copyLocalChunks() {
	var copies []Op
	for _, chunk := range c.localChunks() {
		if i := c.index[chunk]; !c.wrote[i] {
			copies = append(copies, copyOp(i, Location{In: Source}, Location{In: Result}))
		}
	}

	firstSignal := slices.IndexFunc(c.ops, func(o Op) bool { return o.Kind == Signal }) // -1 if none
	c.ops = slices.Insert(c.ops, firstSignal+1, copies...)
}

// splitAtSignals splits ops after each Signal.
func splitAtSignals(ops []Op) [][]Op {
	var spans [][]Op
	start := 0
	for i := range ops {
		if ops[i].Kind == Signal {
			spans = append(spans, ops[start:i+1])
			start = i + 1
		}
	}
	return append(spans, ops[start:])
}
