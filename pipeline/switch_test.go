package pipeline_test

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// A virtualSwitch connects ranks in the virtual time of package synctest. Its connections behave like sockets: a send
// completes at once, and a message without a receive holds up the later ones, unless it is Ahead. It drops nothing.
type virtualSwitch struct {
	bytesPerS float64
	delay     time.Duration // one way

	// If sites is set, it holds the site of each rank, as in "0011". A message between two sites takes distance longer.
	// The links between the sites are no bottleneck.
	sites    string
	distance time.Duration

	mu    sync.Mutex
	ports []*port // by rank
}

// A port is the transport of one rank.
type port struct {
	transport.Transport // for all but the messages
	sw                  *virtualSwitch
	rank                int
	wake                chan struct{}

	conns           map[int]*switchConn // by peer
	done            []transport.Completion
	inFree, outFree time.Time // when the link is idle again

	converging, peak int // bytes that have been sent to this rank and have not arrived
	messages         int // sent by this rank
}

type switchConn struct {
	transport.Conn
	port *port
	peer int

	receives []transport.Request
	messages []*switchMessage // from the peer, in the order of their sends
}

type switchMessage struct {
	transport.Request
	data    []byte
	arrived bool
}

// attach is a wrapper.
func (s *virtualSwitch) attach(tr transport.Transport) transport.Transport {
	p := &port{Transport: tr, sw: s, rank: len(s.ports), wake: make(chan struct{}, 1), conns: map[int]*switchConn{}}
	s.ports = append(s.ports, p)
	return p
}

// connect is the connector of p.
func (p *port) connect(_ context.Context, peers []int) (map[int][]transport.Conn, error) {
	p.sw.mu.Lock()
	defer p.sw.mu.Unlock()

	conns := map[int][]transport.Conn{}
	for _, peer := range peers {
		conns[peer] = []transport.Conn{p.connTo(peer)}
	}
	return conns, nil
}

func (p *port) connTo(peer int) *switchConn {
	if p.conns[peer] == nil {
		p.conns[peer] = &switchConn{port: p, peer: peer}
	}
	return p.conns[peer]
}

func (p *port) Poll(done []transport.Completion) (int, error) {
	p.sw.mu.Lock()
	defer p.sw.mu.Unlock()

	n := copy(done, p.done)
	p.done = p.done[n:]
	return n, nil
}

func (p *port) Wait(ctx context.Context) error {
	select {
	case <-p.wake:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Flush implements [transport.Flusher].
func (p *port) Flush(context.Context) error { return nil }

func (p *port) Wake() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

func (p *port) complete(done transport.Completion) {
	p.done = append(p.done, done)
	p.Wake()
}

// occupy queues bytes on a link, and returns the time until they have left it.
func (s *virtualSwitch) occupy(free *time.Time, bytes int) time.Duration {
	wait := max(time.Until(*free), 0) + time.Duration(float64(bytes)/s.bytesPerS*float64(time.Second))
	*free = time.Now().Add(wait)
	return wait
}

func (s *virtualSwitch) delayBetween(from, to int) time.Duration {
	if s.sites != "" && s.sites[from] != s.sites[to] {
		return s.delay + s.distance
	}
	return s.delay
}

// shape returns the shape of a group that has one rank on each port.
func (s *virtualSwitch) shape(root int) schedule.Shape {
	shape := schedule.Shape{Ranks: len(s.ports), Root: root}
	for rank, site := range s.sites {
		shape.Hosts = append(shape.Hosts, []int{rank})
		shape.Sites = append(shape.Sites, string(site))
	}
	return shape
}

// after calls f with the lock held.
func (s *virtualSwitch) after(d time.Duration, f func()) {
	testenv.AfterFunc(d, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		f()
	})
}

func (c *switchConn) PostSend(r transport.Request) error {
	s := c.port.sw
	s.mu.Lock()
	defer s.mu.Unlock()

	m := &switchMessage{Request: r}
	if r.Len > 0 {
		m.data = slices.Clone(r.Region.Memory().Slice(r.Off, r.Len).Bytes())
	}
	c.port.messages++
	c.port.complete(transport.Completion{ID: r.ID, N: r.Len})

	to := s.ports[c.peer]
	to.converging += r.Len
	to.peak = max(to.peak, to.converging)
	end := to.connTo(c.port.rank)
	end.messages = append(end.messages, m)

	// The switch forwards a message from its first byte on.
	untilFirstByte := max(time.Until(c.port.outFree), 0) + s.delayBetween(c.port.rank, c.peer)
	s.occupy(&c.port.outFree, r.Len)
	s.after(untilFirstByte, func() {
		s.after(s.occupy(&to.inFree, r.Len), func() {
			to.converging -= r.Len
			m.arrived = true
			end.match()
		})
	})
	return nil
}

func (c *switchConn) PostRecv(r transport.Request) error {
	c.port.sw.mu.Lock()
	defer c.port.sw.mu.Unlock()

	c.receives = append(c.receives, r)
	c.match()
	return nil
}

// match delivers the messages that have a receive.
func (c *switchConn) match() {
	for i := 0; i < len(c.messages) && c.messages[i].arrived; {
		m := c.messages[i]
		index := slices.IndexFunc(c.receives, func(r transport.Request) bool { return transport.Matches(&m.Request, &r) })
		if index < 0 && !m.Ahead {
			return
		}
		if index < 0 {
			i++
			continue
		}

		r := c.receives[index]
		done := transport.Completion{ID: r.ID, Peer: transport.Peer{Rank: c.peer}, Seq: m.Seq, Tag: m.Tag, N: m.Len}
		if copy(r.Region.Memory().Slice(r.Off, r.Len).Bytes(), m.data) < m.Len {
			done.Err = transport.ErrTruncated
		}
		c.port.complete(done)
		c.receives = slices.Delete(c.receives, index, index+1)
		c.messages = slices.Delete(c.messages, i, i+1)
	}
}
