package tcp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/balance"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

const testSockets = 4

func TestConformanceWithSockets(t *testing.T) {
	testenv.Long(t)
	c := config(Config{Listen: "127.0.0.1"})
	open := c.Open
	c.Open = func(t testing.TB, ranks int) []transport.Transport {
		trs := open(t, ranks)
		for _, tr := range trs {
			tr.(*tcpTransport).SetSockets(testSockets)
		}
		return trs
	}
	transporttest.Run(t, c)
}

// A side is one end of a connection.
type side struct {
	tr   *tcpTransport
	conn transport.Conn
}

// exchange sends out and receives in, message by message. It returns the number of receives that have succeeded, and
// the first error.
func (s side) exchange(ctx context.Context, out, in [][]byte) (received int, err error) {
	posted := 0
	post := func(post func(transport.Request) error, buffers [][]byte, id uint64) {
		for _, b := range buffers {
			region, _ := s.tr.Register(mem.Bytes(b)) // cannot fail for host memory
			if postErr := post(transport.Request{Region: region, Len: len(b), ID: id}); postErr != nil {
				err = postErr
				return
			}
			posted++
		}
	}
	const sendID, recvID = 0, 1
	post(s.conn.PostSend, out, sendID)
	post(s.conn.PostRecv, in, recvID)

	var done [1]transport.Completion
	for posted > 0 {
		if n, _ := s.tr.Poll(done[:]); n == 0 {
			if waitErr := s.tr.Wait(ctx); waitErr != nil {
				return received, waitErr
			}
			continue
		}
		posted--
		if done[0].Err == nil && done[0].ID == recvID {
			received++
		}
		if err == nil {
			err = done[0].Err
		}
	}
	return received, err
}

// transfer sends one message from a to b.
func transfer(t *testing.T, a, b side, n int) {
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() {
		_, err := a.exchange(t.Context(), [][]byte{make([]byte, n)}, nil)
		assert.NoError(t, err)
	})
	_, err := b.exchange(t.Context(), nil, [][]byte{make([]byte, n)})
	require.NoError(t, err)
}

// openSockets sends large messages from a to b until both have all sockets.
func openSockets(t *testing.T, a, b side) {
	deadline := time.Now().Add(testenv.HangTimeout)
	for a.tr.SocketsInUse() < testSockets || countSockets(b.tr) < testSockets {
		require.True(t, time.Now().Before(deadline), "%d sockets are in use", a.tr.SocketsInUse())
		transfer(t, a, b, balance.MinPiece+1)
	}
}

// forEachSender runs test with the dialer and the acceptor as the sender, with and without encryption.
func forEachSender(t *testing.T, test func(t *testing.T, sender, receiver side)) {
	for _, ip := range []string{"127.0.0.1", "127.0.0.2"} {
		for sender := range 2 {
			t.Run(fmt.Sprintf("%s/rank %d", ip, sender), func(t *testing.T) {
				leak.Check(t)
				trs, conns := pairAt(t, ip)
				trs[0].SetSockets(testSockets)
				trs[1].SetSockets(testSockets)
				test(t, side{trs[sender], conns[sender]}, side{trs[1-sender], conns[1-sender]})
			})
		}
	}
}

func TestOnlyLargeMessagesOpenSockets(t *testing.T) {
	forEachSender(t, func(t *testing.T, sender, receiver side) {
		for range 100 {
			transfer(t, sender, receiver, 16<<10)
		}
		require.Equal(t, 2, countSockets(sender.tr)+countSockets(receiver.tr))

		openSockets(t, sender, receiver)
		require.Equal(t, testSockets, countSockets(sender.tr))
	})
}

