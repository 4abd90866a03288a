package allreduce_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/tuner"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// pinningDriver emulates RDMA memory registration. It counts registrations and can reject them.
type pinningDriver struct {
	transport.Driver
	maxRegion  int // size limit of a registration in bytes
	registered atomic.Int64
	full       atomic.Bool // rejects all registrations
}

type pinningTransport struct {
	transport.Transport
	d *pinningDriver
}

func (d *pinningDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	return &pinningTransport{tr, d}, err
}

func (t *pinningTransport) Caps() transport.Caps {
	c := t.Transport.Caps()
	c.PinsMemory = true
	return c
}

func (t *pinningTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if m.Len() > t.d.maxRegion || t.d.full.Load() {
		return nil, errors.New("registration limit exceeded")
	}
	t.d.registered.Add(1)
	return t.Transport.Register(m)
}

// TestRegister checks that registrations of the same range are reference-counted, and that a
// subrange gets its own because it may outlive the others.
func TestRegister(t *testing.T) {
	leak.Check(t)
	d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 1 << 30}
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{Drivers: []transport.Driver{d}}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]float32, 1000)
		before := d.registered.Load()
		count := func(want int64, err error) {
			t.Helper()
			if n := d.registered.Load() - before; err != nil || n != want {
				t.Errorf("registered %d times, %v; want %d", n, err, want)
			}
		}
		first, err := allreduce.RegisterSlice(g, x)
		count(1, err)
		second, err := allreduce.RegisterSlice(g, x)
		count(1, errors.Join(err, first.Close()))
		assert.ErrorIs(t, first.Close(), allreduce.ErrInvalid, "closed twice")
		third, err := allreduce.RegisterSlice(g, x)
		count(1, err)
		part, err := allreduce.RegisterSlice(g, x[10:20])
		count(2, errors.Join(err, part.Close(), second.Close(), third.Close()))
		last, err := allreduce.RegisterSlice(g, x)
		count(3, err)
		return last.Close()
	}))
}

// TestUnregisteredBuffer uses memory from Alloc that the transport refuses to register, with src
// and dst in one allocation.
func TestUnregisteredBuffer(t *testing.T) {
	leak.Check(t)
	const n, ranks = 200_000, 3
	for _, threshold := range []int{1, -1} {
		d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 256 << 10}
		want := reducetest.SumOfNoise(ranks, n)
		c := inRankOrder(using(d))
		c.Tuning.RegisterThreshold = threshold
		requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
			x, err := allreduce.Alloc[float32](g, 2*n)
			if err != nil {
				return err
			}
			defer allreduce.Free(g, x)
			src, dst := x[:n], x[n:]
			copy(src, reducetest.Noise(g.Rank(), n))
			err = allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum)
			if !reducetest.SameBits(dst, want) || !reducetest.SameBits(src, reducetest.Noise(g.Rank(), n)) {
				t.Errorf("threshold %d: wrong sum or modified src on rank %d", threshold, g.Rank())
			}
			return err
		}))
	}
}

// TestUnregisteredOnHosts runs a hierarchical AllReduce whose shared staging buffers cannot be
// registered.
func TestUnregisteredOnHosts(t *testing.T) {
	leak.Check(t)
	const n = 200_000
	d := &pinningDriver{Driver: tcp.New(tcp.Config{Listen: "127.0.0.1"}), maxRegion: 256 << 10}
	requireNoErrors(t, runOnHosts(t, []int{2, 2}, inRankOrder(using(d)), func(ctx context.Context, g *allreduce.Group) error {
		x := reducetest.Noise(g.Rank(), n)
		err := allreduce.AllReduce(ctx, g, x, reduce.Sum)
		if !reducetest.SameBits(x, reducetest.SumOfNoise(4, n)) {
			t.Errorf("wrong sum on rank %d", g.Rank())
		}
		return err
	}))
}

// TestStats checks the bytes and times of each pipeline stage. Each of the two ranks reduces half
// of the buffer.
func TestStats(t *testing.T) {
	const n = 1 << 18
	requireNoErrors(t, runGroup(t, 2, allreduce.Config{Tuning: allreduce.Tuning{CollectStats: true}}, func(ctx context.Context, g *allreduce.Group) error {
		g.Stats()
		x := reducetest.Noise(g.Rank(), n)
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		s := g.Stats()
		wantBytes := map[string]int64{"register": 0, "copy": 0, "send": 4 * n, "receive": 4 * n, "reduce": 2 * n, "deregister": 0}
		for stage, want := range wantBytes {
			for i, bytes := range s.Bytes {
				if allreduce.Stage(i).String() == stage && (bytes != want || (s.Time[i] > 0) != (want > 0) || s.Time[i] > s.Busy) {
					t.Errorf("%s: %d bytes in %v of %v, want %d", stage, bytes, s.Time[i], s.Busy, want)
				}
			}
		}
		var seen [len(s.Bytes)]int64
		for _, span := range s.Timeline {
			seen[span.Stage] += int64(span.Bytes)
			if span.Start < 0 || span.End < span.Start || span.End-span.Start > s.Time[span.Stage] {
				t.Errorf("%+v is not within %v", span, s.Time[span.Stage])
			}
		}
		assert.Equal(t, s.Bytes, seen, "bytes in the timeline")
		if o := s.Overlap(); o <= 0 || o > 1 {
			t.Errorf("overlap %v", o)
		}
		if again := g.Stats(); again.Busy != 0 || again.Timeline != nil {
			t.Errorf("second call returned %+v, want no measurements", again)
		}
		return nil
	}))
}

// TestWireTypeWithoutRegistration checks that bfloat16 partial results can be sent as float32 when
// the conversion buffer cannot be registered.
func TestWireTypeWithoutRegistration(t *testing.T) {
	leak.Check(t)
	d := &pinningDriver{Driver: inproc.NewNetwork(inproc.Config{}), maxRegion: 1 << 30}
	requireNoErrors(t, runGroup(t, 3, withAlgorithm(using(d), "chain"), func(ctx context.Context, g *allreduce.Group) error {
		if err := errors.Join(allreduce.AllReduce(ctx, g, make([]float32, 200_000), reduce.Sum), g.Barrier(ctx)); err != nil {
			return err
		}
		d.full.Store(true)
		x := slices.Repeat([]reduce.BFloat16{reduce.NewBFloat16(1)}, 200_000)
		if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
			return err
		}
		assert.Equal(t, float32(3), x[99_999].Float32())
		return nil
	}))
}
