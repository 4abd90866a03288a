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
	c.p.SharedOps, c.p.Spans = c.ops, splitAtSignals(c.ops)
	return nil
}

func (c *compiler) await(s schedule.Step) {
	peer := Location{N: int32(s.Peer)}
	if n := len(c.ops); n > 0 && c.ops[n-1].Kind == Await && c.ops[n-1].Chunk == int32(s.Lo) {
		c.ops[n-1].From = append(c.ops[n-1].From, peer)
		return
	}
	c.push(Op{Kind: Await, Chunk: int32(s.Lo), From: []Location{peer}})
}

// sharedStep compiles a shared-memory step for one chunk.
func (c *compiler) sharedStep(s schedule.Step, chunk int32) error {
	switch s.Op {
	case schedule.Load, schedule.Fold:
		c.addOperand(chunk, s.Peer)
	case schedule.Store:
		c.reduce(chunk, c.operands[chunk])
		c.operands[chunk], c.wrote[chunk] = nil, true
	case schedule.Finish:
		c.finish(chunk)
	case schedule.Put:
		c.put(chunk, s.Peer)
	case schedule.Copy:
		from := Location{PeerResult, int32(s.Peer)}
		if _, ok := c.layout.Source(s.Peer, c.p.Chunks[chunk]); ok && !c.p.Schedule.Collective.Reduces() {
			from.In = PeerSource
		}
		c.value[chunk], c.wrote[chunk] = c.target(chunk, int32(len(c.ops))), true
		c.push(Op{Kind: Copy, Chunk: chunk, From: []Location{from}, To: c.value[chunk]})
	default:
		return errStep(s, "is not valid in a shared-memory program")
	}
	return nil
}

// copyLocalChunks adds source-to-result copies of unmodified local chunks to a shared-memory
// program. They follow the first signal so that they do not delay peers.
func (c *compiler) copyLocalChunks() {
	var rest []Op
	for _, chunk := range c.localChunks() {
		if i := c.index[chunk]; !c.wrote[i] {
			rest = append(rest, Op{Kind: Copy, Chunk: i, From: []Location{{In: Source}}, To: Location{In: Result}})
		}
	}
	index := 1 + slices.IndexFunc(c.ops, func(o Op) bool { return o.Kind == Signal })
	c.ops = slices.Insert(c.ops, index, rest...)
}

// splitAtSignals splits ops after each Signal.
func splitAtSignals(ops []Op) (spans [][]Op) {
	start := 0
	for i := range ops {
		if ops[i].Kind == Signal {
			spans = append(spans, ops[start:i+1])
			start = i + 1
		}
	}
	return append(spans, ops[start:])
}
