package transporttest

import (
	"context"
	"fmt"
	"testing"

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
		b.Run("PingPong/"+bytesName(n), func(b *testing.B) { benchPingPong(b, cfg, n) })
	}
	for _, n := range []int{64 << 10, 256 << 10, 1 << 20} {
		b.Run("Stream/"+bytesName(n), func(b *testing.B) { benchStream(b, cfg, n) })
	}
}

func bytesName(n int) string {
	switch {
	case n >= 1<<20:
		return fmt.Sprintf("%dMiB", n>>20)
	case n >= 1<<10:
		return fmt.Sprintf("%dKiB", n>>10)
	}
	return fmt.Sprintf("%dB", n)
}

// benchEndpoint is an endpoint that counts its completions.
type benchEndpoint struct {
	*endpoint
	ctx        context.Context
	m          *region
	sent, rcvd int
	batch      [window]transport.Completion
}

// Request IDs in benchmarks.
const (
	idSend = iota
	idRecv
)

// until makes progress until count, which points to x.sent or x.rcvd, reaches n.
func (x *benchEndpoint) until(count *int, n int) error {
	for *count < n {
		k, err := x.tr.Poll(x.batch[:])
		if err != nil {
			return err
		}
		for _, c := range x.batch[:k] {
			if c.Err != nil {
				return c.Err
			}
			if c.ID == idSend {
				x.sent++
			} else {
				x.rcvd++
			}
		}
		if k == 0 {
			if err := x.tr.Wait(x.ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// post posts a send or a receive of n bytes.
func (x *benchEndpoint) post(id uint64, off, n int) error {
	q := transport.Request{Region: x.m.MemoryRegion, Off: off, Len: n, ID: id}
	if id == idSend {
		return x.conn.PostSend(q)
	}
	return x.conn.PostRecv(q)
}

// runBench runs client and server concurrently and times them.
func runBench(b *testing.B, cfg Config, bytes int, client, server func(*benchEndpoint) error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	r := &fixture{TB: b, cfg: cfg, kind: mem.Host, ctx: ctx}
	out, in := r.pair()
	x := &benchEndpoint{endpoint: out, ctx: ctx, m: out.filled(bytes, 1)}
	y := &benchEndpoint{endpoint: in, ctx: ctx, m: in.region(bytes)}
	ended := make(chan error, 1)
	b.ReportAllocs()
	b.ResetTimer()
	go func() {
		err := server(y)
		if err != nil {
			cancel()
		}
		ended <- err
	}()
	err := client(x)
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
		func(x *benchEndpoint) error { return x.pingPong(b.N, n, true) },
		func(x *benchEndpoint) error { return x.pingPong(b.N, n, false) })
}

// pingPong runs the given number of round trips. Each side posts the receive for the reply before
// it sends.
func (x *benchEndpoint) pingPong(rounds, n int, first bool) error {
	sends := 0
	send := func() error {
		if err := x.until(&x.sent, sends); err != nil {
			return err
		}
		sends++
		return x.post(idSend, 0, n)
	}
	for i := range rounds {
		if err := x.post(idRecv, n, n); err != nil {
			return err
		}
		if first || i > 0 { // the server replies to the previous round
			if err := send(); err != nil {
				return err
			}
		}
		if err := x.until(&x.rcvd, i+1); err != nil {
			return err
		}
	}
	if !first {
		if err := send(); err != nil {
			return err
		}
	}
	return x.until(&x.sent, rounds)
}

func benchStream(b *testing.B, cfg Config, n int) {
	b.SetBytes(int64(n))
	runBench(b, cfg, window*n,
		func(x *benchEndpoint) error { return x.stream(idSend, &x.sent, b.N, n) },
		func(x *benchEndpoint) error { return x.stream(idRecv, &x.rcvd, b.N, n) })
}

// stream keeps a window of sends or receives in flight.
func (x *benchEndpoint) stream(id uint64, done *int, messages, n int) error {
	slots := min(window, x.tr.Caps().QueueDepth)
	for i := range messages {
		if err := x.until(done, i-slots+1); err != nil {
			return err
		}
		if err := x.post(id, i%slots*n, n); err != nil {
			return err
		}
	}
	return x.until(done, messages)
}