// TestFlushCoversAllSockets checks that flushed data outlives its sender, although the receiver reads late.
func TestFlushCoversAllSockets(t *testing.T) {
	forEachSender(t, func(t *testing.T, sender, receiver side) {
		openSockets(t, sender, receiver)
		random := testenv.Rand(t)
		out, in := drawMessages(random, 8)

		flushed := make(chan error)
		go func() {
			_, err := sender.exchange(t.Context(), out, nil)
			err = errors.Join(err, sender.tr.Flush(t.Context()))
			sender.tr.Kill()
			flushed <- err
		}()
		for i := range in {
			sleep.For(t.Context(), time.Duration(random.IntN(3))*time.Millisecond)
			_, err := receiver.exchange(t.Context(), nil, in[i:i+1])
			require.NoError(t, err, "message %d", i)
		}

		require.NoError(t, <-flushed)
		requireEqualMessages(t, out, in)
	})
}

// TestCloseDeliversOnAllSockets is like TestFlushCoversAllSockets for a sender that only closes.
func TestCloseDeliversOnAllSockets(t *testing.T) {
	forEachSender(t, func(t *testing.T, sender, receiver side) {
		openSockets(t, sender, receiver)
		out, in := drawMessages(testenv.Rand(t), 8)

		var sending sync.WaitGroup
		defer sending.Wait()
		sending.Go(func() {
			_, err := sender.exchange(t.Context(), out, nil)
			assert.NoError(t, err)
			sender.tr.Close()
		})

		received, err := receiver.exchange(t.Context(), nil, append(in, nil))
		require.Equal(t, len(in), received, err)
		require.Error(t, err)
		requireEqualMessages(t, out, in)
	})
}

// drawMessages returns messages of up to 1 MiB, and buffers for them.
func drawMessages(random *rand.Rand, count int) (out, in [][]byte) {
	source := rand.NewChaCha8([32]byte{byte(random.Uint32())})
	for range count {
		b := make([]byte, random.IntN(1<<(12+2*random.IntN(5))))
		source.Read(b)
		out = append(out, b)
		in = append(in, make([]byte, len(b)))
	}
	return out, in
}

func requireEqualMessages(t *testing.T, want, got [][]byte) {
	for i := range got {
		require.True(t, bytes.Equal(want[i], got[i]), "message %d of %d bytes", i, len(want[i]))
	}
}

// A relay forwards connections with delays of their own, and can break one.
type relay struct {
	net.Listener
	running sync.WaitGroup

	// One of the connections is broken once this many bytes have passed on it, unless it is negative.
	breakAfter atomic.Int64
	victim     int // in the order of their arrival
	reset      bool
}

func newRelay(t *testing.T, random *rand.Rand) *relay {
	l, err := net.Listen("tcp", "127.0.0.2:0")
	require.NoError(t, err)

	r := &relay{Listener: l, victim: random.IntN(testSockets), reset: random.IntN(2) == 0}
	r.breakAfter.Store(-1)
	t.Cleanup(func() {
		r.Close()
		r.running.Wait()
	})
	return r
}

// serve forwards the connections to addr.
func (r *relay) serve(addr string, seed uint64) {
	for index := 0; ; index++ {
		near, err := r.Accept()
		if err != nil {
			return
		}
		far, err := net.Dial("tcp", addr)
		if err != nil {
			near.Close()
			continue
		}

		ends := [2]*net.TCPConn{near.(*net.TCPConn), far.(*net.TCPConn)}
		r.running.Go(func() {
			var directions sync.WaitGroup
			for from := range ends {
				random := rand.New(rand.NewPCG(seed, uint64(2*index+from)))
				directions.Go(func() { r.forward(ends[1-from], ends[from], index == r.victim, random) })
			}
			directions.Wait()
			near.Close()
			far.Close()
		})
	}
}

func (r *relay) forward(to, from *net.TCPConn, isVictim bool, random *rand.Rand) {
	defer to.CloseWrite()

	longestDelay := []time.Duration{1, time.Millisecond, 5 * time.Millisecond}[random.IntN(3)]
	buf := make([]byte, 128<<10)
	for {
		n, err := from.Read(buf[:1+random.IntN(len(buf))])
		if err != nil {
			return
		}
		if isVictim && r.breakAfter.Load() >= 0 && r.breakAfter.Add(-int64(n)) < 0 {
			r.sever(to, from)
			return
		}

		sleep.For(context.Background(), time.Duration(random.Int64N(int64(longestDelay))))
		if _, err := to.Write(buf[:n]); err != nil {
			from.Close()
			return
		}
	}
}

