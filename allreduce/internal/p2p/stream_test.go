package p2p_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// A bufferedDriver is a driver for a modeled network on which, as on a socket, a send completes once it
// fits in a buffer.
type bufferedDriver struct {
	transport.Driver
	rate  float64 // in bytes per second
	delay time.Duration
}

// sendBuffer is Linux's default limit.
const sendBuffer = 4 << 20

func newBufferedDriver(gbitPerS float64, delay time.Duration) bufferedDriver {
	rate := gbitPerS * 1e9 / 8
	return bufferedDriver{inproc.NewNetwork(inproc.Config{Latency: delay, Bandwidth: rate, QueueDepth: 1 << 20}), rate, delay}
}

func (d bufferedDriver) setup(size int) setup {
	return setup{size: size, driver: d, options: options{roundTrip: 2 * d.delay, gbitPerS: d.rate * 8 / 1e9}}
}

func (d bufferedDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return &sockets{Transport: tr}, err
}

// sockets sends copies, whose ID is copyID. Its connections share one buffer.
type sockets struct {
	transport.Transport
	inFlight int                    // bytes of copies
	waiting  []transport.Completion // of the sends that do not fit in the buffer yet
	excess   int                    // their bytes
}

const copyID = 1<<64 - 1

func (s *sockets) Poll(done []transport.Completion) (n int, err error) {
	for n < len(done) {
		if len(s.waiting) > 0 && s.inFlight-s.excess+s.waiting[0].N <= sendBuffer {
			done[n] = s.waiting[0]
			s.excess -= done[n].N
			s.waiting = s.waiting[1:]
			n++
			continue
		}

		if got, err := s.Transport.Poll(done[n : n+1]); got == 0 {
			return n, err
		}
		if done[n].ID == copyID {
			s.inFlight -= done[n].N
		} else {
			n++
		}
	}
	return n, nil
}

// Close lets the buffered data arrive.
func (s *sockets) Close() error {
	time.AfterFunc(10*time.Millisecond, func() { s.Transport.Close() }) // longer than any delay
	return nil
}

func (s *sockets) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	conn, err := s.Transport.Dial(ctx, addr, peer)
	return socket{conn, s}, err
}

func (s *sockets) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := s.Transport.Listen(ctx)
	return socketListener{l, s}, err
}

type socketListener struct {
	transport.Listener
	s *sockets
}

func (l socketListener) Accept(ctx context.Context) (transport.Conn, error) {
	conn, err := l.Listener.Accept(ctx)
	return socket{conn, l.s}, err
}

type socket struct {
	transport.Conn
	s *sockets
}

func (c socket) PostSend(r transport.Request) error {
	data := []byte{}
	if r.Len > 0 {
		data = append(data, r.Region.Memory().Bytes()[r.Off:][:r.Len]...)
	}
	region, err := c.s.Register(mem.Bytes(data))
	if err != nil {
		return err
	}
	if err := c.Conn.PostSend(transport.Request{Region: region, Len: r.Len, Seq: r.Seq, Tag: r.Tag, ID: copyID}); err != nil {
		return err
	}

	c.s.inFlight += r.Len
	c.s.excess += r.Len
	c.s.waiting = append(c.s.waiting, transport.Completion{ID: r.ID, Peer: c.Peer(), Seq: r.Seq, Tag: r.Tag, N: r.Len})
	return nil
}

// repeat runs request count times, one after another or all at once.
func (r *rank) repeat(request allreduce.Request, count int, started bool) *call {
	return async(r.t, func() error {
		var works []*allreduce.Work
		for range count {
			if started {
				works = append(works, r.start(request))
			} else if err := r.Do(r.t.Context(), request); err != nil {
				return err
			}
		}
		for _, w := range works {
			if err := w.Wait(r.t.Context()); err != nil {
				return err
			}
		}
		return nil
	})
}

type streamMode int

const (
	blocking streamMode = iota
	sendsStarted
	allStarted
)

