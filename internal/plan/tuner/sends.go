package tuner

import (
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A SendCache holds the messages of plans that do not depend on the network. The zero value is ready
// to use. It is safe for concurrent use.
type SendCache struct{ lists sync.Map }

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
	if c == nil {
		return listSends(k)
	}
	list, ok := c.lists.Load(k)
	if !ok {
		list, _ = c.lists.LoadOrStore(k, listSends(k))
	}
	return list.(sendList)
}

func listSends(k sendsKey) sendList {
	s, err := schedule.Lookup(k.collective, k.algorithm, schedule.Shape{Ranks: k.ranks, Root: k.root})
	if err != nil {
		return sendList{chunks: 1} // compiling the plan reports the error
	}
	list := sendList{chunks: s.Chunks}
	var finished []schedule.Step
	for rank := range s.Ranks {
		finished = finished[:0]
		for _, step := range s.Steps(rank) {
			switch {
			case k.collective.Reduces() && (step.Op == schedule.Finish || step.Op == schedule.Recv):
				finished = append(finished, step)
			case step.Op != schedule.Send:
			case slices.ContainsFunc(finished, func(f schedule.Step) bool { return f.Lo <= step.Lo && step.Lo < f.Hi }):
				list.last(rank, step.Peer).final += step.Hi - step.Lo
			default:
				list.last(rank, step.Peer).partial += step.Hi - step.Lo
			}
		}
	}
	return list
}

// last returns the last entry, after appending one unless it is already for the given ranks.
func (l *sendList) last(from, to int) *send {
	if n := len(l.sends); n == 0 || l.sends[n-1].from != from || l.sends[n-1].to != to {
		l.sends = append(l.sends, send{from: from, to: to})
	}
	return &l.sends[len(l.sends)-1]
}
