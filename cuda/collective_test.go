//go:build linux && cgo

package cuda

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

var errBitsDiffer = errors.New("GPU and host results differ")

// TestSameBits checks that order-sensitive data gives the same result in GPU and host buffers, both
// when messages are staged through the host and when they stay on the GPU.
func TestSameBits(t *testing.T) {
	const ranks = 3
	for name, driver := range map[string]transport.Driver{
		"tcp":    tcp.New(tcp.Config{Listen: "127.0.0.1"}),
		"inproc": inproc.NewNetwork(inproc.Config{}),
	} {
		store := rendezvous.NewMemory()
		var all sync.WaitGroup
		for rank := range ranks {
			d := openDevice(t)
			all.Go(func() {
				c := allreduce.Config{Rank: rank, WorldSize: ranks, Store: store.Client(), Drivers: []transport.Driver{driver}}
				assert.NoError(t, compareBits(t.Context(), d, c), "%s, rank %d", name, rank)
			})
		}
		all.Wait()
	}
}

func compareBits(ctx context.Context, d Device, c allreduce.Config) error {
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		return err
	}
	defer g.Close()
	s, err := d.NewStream()
	if err != nil {
		return err
	}
	defer s.Close()
	for _, n := range []int{1000, 100_000, 1_000_000} {
		host, back := mem.Of(reducetest.Noise(c.Rank, n)), mem.Bytes(make([]byte, 4*n))
		m, err := d.Alloc(4 * n)
		if err != nil {
			return err
		}
		defer d.Free(m)
		if err := copySync(s, m, host); err != nil {
			return err
		}
		for _, buffer := range []mem.Memory{host, m} {
			err := g.Do(ctx, allreduce.Request{
				Collective: schedule.AllReduce, Type: reduce.Float32, Op: reduce.Avg, Src: buffer, Dst: buffer,
			})
			if err != nil {
				return err
			}
		}
		if err := copySync(s, back, m); err != nil {
			return err
		}
		if !bytes.Equal(back.Bytes(), host.Bytes()) {
			return errBitsDiffer
		}
	}
	return nil
}

// copySync copies src to dst and waits for the copy.
func copySync(s reduce.Stream, dst, src mem.Memory) error {
	return errors.Join(s.Copy(dst, src), reduce.Synchronize(s))
}
