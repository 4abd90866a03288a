//go:build linux && cgo

package cuda

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/reduce"
)

const (
	benchSize    = 64 << 20
	subChunkSize = 256 << 10
)

// An enqueueFunc enqueues the work of one iteration.
type enqueueFunc func(reduce.Stream) error

// onStreams benchmarks the given work concurrently, each on its own stream. bytes is the total traffic
// per iteration.
func onStreams(b *testing.B, d Device, bytes int, work ...enqueueFunc) {
	var streams []reduce.Stream
	for range work {
		streams = append(streams, newStream(b, d))
	}

	b.SetBytes(int64(bytes))
	for b.Loop() {
		for i, enqueue := range work {
			if err := enqueue(streams[i]); err != nil {
				b.Fatal(err)
			}
		}
		for _, s := range streams {
			if err := reduce.Synchronize(s); err != nil {
				b.Fatal(err)
			}
		}
	}
}

// BenchmarkMemory measures the hardware limits: GPU memory bandwidth, counting both reads and
// writes, and PCIe bandwidth with page-locked host memory in each direction, in both at once, and
// in sub-chunks.
func BenchmarkMemory(b *testing.B) {
	d := openDevice(b)
	deviceDst := allocate(b, d, benchSize)
	deviceSrc := allocate(b, d, benchSize)

	block, err := mempool.AllocHuge(2 * benchSize)
	require.NoError(b, err)
	defer block.Close()
	unregister, err := d.RegisterHost(block.Memory())
	require.NoError(b, err)
	defer unregister()
	hostSrc := block.Memory().Slice(0, benchSize)
	hostDst := block.Memory().Slice(benchSize, benchSize)

	copyOnDevice := func(s reduce.Stream) error { return s.Copy(deviceDst, deviceSrc) }
	toDevice := func(s reduce.Stream) error { return s.Copy(deviceDst, hostSrc) }
	fromDevice := func(s reduce.Stream) error { return s.Copy(hostDst, deviceSrc) }
	fromDeviceInSubChunks := func(s reduce.Stream) error {
		for off := 0; off < benchSize; off += subChunkSize {
			if err := s.Copy(hostDst.Slice(off, subChunkSize), deviceSrc.Slice(off, subChunkSize)); err != nil {
				return err
			}
			if _, err := s.Mark(); err != nil {
				return err
			}
		}
		return nil
	}

	b.Run("on-the-device", func(b *testing.B) { onStreams(b, d, 2*benchSize, copyOnDevice) })
	b.Run("to-the-device", func(b *testing.B) { onStreams(b, d, benchSize, toDevice) })
	b.Run("from-the-device", func(b *testing.B) { onStreams(b, d, benchSize, fromDevice) })
	b.Run("both-ways", func(b *testing.B) { onStreams(b, d, 2*benchSize, toDevice, fromDevice) })
	b.Run("from-the-device-in-256K", func(b *testing.B) { onStreams(b, d, benchSize, fromDeviceInSubChunks) })
}

// BenchmarkKernels reports memory traffic (two reads and one write), for comparison with
// BenchmarkMemory.
func BenchmarkKernels(b *testing.B) {
	d := openDevice(b)
	x := allocate(b, d, benchSize)
	y := allocate(b, d, benchSize)
	dst := allocate(b, d, benchSize)

	for _, typ := range reduce.Types() {
		for _, op := range []reduce.Op{reduce.Sum, reduce.Max} {
			r, err := op.Reducer(typ)
			if err != nil {
				continue // op does not support typ
			}

			enqueue := func(s reduce.Stream) error { return s.Reduce(r, dst, 0, x, y) }
			b.Run(typ.String()+"/"+op.String(), func(b *testing.B) { onStreams(b, d, 3*benchSize, enqueue) })
		}
	}
}

// BenchmarkQuantized times the kernels of a quantized sum, for sub-chunks of several sizes. It reports the bytes of the values.
func BenchmarkQuantized(b *testing.B) {
	d := openDevice(b)
	sum, err := reduce.Sum.Reducer(reduce.Int8Block)
	require.NoError(b, err)

	for _, mebibytes := range []int{1, 4, 16} {
		values := allocate(b, d, mebibytes<<20)
		size := values.Len() / reduce.Float32.Size() / reduce.BlockElements * reduce.Int8Block.Size()
		x := allocate(b, d, size)
		y := allocate(b, d, size)

		run := func(name string, enqueue enqueueFunc) {
			b.Run(fmt.Sprintf("%s/%dM", name, mebibytes), func(b *testing.B) { onStreams(b, d, values.Len(), enqueue) })
		}
		run("quantize", func(s reduce.Stream) error { return s.Convert(x, reduce.Int8Block, values, reduce.Float32, 1) })
		run("sum", func(s reduce.Stream) error { return s.Reduce(sum, y, 0, x, x) })
		run("dequantize", func(s reduce.Stream) error { return s.Convert(values, reduce.Float32, y, reduce.Int8Block, 1) })
	}
}
