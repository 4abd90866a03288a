//go:build linux && cgo

package cuda

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// onGPU returns the equivalent of Reducer.Reduce on the device. It uploads the operands, preserving
// their alignment, and downloads the result.
func onGPU(t *testing.T, d Device, op reduce.Op, typ reduce.Type) func(dst []byte, ranks int, xs ...[]byte) {
	s := newStream(t, d)
	r, err := op.Reducer(typ)
	require.NoError(t, err)

	// Part 0 is for the result, and the others are for the operands.
	const partSize = 1 << 16
	parts := allocate(t, d, (1+reduce.MaxOperands)*partSize)
	counterpart := func(part int, host []byte) mem.Memory {
		misalignment := int(mem.Bytes(host).Address() % vectorSize)
		return parts.Slice(part*partSize+misalignment, len(host))
	}

	return func(dst []byte, ranks int, xs ...[]byte) {
		result := counterpart(0, dst)
		var operands []mem.Memory
		for i, x := range xs {
			operand := counterpart(1+i, x)
			require.NoError(t, s.Copy(operand, mem.Bytes(x)))
			operands = append(operands, operand)

			aliasesDst := len(x) > 0 && &x[0] == &dst[0]
			if aliasesDst {
				result = operand
			}
		}

		require.NoError(t, s.Reduce(r, result, ranks, operands...))
		require.NoError(t, copySync(s, mem.Bytes(dst), result))
	}
}

// TestKernels compares every kernel with the CPU reference, bit for bit.
func TestKernels(t *testing.T) {
	d := openDevice(t)
	for _, typ := range reduce.Types() {
		for _, op := range reducetest.Ops(typ) {
			const operands = 3
			reducetest.RunReducer(t, fmt.Sprintf("%v/%v", typ, op), op, typ, onGPU(t, d, op, typ), operands)
		}
	}

	// All kernels share the loop over the operands, so one of them covers the extreme counts.
	average := onGPU(t, d, reduce.Avg, reduce.F16)
	reducetest.RunReducer(t, "counts", reduce.Avg, reduce.F16, average, 1, 2, reduce.MaxOperands)
}

// TestReduceScaled compares reductions that scale and convert their operands with the CPU's, bit for bit.
func TestReduceScaled(t *testing.T) {
	const (
		elements = 1001
		stride   = 1 << 14 // bytes from one operand to the next
		shrink   = 1e-4    // avoids infinities in float16, whose sums are NaNs with unspecified bits
	)
	factors := []float64{0.3, -1.7, 1}

	d := openDevice(t)
	s := newStream(t, d)
	onDevice := allocate(t, d, (len(factors)+1)*stride)

	// run reduces three operands in m, of the given types, into the first or else into a fourth.
	run := func(s reduce.Stream, r *reduce.Reducer, m mem.Memory, types [4]reduce.Type, offset, ranks int) {
		var xs []reduce.Operand
		for i, typ := range types {
			xs = append(xs, reduce.Operand{Memory: m.Slice(i*stride+offset, elements*typ.Size()), Type: typ, Factor: factors[i%3]})
		}
		dst := xs[3]
		if dst.Type == xs[0].Type {
			dst = xs[0]
		}
		require.NoError(t, s.ReduceScaled(r, dst, ranks, xs[:3]...))
	}

	check := func(r *reduce.Reducer, types [4]reduce.Type, offset, ranks int) {
		onHost := mem.Bytes(make([]byte, onDevice.Len()))
		for i, typ := range types {
			fillWithNoise(onHost.Bytes()[i*stride:][:stride], typ, shrink)
		}

		require.NoError(t, s.Copy(onDevice, onHost))
		run(s, r, onDevice, types, offset, ranks)
		got := download(t, s, onDevice)

		// Compare all of the memory, in order to detect stray writes too.
		run(new(hoststream.Stream), r, onHost, types, offset, ranks)
		assert.True(t, bytes.Equal(onHost.Bytes(), got), "%v, types %v, offset %d, %d ranks", r, types, offset, ranks)
	}

	for _, typ := range reduce.Types() {
		for _, op := range reducetest.Ops(typ) {
			isRealProduct := op.Base() == reduce.Prod && isScalable(typ) && !isComplex(typ)
			if !op.Prescale(0.3).Supports(typ) && !isRealProduct {
				continue
			}
			// ReduceScaled takes a Narrow reducer of the accumulator type.
			acc := op.Accumulator(typ)
			r, err := op.Narrow().Reducer(acc)
			require.NoError(t, err)

			for _, offset := range []int{0, acc.Size()} { // with and without vectors
				check(r, [...]reduce.Type{typ, typ, typ, typ}, offset, 3)
				check(r, [...]reduce.Type{typ, typ, typ, acc}, offset, 0)
				check(r, [...]reduce.Type{acc, typ, typ, acc}, offset, 0)
				check(r, [...]reduce.Type{typ, acc, typ, typ}, offset, 5)
				check(r, [...]reduce.Type{acc, acc, acc, typ}, offset, 5)
			}
		}
	}
}

