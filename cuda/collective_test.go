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
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

var errBitsDiffer = errors.New("GPU and host results differ")

// TestSameBits checks that order-sensitive data gives the same result in GPU and host buffers, both
// when messages are staged through the host and when they stay on the GPU.
func TestSameBits(t *testing.T) {
	const ranks = 3
	drivers := map[string]transport.Driver{
		"tcp":    tcp.New(tcp.Config{Listen: "127.0.0.1"}),
		"inproc": inproc.NewNetwork(inproc.Config{}),
	}
	for name, driver := range drivers {
		store := rdzv.NewMemory()
		var all sync.WaitGroup
		for rank := range ranks {
			d := openDevice(t)
			cfg := allreduce.Config{
				Rank:      rank,
				WorldSize: ranks,
				Store:     store.Client(),
				Drivers:   []transport.Driver{driver},
			}
			all.Go(func() {
				assert.NoError(t, compareBits(t.Context(), d, cfg), "%s, rank %d", name, rank)
			})
		}
		all.Wait()
	}
}

// compareBits is one rank of TestSameBits.
func compareBits(ctx context.Context, d Device, cfg allreduce.Config) error {
	g, err := allreduce.Join(ctx, cfg)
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
		onHost := mem.Of(reducetest.Noise(cfg.Rank, n))
		onDevice, err := d.Alloc(onHost.Len())
		if err != nil {
			return err
		}
		defer d.Free(onDevice)
		if err := copySync(s, onDevice, onHost); err != nil {
			return err
		}

		if err := averageInPlace(ctx, g, onHost); err != nil {
			return err
		}
		if err := averageInPlace(ctx, g, onDevice); err != nil {
			return err
		}

		downloaded := make([]byte, onDevice.Len())
		if err := copySync(s, mem.Bytes(downloaded), onDevice); err != nil {
			return err
		}
		if !bytes.Equal(downloaded, onHost.Bytes()) {
			return errBitsDiffer
		}
	}
	return nil
}

func averageInPlace(ctx context.Context, g *allreduce.Group, buffer mem.Memory) error {
	return g.Do(ctx, allreduce.Request{
		Collective: allreduce.CollectiveAllReduce,
		Type:       reduce.Float32,
		Op:         reduce.Avg,
		Src:        buffer,
		Dst:        buffer,
	})
}
