package intranode

import "context"

// computeEager waits for the headers it needs and computes this rank's result from the published
// inputs. They are in the eager buffers if buffered is set, and inline in the headers otherwise.
// Double buffering makes the plan's final barrier unnecessary.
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
