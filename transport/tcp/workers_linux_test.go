package tcp

import (
	"bytes"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

func TestWorkersFor(t *testing.T) {
	tests := []struct {
		spareCPUs int
		gbits     float64
		workers   int
	}{
		{15, 1, 0},
		{0, 100, 0},
		{1, 100, 1},
		{15, 10, 1},
		{15, 25, 4},
		{15, 400, 15},
	}
	for _, test := range tests {
		assert.Equal(t, test.workers, workersFor(test.spareCPUs, test.gbits), "%+v", test)
	}
}

// forWorkers runs test with transports that have spare CPUs, with and without encryption.
func forWorkers(t *testing.T, test func(*testing.T, transporttest.Config)) {
	for name, listen := range map[string]string{"plaintext": "127.0.0.1", "TLS": "127.0.0.2"} {
		c := config(Config{Listen: listen})
		c.Encrypted = name == "TLS"
		open := c.Open
		c.Open = func(t testing.TB, ranks int) []transport.Transport {
			trs := open(t, ranks)
			for _, tr := range trs {
				tr.(*tcpTransport).SetHost(transport.Host{Ranks: 1, CPUs: 1, SpareCPUs: 3})
			}
			return trs
		}
		t.Run(name, func(t *testing.T) { test(t, c) })
	}
}

func TestConformanceWithWorkers(t *testing.T) {
	testenv.Long(t)
	forWorkers(t, transporttest.Run)
}

// An end is one of two ranks that exchange messages on several connections.
type end struct {
	tr       transport.Transport
	conns    []transport.Conn
	out, in  []byte
	from, to transport.MemoryRegion // out and in
	done     []transport.Completion
}

const (
	exchangeConns    = 3
	exchangeMessages = 12
)

// openEnds connects two ranks for an exchange of messages of the given size.
func openEnds(t *testing.T, c transporttest.Config, size int) [2]*end {
	var ends [2]*end
	for rank, tr := range c.Open(t, 2) {
		t.Cleanup(func() { tr.Close() })
		e := &end{tr: tr, done: make([]transport.Completion, 4)}
		e.out = make([]byte, exchangeMessages*size)
		e.in = make([]byte, exchangeMessages*size)
		rand.NewChaCha8([32]byte{byte(rank)}).Read(e.out)

		var err error
		e.from, err = tr.Register(mem.Bytes(e.out))
		require.NoError(t, err)
		e.to, err = tr.Register(mem.Bytes(e.in))
		require.NoError(t, err)
		ends[rank] = e
	}

	l, err := ends[1].tr.Listen(t.Context())
	require.NoError(t, err)
	for index := range exchangeConns {
		accepted := make(chan transport.Conn)
		go func() {
			conn, _ := l.Accept(t.Context()) // Dial fails if this does
			accepted <- conn
		}()
		conn, err := ends[0].tr.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1, Index: index})
		require.NoError(t, err)
		ends[0].conns = append(ends[0].conns, conn)
		ends[1].conns = append(ends[1].conns, <-accepted)
	}
	return ends
}

// post starts the exchange.
func (e *end) post(t *testing.T) {
	size := len(e.out) / exchangeMessages
	for i := range exchangeMessages {
		conn := e.conns[i%exchangeConns]
		if err := conn.PostSend(transport.Request{Region: e.from, Off: i * size, Len: size}); err != nil {
			t.Fatal(err)
		}
		if err := conn.PostRecv(transport.Request{Region: e.to, Off: i * size, Len: size}); err != nil {
			t.Fatal(err)
		}
	}
}

// finish waits for all requests and returns the first error. It calls progressed with their number so far.
func (e *end) finish(t *testing.T, progressed func(completed int)) (first error) {
	for completed := 0; completed < 2*exchangeMessages; {
		n, _ := e.tr.Poll(e.done)
		for _, done := range e.done[:n] {
			if first == nil {
				first = done.Err
			}
		}
		completed += n
		progressed(completed)

		if n == 0 {
			_ = e.tr.Wait(t.Context()) // it fails after Close, whose completions are still to be polled
		}
	}
	return first
}

// countWorkers returns the number of workers in this process.
func countWorkers() int {
	return strings.Count(leak.Stacks(), "(*Transport).work(")
}

func countSockets(tr transport.Transport) int {
	count := 0
	tr.(*tcpTransport).VisitSockets(func(_, _ int) { count++ })
	return count
}

// TestWorkers checks that large messages, and only those, start workers.
func TestWorkers(t *testing.T) {
	forWorkers(t, func(t *testing.T, c transporttest.Config) {
		leak.Check(t)
		for _, size := range []int{8 << 10, 700_001} {
			ends := openEnds(t, c, size)
			var wg sync.WaitGroup
			for _, e := range ends {
				e.post(t)
				wg.Go(func() { assert.NoError(t, e.finish(t, func(int) {})) })
			}
			wg.Wait()

			assert.True(t, bytes.Equal(ends[0].out, ends[1].in) && bytes.Equal(ends[1].out, ends[0].in), "wrong data")
			assert.Equal(t, size > 8<<10, countWorkers() > 0, "workers for %d bytes", size)
		}
	})
}

// TestCloseWhileWorking closes a connection or a transport in the middle of an exchange. All requests must
// complete, and no worker may use their buffers afterward.
func TestCloseWhileWorking(t *testing.T) {
	testenv.Long(t)
	forWorkers(t, func(t *testing.T, c transporttest.Config) {
		leak.Check(t)
		rnd := testenv.Rand(t)
		for round := range 10 {
			ends := openEnds(t, c, 300_001)
			closeAt := rnd.IntN(2 * exchangeMessages)

			var wg sync.WaitGroup
			interrupt := sync.OnceFunc(func() {
				if round%2 == 0 {
					wg.Go(func() { ends[0].tr.Close() })
					return
				}
				for _, conn := range ends[0].conns {
					conn.Close()
				}
			})
			for _, e := range ends {
				e.post(t)
			}
			for rank, e := range ends {
				wg.Go(func() {
					_ = e.finish(t, func(completed int) { // any request may fail or succeed
						if rank == 0 && completed >= closeAt {
							interrupt()
						}
					})
					clear(e.in)
					clear(e.out) // the race detector sees the accesses of TLS
				})
			}
			wg.Wait()

			for _, e := range ends {
				require.NoError(t, e.tr.Close())
				assert.Equal(t, len(e.in), bytes.Count(e.in, []byte{0}), "a receive buffer was written after its completion")
				assert.NoError(t, e.to.Close())
			}
		}
		assert.Zero(t, countWorkers())
	})
}

func TestWorkersDoNotAllocate(t *testing.T) {
	forWorkers(t, func(t *testing.T, c transporttest.Config) {
		if c.Encrypted || testenv.Race {
			t.Skip("crypto/tls and the race detector allocate")
		}

		ends := openEnds(t, c, 256<<10)
		exchange := func() {
			ends[0].post(t)
			ends[1].post(t)
			for completed := 0; completed < 4*exchangeMessages; runtime.Gosched() {
				for _, e := range ends {
					n, _ := e.tr.Poll(e.done)
					completed += n
				}
			}
		}
		for _, e := range ends {
			e.tr.(*tcpTransport).SetSockets(2) // or a trial could open more at any time
		}
		for countSockets(ends[0].tr)+countSockets(ends[1].tr) < 4*exchangeConns {
			exchange()
		}
		for range 5 {
			exchange()
		}
		assert.Zero(t, testing.AllocsPerRun(30, exchange))
	})
}
