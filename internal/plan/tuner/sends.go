package tuner

import (
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A SendCache holds the messages of plans that do not depend on the network. The zero value is ready
// to use. It is safe for concurrent use.
type SendCache struct {
	lists sync.Map // from sendsKey to sendList
}

type sendsKey struct {
	collective  schedule.Collective
	algorithm   string
	ranks, root int
}

// A sendList holds the messages of a plan whose data consists of the given number of chunks.
type sendList struct {
	sends  []send
	chunks int
}

// A send counts the unfinished and finished chunks of consecutive messages between two ranks.
type send struct{ from, to, partial, final int }

// get returns the messages of a plan. A nil cache keeps nothing.
func (c *SendCache) get(k sendsKey) sendList {
	shape := schedule.Shape{Ranks: k.ranks, Root: k.root}
	if c == nil {
		return listSends(k.collective, k.algorithm, shape)
	}
	list, ok := c.lists.Load(k)
	if !ok {
		list, _ = c.lists.LoadOrStore(k, listSends(k.collective, k.algorithm, shape))
	}
	return list.(sendList)
}

// listSends generates a plan and returns its messages.
func listSends(c schedule.Collective, algorithm string, shape schedule.Shape) sendList {
	s, err := schedule.Lookup(c, algorithm, shape)
	if err != nil {
		return sendList{chunks: 1} // compiling the plan reports the error
	}

	list := sendList{chunks: s.Chunks}
	var finished []schedule.Step // the steps so far that left finished chunks on the rank
	for rank := range s.Ranks {
		finished = finished[:0]
		for _, step := range s.Steps(rank) {
			switch step.Op {
			case schedule.Finish, schedule.Recv: // in a reduction, Recv delivers only results
				if c.Reduces() {
					finished = append(finished, step)
				}
			case schedule.Send:
				list.add(rank, step, covers(finished, step.Lo))
			}
		}
	}
	return list
}

// covers reports whether one of the steps works on chunk.
func covers(steps []schedule.Step, chunk int) bool {
	return slices.ContainsFunc(steps, func(s schedule.Step) bool { return s.Lo <= chunk && chunk < s.Hi })
}

// add counts a Send of rank from, in the last entry if that is for the same two ranks.
func (l *sendList) add(from int, step schedule.Step, finished bool) {
	n := len(l.sends)
	continuesLast := n > 0 && l.sends[n-1].from == from && l.sends[n-1].to == step.Peer
	if !continuesLast {
		l.sends = append(l.sends, send{from: from, to: step.Peer})
	}

	last := &l.sends[len(l.sends)-1]
	if finished {
		last.final += step.Hi - step.Lo
	} else {
		last.partial += step.Hi - step.Lo
	}
}
