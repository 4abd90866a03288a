package transporttest

import (
	"context"
	"testing"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// window is the maximum number of messages in flight in the Stream benchmarks.
const window = 16

// Bench measures round-trip latency and unidirectional throughput. Each end of the connection runs
// in its own goroutine.
func Bench(b *testing.B, cfg Config) {
	cfg = cfg.withDefaults()
	for _, n := range []int{4, 8 << 10, 64 << 10} {
		b.Run("PingPong/"+bytesize.Short(n), func(b *testing.B) { benchPingPong(b, cfg, n) })
	}
	for _, n := range []int{64 << 10, 256 << 10, 1 << 20} {
		b.Run("Stream/"+bytesize.Short(n), func(b *testing.B) { benchStream(b, cfg, n) })
	}
}

// Request IDs in benchmarks, which tell sends from receives.
const (
	idSend = iota
	idRecv
)

// benchEndpoint is an endpoint that counts its completions. It calls the transport directly, because
// the fixture's helpers allocate.
type benchEndpoint struct {
	*endpoint
	ctx       context.Context
	reg       *region
	completed [2]int // by request ID
	batch     [window]transport.Completion
}

// awaitCompleted polls and waits until a total of n requests with the given ID have completed.
func (e *benchEndpoint) awaitCompleted(id uint64, n int) error {
	for e.completed[id] < n {
		polled, err := e.tr.Poll(e.batch[:])
		if err != nil {
			return err
		}
		for _, c := range e.batch[:polled] {
			if c.Err != nil {
				return c.Err
			}
			e.completed[c.ID]++
		}

		if polled == 0 {
			if err := e.tr.Wait(e.ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// post posts a send or a receive of n bytes.
func (e *benchEndpoint) post(id uint64, off, n int) error {
	req := transport.Request{Region: e.reg.MemoryRegion, Off: off, Len: n, ID: id}
	if id == idSend {
		return e.conn.PostSend(req)
	}
	return e.conn.PostRecv(req)
}

// sendAfter sends the first n bytes of the region once the given number of earlier sends are done.
func (e *benchEndpoint) sendAfter(earlier, n int) error {
	if err := e.awaitCompleted(idSend, earlier); err != nil {
		return err
	}
	return e.post(idSend, 0, n)
}

// ping is the client of PingPong. It posts the receive for each reply before it sends. Like pong, it
// sends from the first n bytes of its region and receives into the next n.
func (e *benchEndpoint) ping(rounds, n int) error {
	for round := range rounds {
		if err := e.post(idRecv, n, n); err != nil {
			return err
		}
		if err := e.sendAfter(round, n); err != nil {
			return err
		}
		if err := e.awaitCompleted(idRecv, round+1); err != nil {
			return err
		}
	}
	return e.awaitCompleted(idSend, rounds)
}

// pong is the server of PingPong. It posts the receive for the next round before it replies.
func (e *benchEndpoint) pong(rounds, n int) error {
	if err := e.post(idRecv, n, n); err != nil {
		return err
	}

	for round := range rounds {
		if err := e.awaitCompleted(idRecv, round+1); err != nil {
			return err
		}
		if round+1 < rounds {
			if err := e.post(idRecv, n, n); err != nil {
				return err
			}
		}
		if err := e.sendAfter(round, n); err != nil {
			return err
		}
	}
	return e.awaitCompleted(idSend, rounds)
}

// stream keeps a window of sends or receives of n bytes in flight, each in its own part of the region.
func (e *benchEndpoint) stream(id uint64, messages, n int) error {
	parts := min(window, e.tr.Caps().QueueDepth)
	for i := range messages {
		previous := i - parts // the last message in the same part; negative if there is none
		if err := e.awaitCompleted(id, previous+1); err != nil {
			return err
		}
		part := i % parts
		if err := e.post(id, part*n, n); err != nil {
			return err
		}
	}
	return e.awaitCompleted(id, messages)
}

func benchPingPong(b *testing.B, cfg Config, n int) {
	b.SetBytes(int64(n))
	runBench(b, cfg, 2*n,
		func(e *benchEndpoint) error { return e.ping(b.N, n) },
		func(e *benchEndpoint) error { return e.pong(b.N, n) })
}

func benchStream(b *testing.B, cfg Config, n int) {
	b.SetBytes(int64(n))
	runBench(b, cfg, window*n,
		func(e *benchEndpoint) error { return e.stream(idSend, b.N, n) },
		func(e *benchEndpoint) error { return e.stream(idRecv, b.N, n) })
}

// runBench runs client and server concurrently and times them. If one fails, it cancels the other.
func runBench(b *testing.B, cfg Config, regionSize int, client, server func(*benchEndpoint) error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	// Unlike newFixture, this sets no deadline.
	f := &fixture{TB: b, cfg: cfg, kind: mem.Host, ctx: ctx}
	dialed, accepted := f.pair()
	clientEnd := &benchEndpoint{endpoint: dialed, ctx: ctx, reg: dialed.filled(regionSize, 1)}
	serverEnd := &benchEndpoint{endpoint: accepted, ctx: ctx, reg: accepted.region(regionSize)}
	serverDone := make(chan error, 1)

	b.ReportAllocs()
	b.ResetTimer()
	go func() {
		err := server(serverEnd)
		if err != nil {
			cancel()
		}
		serverDone <- err
	}()
	clientErr := client(clientEnd)
	if clientErr != nil {
		cancel()
	}

	serverErr := <-serverDone
	if clientErr != nil || serverErr != nil {
		b.Fatalf("client: %v; server: %v", clientErr, serverErr)
	}
	b.StopTimer()
}
