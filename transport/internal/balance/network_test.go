package balance

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/fifo"
)

const mbit = 1e6 / 8

// A network is the path of a connection in a simulation. Packets pass the limit of their socket, and then a link that
// is first in, first out.
type network struct {
	links     []float64 // rates; the slots use them in turn
	limit     float64   // of each socket, or 0
	slowShare float64   // of the sockets, which get a quarter of the limit
	roundTrip time.Duration
	queue     time.Duration // the delay that other traffic adds
	buffer    int           // if not 0, the kernel hides its backlog, and a socket is full at this many bytes
	jitter    time.Duration // the mean delay of a sample

	handshake  time.Duration // the time to open a socket, beyond its round trips
	maxSockets int           // if not 0, no more can be opened
	slowStart  int           // the bytes that a new socket sends at a quarter of its limit
}

// A simulation runs a Balancer in virtual time. Its rank is part of a ring of equal ranks: each message that arrives
// lets it send another.
type simulation struct {
	network
	*Balancer
	random *rand.Rand
	now    time.Duration
	step   time.Duration

	sockets  []*simSocket
	linkFree []time.Duration
	openAt   time.Duration // when the wanted sockets open, or 0
	sampleAt time.Duration

	otherPeers int    // get as much data as this one
	onStep     func() // if not nil, may change the network whenever time has passed
	// othersFillLink gives those peers the rest of the link instead.
	othersFillLink bool
	samples        int       // taken so far
	idlePeer       *Balancer // if not nil, is part of every sample

	messageSize int
	missing     []int // by message of the current call: the bytes that have not arrived
	arrived     int   // messages, in order
	sent        int   // messages
	offset      int   // in the next message
}

type simSocket struct {
	slowdown float64 // divides the limit
	sent     int     // bytes
	free     time.Duration
	limited  fifo.Queue[packet] // wait for the socket's limit
	flying   fifo.Queue[packet] // wait for their arrival
	acking   fifo.Queue[packet]
	backlog  int
}

type packet struct {
	due            time.Duration
	message, bytes int
}

func newSimulation(n network, seed uint64) *simulation {
	s := &simulation{
		network:     n,
		Balancer:    New(new(Rank), len(n.links), 16),
		random:      rand.New(rand.NewPCG(seed, 0)),
		step:        min(seconds(64<<10/n.links[0]), 500*time.Microsecond),
		linkFree:    make([]time.Duration, len(n.links)),
		messageSize: 256 << 10,
	}
	if n.buffer == 0 {
		s.SetPath(Path{RoundTrip: n.roundTrip, Segment: 1448}, 0)
	}
	s.open()
	return s
}

func (s *simulation) open() {
	s.AddSocket(len(s.sockets))

	socket := &simSocket{slowdown: 1}
	if s.random.Float64() < s.slowShare {
		socket.slowdown = 4
	}
	s.sockets = append(s.sockets, socket)
}

// call sends the given number of chunks, of which the first is available at once. It returns their rate.
func (s *simulation) call(chunks, chunkBytes int) float64 {
	perChunk := max(1, chunkBytes/s.messageSize)
	size := chunkBytes / perChunk
	s.missing = slices.Repeat([]int{size}, chunks*perChunk)
	s.arrived, s.sent = 0, 0

	start := s.now
	for s.arrived < len(s.missing) {
		s.send(min(s.arrived+perChunk, len(s.missing)), size)
		s.advance()
	}
	rate := float64(len(s.missing)*size) / (s.now - start).Seconds()

	for s.Measuring() {
		s.advance()
	}
	return rate
}

// losePacket reports a retransmission to the Balancer, and waits until that has turned out to be a loss.
func (s *simulation) losePacket() { s.retransmit(true) }

// retransmit reports a retransmission. Unless it is needed, the peer reports a duplicate within two round trips.
func (s *simulation) retransmit(needed bool) {
	path := s.path
	path.Retransmissions++
	s.SetPath(path, s.now)
	s.now += 2 * s.roundTrip
	s.SetPath(path, s.now)

	if !needed {
		path.Retransmissions--
	}
	s.now++
	s.SetPath(path, s.now)
}

// callUntil makes calls with chunks of the given size until the time is reached.
func (s *simulation) callUntil(end time.Duration, chunkBytes int) {
	for s.now < end {
		s.call(6, chunkBytes)
	}
}