func (r *relay) sever(ends ...*net.TCPConn) {
	for _, end := range ends {
		if r.reset {
			end.SetLinger(0)
		}
		end.Close()
	}
}

// connectThrough returns the sides of a connection whose sockets all pass r.
func connectThrough(t *testing.T, r *relay, random *rand.Rand) (sides [2]side) {
	plaintext := random.IntN(2) == 0
	for rank := range sides {
		id := transport.Identity{Job: 1, Token: []byte("token"), Plaintext: plaintext, Rank: rank, WorldSize: 2}
		id.PeerTimeout = 4 * time.Second // a broken socket is noticed after 3/16 of it
		tr := newTransport(Config{Listen: "127.0.0.1"}, id)
		t.Cleanup(func() { tr.Close() })
		tr.SetSockets(testSockets)
		tr.SetHost(transport.Host{Ranks: 1, CPUs: 1, SpareCPUs: 3 * random.IntN(2)})
		sides[rank].tr = tr
	}

	l, err := sides[1].tr.Listen(t.Context())
	require.NoError(t, err)
	e, err := parseEndpoint(l.Addr())
	require.NoError(t, err)
	addr, seed := e.addrs()[0], random.Uint64()
	r.running.Go(func() { r.serve(addr, seed) })
	e.networks = [][]string{{r.Addr().String()}}

	accepted := make(chan transport.Conn)
	go func() {
		c, _ := l.Accept(t.Context()) // Dial fails if this does
		accepted <- c
	}()
	sides[0].conn, err = sides[0].tr.Dial(t.Context(), e.String(), transport.Peer{Rank: 1})
	require.NoError(t, err)
	sides[1].conn = <-accepted
	return sides
}

// exchangeBothWays exchanges random messages, and checks those that have arrived. It returns the errors of the sides.
func exchangeBothWays(t *testing.T, sides [2]side, random *rand.Rand) error {
	ctx, cancel := context.WithTimeout(t.Context(), testenv.HangTimeout)
	defer cancel()

	var out, in [2][][]byte
	for rank := range sides {
		out[rank], in[1-rank] = drawMessages(random, 30)
	}

	var received [2]int
	var errs [2]error
	var running sync.WaitGroup
	for rank, s := range sides {
		running.Go(func() { received[rank], errs[rank] = s.exchange(ctx, out[rank], in[rank]) })
	}
	running.Wait()

	require.NoError(t, ctx.Err(), "a side hangs")
	for rank := range sides {
		requireEqualMessages(t, out[1-rank], in[rank][:received[rank]])
	}
	return errors.Join(errs[:]...)
}

// TestDelayedSockets lets the sockets open while the first messages are on their way.
func TestDelayedSockets(t *testing.T) {
	leak.Check(t)
	random := testenv.Rand(t)
	for range 3 {
		sides := connectThrough(t, newRelay(t, random), random)
		require.NoError(t, exchangeBothWays(t, sides, random))

		openSockets(t, sides[0], sides[1])
		require.NoError(t, exchangeBothWays(t, sides, random))
	}
}

// TestBrokenSocket checks that the loss of data on any one socket is an error, and never a hang or a wrong message.
func TestBrokenSocket(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	random := testenv.Rand(t)
	for range 6 {
		r := newRelay(t, random)
		sides := connectThrough(t, r, random)
		openSockets(t, sides[0], sides[1])
		r.breakAfter.Store(random.Int64N(300 << 10))

		var err error
		for err == nil && r.breakAfter.Load() >= 0 {
			err = exchangeBothWays(t, sides, random)
		}
		require.ErrorIs(t, err, transport.ErrPeerLost, "socket %d, reset: %v", r.victim, r.reset)
	}
}
