//go:build linux

package costmodel

import (
	"cmp"
	"container/heap"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A network is a model of hosts on a switch. Each host, and each site, has one link in each direction, whose queue
// is unlimited and first in, first out. Work within a host takes no time.
//
// Unlike an inproc.Network, it limits what a host receives, which decides the time of a Reduce or a Gather. It
// follows a plan's messages one by one, and shares no formula with the tuner.
type network struct {
	hostOf, siteOf []int // by rank

	nsPerByte float64       // of all links
	latency   time.Duration // between two hosts
}

// A message carries one sub-chunk.
type message struct {
	from, to, bytes int
	order           [3]int // window, step and position in the window: the order in which a rank posts its messages

	awaited    int        // the messages that must arrive, or be posted, before the sender can post this one
	dependents []*message // those that await its arrival
	successor  *message   // the next one on its connection, which awaits only that this one is posted

	path []*link       // the links that it has yet to enter
	due  time.Duration // when its first byte reaches path[0]
}

// A link carries one message at a time.
type link struct{ busyUntil time.Duration }

// run returns the time at which the last of the messages arrives. ok is false if they deadlock.
func (n *network) run(messages []*message) (end time.Duration, ok bool) {
	n.connect(messages)

	var queue messageQueue
	for _, m := range messages {
		if m.awaited == 0 {
			heap.Push(&queue, m)
		}
	}

	for len(queue) > 0 {
		m := heap.Pop(&queue).(*message)
		if m.successor != nil {
			queue.release(m.successor, m.due)
			m.successor = nil
		}

		arrival := m.due
		if len(m.path) > 0 {
			l := m.path[0]
			m.path = m.path[1:]
			m.due = max(m.due, l.busyUntil)
			l.busyUntil = m.due + time.Duration(float64(m.bytes)*n.nsPerByte)
			arrival = l.busyUntil + n.latency
		}
		if len(m.path) > 0 {
			heap.Push(&queue, m)
			continue
		}

		end = max(end, arrival)
		for _, next := range m.dependents {
			queue.release(next, arrival)
		}
	}
	return end, !slices.ContainsFunc(messages, func(m *message) bool { return m.awaited > 0 })
}

// connect sets the path and the successor of each message between two hosts.
func (n *network) connect(messages []*message) {
	links := make([]struct{ hostOut, siteOut, siteIn, hostIn link }, len(n.hostOf))
	latest := map[[2]int]*message{} // by connection

	slices.SortFunc(messages, byOrder)
	for _, m := range messages {
		from, to := n.hostOf[m.from], n.hostOf[m.to]
		if from == to {
			continue
		}

		m.path = []*link{&links[from].hostOut}
		if fromSite, toSite := n.siteOf[m.from], n.siteOf[m.to]; fromSite != toSite {
			m.path = append(m.path, &links[fromSite].siteOut, &links[toSite].siteIn)
		}
		m.path = append(m.path, &links[to].hostIn)

		connection := [2]int{m.from, m.to}
		if previous := latest[connection]; previous != nil {
			previous.successor = m
			m.awaited++
		}
		latest[connection] = m
	}
}

func byOrder(a, b *message) int { return slices.Compare(a.order[:], b.order[:]) }

// subChunksPerWindow is as in package pipeline.
const subChunksPerWindow = 4

// messagesOf returns all messages of a plan. A rank sends a sub-chunk once it has completed the earlier steps that
// receive this sub-chunk.
func messagesOf(sched *schedule.Schedule, layout *schedule.Layout, subChunk int) []*message {
	type piece struct{ chunk, offset int }
	type transfer struct {
		piece
		from, to int
		nth      int // counts the transfers that agree in all other fields
	}

	var all []*message
	byTransfer := map[transfer]*message{}
	for rank := range sched.Ranks {
		counts := map[transfer]int{}
		next := func(t transfer) *message {
			counts[t]++
			t.nth = counts[t]
			if byTransfer[t] == nil {
				byTransfer[t] = &message{from: t.from, to: t.to, bytes: min(subChunk, layout.Len(t.chunk)-t.offset)}
				all = append(all, byTransfer[t])
			}
			return byTransfer[t]
		}

		received := map[piece][]*message{}
		for i, step := range sched.Steps(rank) {
			for chunk := step.Lo; chunk < step.Hi; chunk++ {
				for index := 0; index*subChunk < layout.Len(chunk); index++ {
					p := piece{chunk: chunk, offset: index * subChunk}
					switch step.Op {
					case schedule.Recv, schedule.RecvReduce, schedule.RecvLoad, schedule.RecvFold:
						received[p] = append(received[p], next(transfer{piece: p, from: step.Peer, to: rank}))
					case schedule.Send:
						m := next(transfer{piece: p, from: rank, to: step.Peer})
						m.order = [3]int{index / subChunksPerWindow, i, index}
						m.await(received[p])
					}
				}
			}
		}
	}
	return all
}

// await makes m wait for the given messages.
func (m *message) await(earlier []*message) {
	m.awaited += len(earlier)
	for _, e := range earlier {
		e.dependents = append(e.dependents, m)
	}
}

// A messageQueue is a heap with the message that is due first on top.
type messageQueue []*message

func (q messageQueue) Len() int      { return len(q) }
func (q messageQueue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *messageQueue) Push(m any)   { *q = append(*q, m.(*message)) }

func (q messageQueue) Less(i, j int) bool {
	return cmp.Or(cmp.Compare(q[i].due, q[j].due), byOrder(q[i], q[j])) < 0
}

func (q *messageQueue) Pop() any {
	last := len(*q) - 1
	m := (*q)[last]
	*q = (*q)[:last]
	return m
}

// release records that an event that m awaits has happened at the given time. After the last one, it adds m to q.
func (q *messageQueue) release(m *message, at time.Duration) {
	m.due = max(m.due, at)
	m.awaited--
	if m.awaited == 0 {
		heap.Push(q, m)
	}
}
