package intranode

import "context"

// computeEager computes the result from payloads on the segments: in the lines themselves or beside them. Every rank publishes what others
// want of its source, waits for the lines that it needs, and computes its own result, so one hop is all there is.
//
// That nobody overwrites a payload early is what the two parities of a segment are for; it takes the place of a plan's closing signal.
func (n *Node) computeEager(ctx context.Context, buffered bool) error {
	s := n.op.Eager
	for _, rank := range s.From {
		i := int(n.index[rank])
		l, err := n.waitHeader(ctx, i, s.From)
		if err != nil {
			return err
		}
		if buffered {
			s.Inputs[rank] = n.eagerBuffer(i)
		} else {
			s.Inputs[rank] = l.payload()
		}
	}
	if len(s.From) == len(n.Ranks)-1 {
		n.counters.read = n.counters.headers
	}
	s.Inputs[n.Rank] = n.op.source
	n.op.ComputeEager()
	return nil
}