// TestCopyBatches checks that consecutive copies on the GPU have the effect of running in order, whether
// or not they depend on each other, at any alignment.
func TestCopyBatches(t *testing.T) {
	const size = 1 << 20
	random := testenv.Rand(t)
	d := openDevice(t)
	s := newStream(t, d)
	onDevice := allocate(t, d, size)

	want := make([]byte, size)
	for i := range want {
		want[i] = byte(random.Uint32())
	}
	require.NoError(t, s.Copy(onDevice, mem.Bytes(bytes.Clone(want))))
	require.NoError(t, reduce.Synchronize(s))

	// Short copies fill whole batches, and long ones often overlap an earlier one.
	for _, longest := range []int{40, 5000, 100_000} {
		for range 4 * maxBatch {
			n := random.IntN(longest)
			from := random.IntN(size/2 - n)
			to := size/2 + random.IntN(size/2-n)
			if random.IntN(2) == 0 {
				from, to = to, from
			}
			copy(want[to:][:n], want[from:])
			require.NoError(t, s.Copy(onDevice.Slice(to, n), onDevice.Slice(from, n)))
		}
		assert.True(t, bytes.Equal(want, download(t, s, onDevice)), "copies of up to %d bytes", longest)
	}
}

// TestDependentCopies checks each way in which a copy can depend on the previous one.
func TestDependentCopies(t *testing.T) {
	const n = 64 // bytes per copy
	type offsets struct{ to, from int }

	d := openDevice(t)
	s := newStream(t, d)
	onDevice := allocate(t, d, 4*n)
	first := offsets{to: n, from: 0}

	for name, second := range map[string]offsets{
		"read after write":    {to: 3 * n, from: n},
		"write after read":    {to: 0, from: 3 * n},
		"write after write":   {to: n, from: 3 * n},
		"overlap of one byte": {to: 2*n - 1, from: 3 * n},
	} {
		want := make([]byte, onDevice.Len())
		for i := range want {
			want[i] = byte(i)
		}
		require.NoError(t, copySync(s, onDevice, mem.Bytes(want)))

		for _, c := range []offsets{first, second} {
			copy(want[c.to:][:n], want[c.from:])
			require.NoError(t, s.Copy(onDevice.Slice(c.to, n), onDevice.Slice(c.from, n)))
		}
		assert.Equal(t, want, download(t, s, onDevice), name)
	}
}

// TestReduceOnHost checks a complex product that spans several staging chunks.
func TestReduceOnHost(t *testing.T) {
	const (
		size  = 2*hostChunkSize + 24 // of one operand; the last chunk has three elements
		ranks = 2
	)
	r, err := reduce.Prod.Reducer(reduce.Complex64)
	require.NoError(t, err)
	input := mem.Of(reducetest.Noise(0, 2*size/reduce.Float32.Size()))

	d := openDevice(t)
	s := newStream(t, d)
	operands := allocate(t, d, 2*size)
	a := operands.Slice(0, size)
	b := operands.Slice(size, size)

	require.NoError(t, s.Copy(operands, input))
	require.NoError(t, s.Reduce(r, b, ranks, a, b))
	got := download(t, s, b)

	want := make([]byte, size)
	r.Reduce(want, ranks, input.Bytes()[:size], input.Bytes()[size:])
	assert.True(t, bytes.Equal(want, got), "GPU and host results differ")
}

// TestConvert compares conversions to and from the accumulator types with the CPU's.
func TestConvert(t *testing.T) {
	const (
		elements = 1000
		maxSize  = 16 * elements // in bytes, for the widest types
	)
	d := openDevice(t)
	s := newStream(t, d)
	scratch := allocate(t, d, 2*maxSize)

	for _, typ := range reduce.Types() {
		op := reduce.Avg
		wireTypes := []reduce.Type{typ, op.Wide().Accumulator(typ), op.Accumulator(typ), op.WireType(typ, 300), op.WireType(typ, 2)}
		for _, acc := range slices.Compact(wireTypes) {
			// Any bits make a valid integer. The other types can be scaled, and must not be NaNs.
			bits := mem.Of(reducetest.Noise(1, maxSize/reduce.Float32.Size())).Bytes()
			input := bits[:elements*typ.Size()]
			factor := 1.0
			if op.Prescale(0.3).Supports(typ) {
				factor = 0.3
				fillWithNoise(input, typ, 1)
			}

			values := scratch.Slice(0, len(input))
			accumulators := scratch.Slice(maxSize, elements*acc.Size())
			require.NoError(t, s.Copy(values, mem.Bytes(input)))

			widened := make([]byte, accumulators.Len())
			reduce.Convert(widened, acc, input, typ, factor)
			require.NoError(t, s.Convert(accumulators, acc, values, typ, factor))
			assert.True(t, bytes.Equal(widened, download(t, s, accumulators)), "%v to %v", typ, acc)

			narrowed := make([]byte, len(input))
			reduce.Convert(narrowed, typ, widened, acc, 1)
			require.NoError(t, s.Convert(values, typ, accumulators, acc, 1))
			assert.True(t, bytes.Equal(narrowed, download(t, s, values)), "%v to %v", acc, typ)
		}
	}

	assert.ErrorIs(t, s.Convert(scratch, reduce.Bool, scratch, reduce.Int8, 1), errors.ErrUnsupported)
}

