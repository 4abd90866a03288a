package ddp

import (
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/accel"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A copier reads and writes tensors in host or device memory. Each copy has finished when its method
// returns. The zero value is ready to use, and must be closed.
type copier struct {
	streams map[reduce.Device]reduce.Stream
	window  []byte // see scratch
}

// pieceBytes is the largest part of a tensor that is sent, or copied from or to a device, at a time.
const pieceBytes = 4 << 20

// scratch returns n bytes of host memory, which are valid until the next call.
func (c *copier) scratch(n int) []byte {
	if len(c.window) < n {
		c.window = make([]byte, max(n, min(2*len(c.window), pieceBytes)))
	}
	return c.window[:n]
}

// minDeviceChecksum is the size in bytes of the smallest tensor whose checksum its device computes. A GPU still passes up to that
// many bytes to the host, so a smaller tensor is faster to copy.
const minDeviceChecksum = 256 << 10

// checksum returns the CRC-32 of the contents of t.
func (c *copier) checksum(t Tensor) (sum uint32, err error) {
	if data := t.memory(); data.Kind() == mem.OnDevice && data.Len() >= minDeviceChecksum {
		sum, err := c.checksumOnDevice(data)
		if err == nil {
			return sum, nil
		}
		if !errors.Is(err, errors.ErrUnsupported) {
			return 0, fmt.Errorf("read tensor %v: %w", t, err)
		}
	}

	err = c.export(t, func(piece []byte) error {
		sum = preempt.UpdateCRC32(sum, piece)
		return nil
	})
	return sum, err
}

// checksumOnDevice has the device compute the CRC-32 of data. The error wraps errors.ErrUnsupported if it does not.
func (c *copier) checksumOnDevice(data mem.Memory) (uint32, error) {
	stream, err := c.streamFor(data)
	if err != nil {
		return 0, err
	}

	checksummer, ok := stream.(accel.Checksummer)
	if !ok {
		return 0, errors.ErrUnsupported
	}
	return checksummer.Checksum(data)
}

// checksums returns the checksum of each tensor.
func (c *copier) checksums(tensors []Tensor) (sums []uint32, err error) {
	sums = make([]uint32, len(tensors))
	for i, t := range tensors {
		if sums[i], err = c.checksum(t); err != nil {
			return nil, err
		}
	}
	return sums, nil
}

// largest returns the largest absolute value in t, or 0 unless its elements are float32 or float64.
func (c *copier) largest(t Tensor) (largest float64, err error) {
	var ofPiece func([]byte) float64
	switch t.Type {
	case reduce.Float32.String():
		ofPiece = largestOf[float32]
	case reduce.Float64.String():
		ofPiece = largestOf[float64]
	default:
		return 0, nil
	}

	err = c.export(t, func(piece []byte) error {
		largest = max(largest, ofPiece(piece))
		return nil
	})
	return largest, err
}

// export passes the contents of t to consume, one piece at a time.
func (c *copier) export(t Tensor, consume func([]byte) error) error {
	size := t.memory().Len()
	for off := 0; off < size; off += pieceBytes {
		piece, err := c.view(t, off, min(size-off, pieceBytes))
		if err != nil {
			return err
		}
		if err := consume(piece); err != nil {
			return err
		}
	}
	return nil
}

// view returns n bytes of t, from off on, in host memory. They are valid until the next call.
func (c *copier) view(t Tensor, off, n int) ([]byte, error) {
	src := t.memory().Slice(off, n)
	if src.Kind() != mem.OnDevice {
		return src.Bytes(), nil
	}

	piece := c.scratch(n)
	if err := c.copy(mem.Bytes(piece), src, src); err != nil {
		return nil, fmt.Errorf("read tensor %v: %w", t, err)
	}
	return piece, nil
}

// fill overwrites n bytes of t, from off on, with those that produce puts into its argument. It returns the new bytes
// as view does.
func (c *copier) fill(t Tensor, off, n int, produce func([]byte) error) ([]byte, error) {
	if dst := t.memory().Slice(off, n); dst.Kind() != mem.OnDevice {
		return dst.Bytes(), produce(dst.Bytes())
	}

	piece := c.scratch(n)
	if err := produce(piece); err != nil {
		return nil, err
	}
	return piece, c.write(t, off, piece)
}

// fillAll is fill for all of t, one piece at a time.
func (c *copier) fillAll(t Tensor, produce func([]byte) error) error {
	size := t.memory().Len()
	for off := 0; off < size; off += pieceBytes {
		if _, err := c.fill(t, off, min(size-off, pieceBytes), produce); err != nil {
			return err
		}
	}
	return nil
}

// write overwrites the bytes of t that start at off with src.
func (c *copier) write(t Tensor, off int, src []byte) error {
	dst := t.memory().Slice(off, len(src))
	if err := c.copy(dst, mem.Bytes(src), dst); err != nil {
		return fmt.Errorf("write tensor %v: %w", t, err)
	}
	return nil
}

// copy copies src to dst. tensor is the one of them that may be on a device.
func (c *copier) copy(dst, src, tensor mem.Memory) error {
	if tensor.Kind() != mem.OnDevice {
		preempt.Copy(dst.Bytes(), src.Bytes())
		return nil
	}

	stream, err := c.streamFor(tensor)
	if err != nil {
		return err
	}
	if err := stream.Copy(dst, src); err != nil {
		return err
	}
	return reduce.Synchronize(stream)
}

// streamFor returns a stream of the device that holds tensor, once the program's work on tensor has finished.
func (c *copier) streamFor(tensor mem.Memory) (reduce.Stream, error) {
	device, ok := tensor.Device().(reduce.Device)
	if !ok {
		return nil, invalidf("device %v does not implement reduce.Device", tensor.Device())
	}
	// Job.Close reads the state, which the program may have freed by then.
	if _, err := device.AllocationID(tensor); err != nil {
		return nil, err
	}
	if err := awaitEarlierWork(device); err != nil { // such as the optimizer's kernels
		return nil, err
	}

	if stream, found := c.streams[device]; found {
		return stream, nil
	}

	stream, err := device.NewStream()
	if err != nil {
		return nil, err
	}
	if c.streams == nil {
		c.streams = map[reduce.Device]reduce.Stream{}
	}
	c.streams[device] = stream
	return stream, nil
}

func (c *copier) close() {
	for _, stream := range c.streams {
		_ = stream.Close() // each copy has reported its own error
	}
}
