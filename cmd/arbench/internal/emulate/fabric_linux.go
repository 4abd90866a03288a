package emulate

import (
	"math"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/fifo"
)

// never is later than any event.
const never = time.Duration(math.MaxInt64)

// A packet is on its way to a host.
type packet struct {
	data []byte
	to   int
	due  time.Duration // when it arrives; set once it leaves its sender
}

// A queue holds packets in first-in, first-out order.
type queue struct{ fifo.Queue[*packet] }

func (q *queue) push(p *packet) { *q.Push() = p }
func (q *queue) pop() *packet   { return q.Take(0) }

// due returns the time at which the first packet arrives.
func (q *queue) due() time.Duration {
	if q.Len() == 0 {
		return never
	}
	return q.All()[0].due
}

// A port is the link of one host.
type port struct {
	outgoing []queue // by destination
	backlog  int     // the number of packets in outgoing
	turn     int     // the destination of the latest packet sent
	incoming queue

	sendsUntil, receivesUntil time.Duration
}

// takeTurn removes the next packet from the backlog. Destinations alternate, as under fair queuing, so a
// short message does not wait for a long one to another host.
func (p *port) takeTurn() *packet {
	for {
		p.turn = (p.turn + 1) % len(p.outgoing)
		if q := &p.outgoing[p.turn]; q.Len() > 0 {
			p.backlog--
			return q.pop()
		}
	}
}

// A fabric computes when packets arrive through a lossless cut-through switch. It has no clock: the caller
// passes times that never decrease. A late call delays only the packets that were due meanwhile, so the
// links keep their rate. It is not safe for concurrent use.
type fabric struct {
	link    Link
	ports   []port
	express queue
}

func newFabric(hosts int, link Link) *fabric {
	f := &fabric{link: link, ports: make([]port, hosts)}
	for i := range f.ports {
		f.ports[i].outgoing = make([]queue, hosts)
	}
	return f
}

// send queues p at the link of host from.
func (f *fabric) send(from int, p *packet, now time.Duration) {
	f.advance(now) // p must not take a turn that has passed

	sender := &f.ports[from]
	sender.sendsUntil = max(sender.sendsUntil, now)
	sender.outgoing[p.to].push(p)
	sender.backlog++
}

// sendExpress lets p pass all queues.
func (f *fabric) sendExpress(p *packet, now time.Duration) {
	p.due = now + f.link.Delay
	f.express.push(p)
}

// receive returns a packet that has arrived. If there is none, it returns the time at which to call it again.
func (f *fabric) receive(now time.Duration) (p *packet, retry time.Duration) {
	nextDeparture := f.advance(now)

	first := &f.express
	for i := range f.ports {
		if q := &f.ports[i].incoming; q.due() < first.due() {
			first = q
		}
	}

	switch {
	case first.due() <= now:
		return first.pop(), now
	case nextDeparture == never:
		return nil, first.due()
	}
	return nil, min(first.due(), nextDeparture+f.link.Delay)
}

// advance schedules the packets that have begun to leave by now, and returns when the next one will. It takes
// them in the order of departure, in which they also reach the receivers' links.
func (f *fabric) advance(now time.Duration) time.Duration {
	for {
		sender, departure := f.nextSender()
		if departure > now {
			return departure
		}

		p := sender.takeTurn()
		duration := time.Duration(float64(8*len(p.data)) / f.link.Gbit)
		sender.sendsUntil += duration

		receiver := &f.ports[p.to]
		receiver.receivesUntil = max(receiver.receivesUntil, departure) + duration
		p.due = receiver.receivesUntil + f.link.Delay
		receiver.incoming.push(p)
	}
}

func (f *fabric) nextSender() (sender *port, departure time.Duration) {
	departure = never
	for i := range f.ports {
		if p := &f.ports[i]; p.backlog > 0 && p.sendsUntil < departure {
			sender = p
			departure = p.sendsUntil
		}
	}
	return sender, departure
}