// stream passes at least 16 MiB in messages of n bytes. It returns the least possible time
// divided by the actual one.
func (d bufferedDriver) stream(from, to *rank, n int, mode streamMode) float64 {
	count := max(16<<20/n, 3)
	src, dst := random(n), make([]byte, n)

	start := time.Now()
	sending := from.repeat(send(src, to), count, mode != blocking)
	to.repeat(recv(dst, from), count, mode == allStarted).succeeds()
	took := time.Since(start)

	sending.succeeds()
	assertSame(from.t, src, dst)
	return (float64(n*count)/d.rate + d.delay.Seconds()) / took.Seconds()
}

func TestStreamFillsLink(t *testing.T) {
	testenv.Long(t)
	for gbitPerS, delay := range map[float64]time.Duration{25: 50 * time.Microsecond, 5: 2 * time.Millisecond} {
		for _, n := range []int{maxInline, 64 << 10, 600 << 10, 2 << 20, 12 << 20} {
			t.Run(fmt.Sprint(delay, "/", n), func(t *testing.T) {
				l := newBufferedDriver(gbitPerS, delay)
				withPair(t, l.setup(2), func(t *testing.T, a, b *rank) {
					exchange(a, b, small)
					assert.Greater(t, l.stream(a, b, n, blocking), 0.8, "while the credit grows")
					assert.Greater(t, l.stream(a, b, n, blocking), 0.95, "blocking")
					assert.Greater(t, l.stream(a, b, n, sendsStarted), 0.95, "sends started")
					assert.Greater(t, l.stream(a, b, n, allStarted), 0.95, "all started")
				})
			})
		}
	}
}

// TestSendersShareMemory lets one rank after another stream to rank 0. Then they all send more than it may store.
func TestSendersShareMemory(t *testing.T) {
	testenv.Long(t)
	const n, bound, unusedTag = 256 << 10, 64 << 20, 1
	l := newBufferedDriver(10, 500*time.Microsecond)
	withRanks(t, l.setup(14), func(t *testing.T, ranks []*rank) {
		receiver, senders := ranks[0], ranks[1:]
		for _, r := range senders {
			l.stream(r, receiver, n, blocking)
		}
		for _, r := range senders {
			assert.Greater(t, l.stream(r, receiver, n, blocking), 0.9, "rank %d", r.Rank())
		}

		receiver.startRecv(anySource, unusedTag)
		var floods []*flood
		for _, r := range senders {
			floods = append(floods, r.flood(receiver, n, 24))
		}
		<-time.After(time.Second)

		stored := 0
		for _, f := range floods {
			stored += n * int(f.sent.Load())
		}
		assert.Greater(t, stored, bound/2)
		assert.LessOrEqual(t, stored, bound)
		for _, f := range floods {
			f.receiveAll()
		}
	})
}

// TestStartedMessagesExceedCredit uses a sender whose credit stays small, because idle ranks hold the memory.
func TestStartedMessagesExceedCredit(t *testing.T) {
	testenv.Long(t)
	const n = 256 << 10
	l := newBufferedDriver(5, 2*time.Millisecond)
	withRanks(t, l.setup(12), func(t *testing.T, ranks []*rank) {
		receiver, last := ranks[0], ranks[1]
		for _, r := range ranks[2:] {
			r.flood(receiver, n, 16).receiveAll()
		}
		assert.Less(t, l.stream(last, receiver, n, blocking), 0.6)
		assert.Greater(t, l.stream(last, receiver, n, allStarted), 0.75)
	})
}

func TestWantedTagBehindGrownCredit(t *testing.T) {
	const n, count = 1 << 20, 4 // which leaves less credit than the next message needs
	l := newBufferedDriver(10, 500*time.Microsecond)
	withPair(t, l.setup(2), func(t *testing.T, a, b *rank) {
		l.stream(a, b, n, blocking)
		f := a.flood(b, n, count)
		want, got := random(2*n), make([]byte, 2*n)
		receiving := b.do(tagged(recv(got, a), 1))
		f.succeeds()

		a.do(tagged(send(want, b), 1)).succeeds()
		receiving.succeeds()
		assertSame(t, want, got)

		// The other messages outlive their sender.
		async(t, a.Close).succeeds()
		f.receiveAll()
	})
}
