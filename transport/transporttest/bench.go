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

// benchEndpoint is an endpoint that counts its completions.
type benchEndpoint struct {
	*endpoint
	ctx        context.Context
	reg        *region
	sent, rcvd int
	batch      [window]transport.Completion
}

// Request IDs in benchmarks.
const (
	idSend = iota
	idRecv
)

// progressUntil makes progress until count, which points to e.sent or e.rcvd, reaches n.
func (e *benchEndpoint) progressUntil(count *int, n int) error {
	for *count < n {
		k, err := e.tr.Poll(e.batch[:])
		if err != nil {
			return err
		}
		for _, c := range e.batch[:k] {
			if c.Err != nil {
				return c.Err
			}
			if c.ID == idSend {
				e.sent++
			} else {
				e.rcvd++
			}
		}
		if k == 0 {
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

// runBench runs client and server concurrently and times them.
func runBench(b *testing.B, cfg Config, bytes int, client, server func(*benchEndpoint) error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	f := &fixture{TB: b, cfg: cfg, kind: mem.Host, ctx: ctx}
	out, in := f.pair()
	e := &benchEndpoint{endpoint: out, ctx: ctx, reg: out.filled(bytes, 1)}
	peer := &benchEndpoint{endpoint: in, ctx: ctx, reg: in.region(bytes)}
	ended := make(chan error, 1)
	b.ReportAllocs()
	b.ResetTimer()
	go func() {
		err := server(peer)
		if err != nil {
			cancel()
		}
		ended <- err
	}()
	err := client(e)
	if err != nil {
		cancel()
	}
	if other := <-ended; err != nil || other != nil {
		b.Fatalf("client: %v; server: %v", err, other)
	}
	b.StopTimer()
}

func benchPingPong(b *testing.B, cfg Config, n int) {
	b.SetBytes(int64(n))
	runBench(b, cfg, 2*n,
		func(e *benchEndpoint) error { return e.pingPong(b.N, n, true) },
		func(e *benchEndpoint) error { return e.pingPong(b.N, n, false) })
}

// pingPong runs the given number of round trips. Each side posts the receive for the reply before
// it sends.
func (e *benchEndpoint) pingPong(rounds, n int, first bool) error {
	sends := 0
	send := func() error {
		if err := e.progressUntil(&e.sent, sends); err != nil {
			return err
		}
		sends++
		return e.post(idSend, 0, n)
	}
	for i := range rounds {
		if err := e.post(idRecv, n, n); err != nil {
			return err
		}
		if first || i > 0 { // the server replies to the previous round
			if err := send(); err != nil {
				return err
			}
		}
		if err := e.progressUntil(&e.rcvd, i+1); err != nil {
			return err
		}
	}
	if !first {
		if err := send(); err != nil {
			return err
		}
	}
	return e.progressUntil(&e.sent, rounds)
}

func benchStream(b *testing.B, cfg Config, n int) {
	b.SetBytes(int64(n))
	runBench(b, cfg, window*n,
		func(e *benchEndpoint) error { return e.stream(idSend, &e.sent, b.N, n) },
		func(e *benchEndpoint) error { return e.stream(idRecv, &e.rcvd, b.N, n) })
}

// stream keeps a window of sends or receives in flight.
func (e *benchEndpoint) stream(id uint64, done *int, messages, n int) error {
	slots := min(window, e.tr.Caps().QueueDepth)
	for i := range messages {
		if err := e.progressUntil(done, i-slots+1); err != nil {
			return err
		}
		if err := e.post(id, i%slots*n, n); err != nil {
			return err
		}
	}
	return e.progressUntil(done, messages)
}