// TestReduceErrors checks that an unsupported reduction returns an error and enqueues nothing.
func TestReduceErrors(t *testing.T) {
	d := openDevice(t)
	s := newStream(t, d)
	x := d.At(1<<20, 64) // not allocated, so no operation on it can succeed

	userDefined, err := reduce.Func("own", true, func(in, inout []float32) {}).Reducer(reduce.Float32)
	require.NoError(t, err)
	assert.ErrorIs(t, s.Reduce(userDefined, x, 0, x, x), errors.ErrUnsupported, "user-defined operator")

	sum, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)
	tooMany := slices.Repeat([]mem.Memory{x}, reduce.MaxOperands+1)
	assert.ErrorIs(t, s.Reduce(sum, x, 0, tooMany...), errors.ErrUnsupported, "too many operands")
	assert.ErrorContains(t, s.Reduce(sum, x, 0, x, x.Slice(0, 60)), "64 and 60 bytes")

	assert.NoError(t, reduce.Synchronize(s))
}

// newEvent returns an event that is destroyed at the end of the test.
func newEvent(t testing.TB, d *device) Event {
	var event Event
	err := d.do("cuEventCreate", func() (err error) {
		event, err = createEvent()
		return err
	})
	require.NoError(t, err)

	t.Cleanup(func() {
		d.do("cuEventDestroy", func() error {
			destroyEvent(event)
			return nil
		})
	})
	return event
}

func awaitEvent(t *testing.T, d Device, event Event) {
	for {
		completed, err := d.QueryEvent(event)
		require.NoError(t, err)
		if completed {
			return
		}
	}
}

// TestEvent checks that an event completes only after the work enqueued before it.
func TestEvent(t *testing.T) {
	const size = 1 << 20
	d := openDevice(t)
	s := newStream(t, d)
	onDevice := allocate(t, d, size)
	event := newEvent(t, d.(*device))

	in := make([]byte, size)
	out := make([]byte, size)
	for round := range 100 {
		in[0] = byte(round)
		in[size-1] = byte(round)
		require.NoError(t, s.Copy(onDevice, mem.Bytes(in)))
		require.NoError(t, s.Copy(mem.Bytes(out), onDevice))
		require.NoError(t, s.Record(event))

		awaitEvent(t, d, event)
		if !bytes.Equal(in, out) {
			t.Fatalf("round %d: the event completed before the copies", round)
		}
	}

	_, err := d.QueryEvent(1)
	assert.ErrorIs(t, err, errors.ErrUnsupported, "QueryEvent with an int")
	assert.ErrorIs(t, s.Record(1), errors.ErrUnsupported, "Record with an int")
}

// TestClose checks that devices are reference counted and cannot be closed while in use.
func TestClose(t *testing.T) {
	first := openDevice(t)
	second := openDevice(t)
	assert.Same(t, first, second, "opening the same ordinal twice")

	block, err := mem.Alloc(1 << 16)
	require.NoError(t, err)
	defer block.Close()
	unregister, err := first.RegisterHost(block.Memory())
	require.NoError(t, err)

	assert.NoError(t, second.Close(), "closing one of two references")
	assert.Error(t, first.Close(), "Close while host memory is registered")
	assert.NoError(t, unregister())
	assert.NoError(t, first.Close())

	_, err = first.Alloc(1)
	assert.ErrorIs(t, err, errClosed, "after Close")
	assert.ErrorIs(t, first.Close(), errClosed, "closed twice")
}

func TestOpenForAddress(t *testing.T) {
	testenv.Need(t, "cuda", load)
	n, err := Count()
	require.NoError(t, err)
	last, err := Open(n - 1)
	require.NoError(t, err)
	defer last.Close()
	m, err := last.Alloc(4096)
	require.NoError(t, err)

	found, err := OpenForAddress(m.Address() + 100)
	require.NoError(t, err)
	require.Same(t, last, found)
	require.NoError(t, found.Close())

	require.NoError(t, last.Free(m))
	_, err = OpenForAddress(m.Address())
	require.ErrorContains(t, err, "find the GPU of address")
}
