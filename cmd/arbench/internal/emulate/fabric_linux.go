package emulate

import (
	"container/heap"
	"math"
	"math/rand/v2"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/fifo"
)

// never is later than any event.
const never = time.Duration(math.MaxInt64)

// A route identifies one direction of a connection.
type route struct {
	from, to int    // indexes of hosts
	ports    uint32 // of TCP; 0 for other protocols
}

// A packet is on its way to a host.
type packet struct {
	data []byte
	route

	next  func(*fabric, *packet) // its next stage
	due   time.Duration          // when its first byte reaches that stage; after the last stage, when it arrives
	tail  time.Duration          // when its last byte does
	order uint64                 // among the packets that are due at the same time
}

// A timeline holds packets in the order in which they are due.
type timeline struct {
	packets packetHeap
	added   uint64
}

func (t *timeline) add(p *packet) {
	t.added++
	p.order = t.added
	heap.Push(&t.packets, p)
}

func (t *timeline) take() *packet { return heap.Pop(&t.packets).(*packet) }

// due returns the time of the first packet.
func (t *timeline) due() time.Duration {
	if len(t.packets) == 0 {
		return never
	}
	return t.packets[0].due
}

// packetHeap implements [heap.Interface].
type packetHeap []*packet

func (h *packetHeap) Len() int      { return len(*h) }
func (h *packetHeap) Swap(i, j int) { (*h)[i], (*h)[j] = (*h)[j], (*h)[i] }
func (h *packetHeap) Push(p any)    { *h = append(*h, p.(*packet)) }

func (h *packetHeap) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return a.due < b.due || a.due == b.due && a.order < b.order
}

func (h *packetHeap) Pop() any {
	last := len(*h) - 1
	p := (*h)[last]
	*h = (*h)[:last]
	return p
}

// A link carries packets in one direction, one after another.
type link struct {
	gbit      float64
	busyUntil time.Duration
}

// carry delays p until the link is free, and then occupies the link.
func (l *link) carry(p *packet) {
	p.due = max(p.due, l.busyUntil)
	l.busyUntil = p.due + transmissionTime(len(p.data), l.gbit)
	p.tail = max(p.tail, l.busyUntil)
}

// backlog returns the number of bytes that the link has yet to carry at the given time.
func (l *link) backlog(now time.Duration) int { return bytesIn(max(l.busyUntil-now, 0), l.gbit) }

// bytesIn returns the number of bytes that a link with the given rate carries in d.
func bytesIn(d time.Duration, gbit float64) int { return int(gbit * float64(d) / 8) }

// A duplex connects a host or a site to the switch.
type duplex struct{ out, in link }

// A port is the link of one host, and the packets that wait in the host for it.
type port struct {
	duplex
	outgoing []fifo.Queue[*packet] // by destination
	waiting  int                   // the number of packets in outgoing
	turn     int                   // the destination of the latest packet sent
}

// takeTurn removes the next waiting packet. Destinations alternate, as under fair queuing, so a short
// message does not wait for a long one to another host.
func (p *port) takeTurn() *packet {
	for {
		p.turn = (p.turn + 1) % len(p.outgoing)
		if q := &p.outgoing[p.turn]; q.Len() > 0 {
			p.waiting--
			return q.Take(0)
		}
	}
}

// A fabric computes when packets arrive through a cut-through switch, and which ones are dropped. A packet
// passes these stages, of which those in brackets depend on the conditions:
//
//	[connection's limit] -> sender's link -> [loss] -> [out of its site -> into the other] -> [buffer] -> receiver's link
//
// A fabric has no clock: the caller passes times that never decrease. A late call delays only the packets
// that were due meanwhile, so the links keep their rate. It is not safe for concurrent use.
type fabric struct {
	spec    Spec
	random  *rand.Rand
	dropped func(*packet)

	connections map[route]*link
	ports       []port
	uplinks     [10]duplex // by the digit of the site

	moving   timeline // between two stages
	arriving timeline // past the last stage
}