// send gives pieces to the sockets until the given number of messages is sent, or the Balancer refuses.
func (s *simulation) send(messages, size int) {
	const offloadedSegment = 60 << 10

	for s.sent < messages {
		var full uint32
		for i := range s.sockets {
			if s.unwritten(i) >= 1<<20 {
				full |= 1 << i
			}
		}
		piece, ok := s.Next(size, size-s.offset, full)
		if !ok {
			return
		}
		if !s.Measuring() {
			s.sampleAt = s.now + s.Interval()
		}
		s.Sent(piece, s.now)

		socket := s.sockets[piece.Socket]
		socket.backlog += piece.Bytes
		for left := piece.Bytes; left > 0; left -= offloadedSegment {
			s.enqueue(socket, packet{message: s.sent, bytes: min(left, offloadedSegment)})
		}

		s.offset += piece.Bytes
		if s.offset == size {
			s.offset = 0
			s.sent++
		}
	}
}

// unwritten returns the bytes that the kernel has not taken from socket i.
func (s *simulation) unwritten(i int) int {
	buffer := s.buffer
	if buffer == 0 {
		buffer = 4 << 20
	}
	return max(0, s.sockets[i].backlog-buffer)
}

func (s *simulation) enqueue(socket *simSocket, p packet) {
	p.due = max(s.now, socket.free)
	if limit := s.limit; limit > 0 {
		limit /= socket.slowdown
		if isNew := socket != s.sockets[0] && socket.sent < s.slowStart; isNew {
			limit /= 4
		}
		socket.free = p.due + seconds(float64(p.bytes)/limit)
	}
	socket.sent += p.bytes
	*socket.limited.Push() = p
}

// advance lets one step of time pass.
func (s *simulation) advance() {
	s.now += s.step
	if s.onStep != nil {
		s.onStep()
	}

	for moved := true; moved; {
		moved = false
		for i := range s.sockets { // one packet of each in turn, as a NIC takes them
			moved = s.enterLink(i) || moved
		}
	}
	for _, socket := range s.sockets {
		s.deliver(socket)
	}
	for s.arrived < len(s.missing) && s.missing[s.arrived] == 0 {
		s.arrived++
	}

	s.openWanted()
	if s.Measuring() && s.now >= s.sampleAt {
		s.sample()
	}
}

// enterLink moves a packet of socket i to its link, and reports whether one was due.
func (s *simulation) enterLink(i int) bool {
	socket := s.sockets[i]
	if socket.limited.Len() == 0 || socket.limited.At(0).due > s.now {
		return false
	}

	p := socket.limited.Take(0)
	link := i % len(s.links)
	s.linkFree[link] = max(s.linkFree[link], p.due) + seconds(float64(p.bytes)/s.links[link])
	p.due = s.linkFree[link] + s.roundTrip/2 + s.queue
	*socket.flying.Push() = p
	return true
}

func (s *simulation) deliver(socket *simSocket) {
	for socket.flying.Len() > 0 && socket.flying.At(0).due <= s.now {
		p := socket.flying.Take(0)
		s.missing[p.message] -= p.bytes
		p.due += s.roundTrip / 2
		*socket.acking.Push() = p
	}
	for socket.acking.Len() > 0 && socket.acking.At(0).due <= s.now {
		socket.backlog -= socket.acking.Take(0).bytes
	}
}

// openWanted adds the missing sockets after the round trips of their handshakes.
func (s *simulation) openWanted() {
	switch {
	case len(s.sockets) >= s.Wanted() || len(s.sockets) == s.maxSockets:
		s.openAt = 0
	case s.openAt == 0:
		s.openAt = s.now + 5*(s.roundTrip+s.queue) + s.handshake
	case s.now >= s.openAt:
		s.open()
	}
}

func (s *simulation) sample() {
	s.samples++

	var backlogs []int
	for i, socket := range s.sockets {
		if s.buffer > 0 {
			backlogs = append(backlogs, s.unwritten(i))
		} else {
			backlogs = append(backlogs, socket.backlog)
		}
	}
	own := s.Sample(s.now, backlogs)
	other := own
	if s.othersFillLink {
		other.bytes = (int64(s.links[0]*own.busy.Seconds()) - own.bytes) / int64(s.otherPeers)
	}
	readings := append(slices.Repeat([]Reading{other}, s.otherPeers), own)
	if s.idlePeer != nil {
		readings = append(readings, Reading{from: s.idlePeer})
	}
	s.rank.Adapt(s.now, readings)
	s.sampleAt = s.now + max(s.Interval(), time.Duration(s.random.ExpFloat64()*float64(s.jitter)))
}

// capacity returns the rate of the links, or that of 16 sockets with average luck if that is less.
func (n network) capacity() float64 {
	total := 0.0
	for _, rate := range n.links {
		total += rate
	}
	if n.limit == 0 {
		return total
	}
	return min(total, 16*n.limit*(1-0.75*n.slowShare))
}
