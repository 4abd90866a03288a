package intranode

import "context"

// short computes the result from payloads on the segments: in the lines themselves or beside them. Every rank publishes what others
// want of its source, waits for the lines that it needs, and computes its own result, so one hop is all there is.
//
// That nobody overwrites a payload early is what the two parities of a segment are for; it takes the place of a plan's closing signal.
func (n *Node) short(ctx context.Context, beside bool) error {
	s := n.run.Short
	for _, rank := range s.From {
		i := int(n.index[rank])
		l, err := n.lineOf(ctx, i, s.From)
		if err != nil {
			return err
		}
		if beside {
			s.Published[rank] = n.besideOf(i)
		} else {
			s.Published[rank] = l.payload()
		}
	}
	if len(s.From) == len(n.Ranks)-1 {
		n.count.read = n.count.lines
	}
	s.Published[n.Rank] = n.run.own
	n.run.Compute()
	return nil
}