// newFabric returns a fabric that passes each packet that it drops to dropped.
func newFabric(spec Spec, random *rand.Rand, dropped func(*packet)) *fabric {
	f := &fabric{spec: spec, random: random, dropped: dropped, connections: map[route]*link{}}
	newDuplex := func(gbit float64) duplex { return duplex{out: link{gbit: gbit}, in: link{gbit: gbit}} }

	for range spec.Hosts {
		f.ports = append(f.ports, port{duplex: newDuplex(spec.Gbit), outgoing: make([]fifo.Queue[*packet], spec.Hosts)})
	}

	uplink := spec.Uplink
	if uplink == 0 {
		uplink = math.Inf(1)
	}
	for site := range f.uplinks {
		f.uplinks[site] = newDuplex(uplink)
	}
	return f
}

// send starts p on its route.
func (f *fabric) send(p *packet, now time.Duration) {
	p.due = now
	if f.spec.Flow > 0 {
		f.connection(p.route).carry(p)
	}
	p.tail = 0 // the limit only spaces the packets, each of which leaves at the rate of the sender's link
	f.forward(p, (*fabric).enterPort)
}

// sendExpress lets p pass all stages without waiting or being dropped.
func (f *fabric) sendExpress(p *packet, now time.Duration) {
	p.due = now + f.spec.delay(p.from, p.to)
	f.arriving.add(p)
}

// receive returns a packet that has arrived. If there is none, it returns the time at which to call it again.
func (f *fabric) receive(now time.Duration) (p *packet, retry time.Duration) {
	nextEvent := f.advance(now)

	switch {
	case f.arriving.due() <= now:
		return f.arriving.take(), now
	case nextEvent == never:
		return nil, f.arriving.due()
	}
	// The latency is added last, so no event makes a packet arrive sooner than this.
	return nil, min(f.arriving.due(), nextEvent+f.spec.Latency)
}

// advance runs the stages that are due by now in the order of their times, and returns the time of the next.
func (f *fabric) advance(now time.Duration) time.Duration {
	for {
		sender, departure := f.nextSender()
		next := min(departure, f.moving.due())

		switch {
		case next > now:
			return next
		case next == departure:
			f.depart(sender.takeTurn())
		default:
			p := f.moving.take()
			p.next(f, p)
		}
	}
}

func (f *fabric) nextSender() (sender *port, departure time.Duration) {
	departure = never
	for i := range f.ports {
		if p := &f.ports[i]; p.waiting > 0 && p.out.busyUntil < departure {
			sender = p
			departure = p.out.busyUntil
		}
	}
	return sender, departure
}

// forward makes p enter a stage when it is due.
func (f *fabric) forward(p *packet, stage func(*fabric, *packet)) {
	p.next = stage
	f.moving.add(p)
}

// connection returns the limit of r, which it draws on first use.
func (f *fabric) connection(r route) *link {
	if l := f.connections[r]; l != nil {
		return l
	}

	l := &link{gbit: f.spec.Flow}
	if f.random.Float64() < f.spec.Slow {
		l.gbit /= slowdown
	}
	f.connections[r] = l
	return l
}

func (f *fabric) uplink(host int) *duplex { return &f.uplinks[f.spec.Sites[host]-'0'] }

// The remaining methods are the stages, in order.

func (f *fabric) enterPort(p *packet) {
	sender := &f.ports[p.from]
	sender.out.busyUntil = max(sender.out.busyUntil, p.due)
	*sender.outgoing[p.to].Push() = p
	sender.waiting++
}

func (f *fabric) depart(p *packet) {
	f.ports[p.from].out.carry(p)

	switch {
	case f.random.Float64() < f.spec.Loss*float64(len(p.data))/mtu:
		f.dropped(p)
	case f.spec.crossesSites(p.from, p.to):
		f.leaveSite(p)
	default:
		f.reachReceiver(p)
	}
}

func (f *fabric) leaveSite(p *packet) {
	f.uplink(p.from).out.carry(p)
	p.due += f.spec.Distance
	p.tail += f.spec.Distance
	f.forward(p, (*fabric).enterSite)
}

func (f *fabric) enterSite(p *packet) {
	f.uplink(p.to).in.carry(p)
	f.forward(p, (*fabric).reachReceiver)
}

func (f *fabric) reachReceiver(p *packet) {
	in := &f.ports[p.to].in
	if f.spec.Buffer > 0 && in.backlog(p.due)+len(p.data) > f.spec.Buffer {
		f.dropped(p)
		return
	}

	in.carry(p)
	p.due = p.tail + f.spec.Latency
	f.arriving.add(p)
}
