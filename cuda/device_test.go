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

	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// onGPU returns the equivalent of Reducer.Reduce on the device. It uploads the operands, preserving
// their alignment, and downloads the result.
func onGPU(t *testing.T, d Device, op reduce.Op, typ reduce.Type) func(dst []byte, ranks int, xs ...[]byte) {
	s, err := d.NewStream()
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	r, err := op.Reducer(typ)
	require.NoError(t, err)
	all, err := d.Alloc((reduce.MaxOperands + 1) << 16)
	require.NoError(t, err)
	t.Cleanup(func() { d.Free(all) })
	return func(dst []byte, ranks int, xs ...[]byte) {
		at := func(i int, like []byte) mem.Memory {
			return all.Slice(i<<16+int(mem.Bytes(like).Address()%vectorSize), len(like))
		}
		result, operands := at(0, dst), []mem.Memory{}
		for i, x := range xs {
			onDevice := at(i+1, x)
			if len(x) > 0 && &x[0] == &dst[0] {
				result = onDevice
			}
			require.NoError(t, s.Copy(onDevice, mem.Bytes(x)))
			operands = append(operands, onDevice)
		}
		require.NoError(t, s.Reduce(r, result, ranks, operands...))
		require.NoError(t, s.Copy(mem.Bytes(dst), result))
		require.NoError(t, reduce.Synchronize(s))
	}
}

func needGPU(t testing.TB) { testenv.Need(t, "cuda", load) }

func openDevice(t testing.TB) Device {
	needGPU(t)
	d, err := Open(0)
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := d.Close(); err != nil && !errors.Is(err, errClosed) {
			t.Error(err)
		}
	})
	return d
}

// TestKernels compares every kernel with the CPU reference, bit for bit.
func TestKernels(t *testing.T) {
	d := openDevice(t)
	for _, typ := range reduce.Types() {
		for _, op := range reducetest.Ops(typ) {
			reducetest.RunReducer(t, fmt.Sprintf("%v/%v", typ, op), op, typ, onGPU(t, d, op, typ), 3)
		}
	}
	reducetest.RunReducer(t, "counts", reduce.Avg, reduce.F16, onGPU(t, d, reduce.Avg, reduce.F16), 1, 2, reduce.MaxOperands)
}

// TestReduceScaled compares prescaled reductions with the CPU's, bit for bit.
func TestReduceScaled(t *testing.T) {
	d := openDevice(t)
	s, err := d.NewStream()
	require.NoError(t, err)
	defer s.Close()
	const stride = 1 << 14
	const shrink = 1e-4 // avoids infinities in float16, whose sums are NaNs with unspecified bits
	all, err := d.Alloc(3 * stride)
	require.NoError(t, err)
	defer d.Free(all)
	factors := []float64{0.3, -1.7, 1}
	for _, typ := range reduce.Types() {
		for _, op := range reducetest.Ops(typ) {
			if !op.Prescale(0.3).Supports(typ) {
				continue
			}
			r, err := op.Narrow().Reducer(op.Accumulator(typ))
			require.NoError(t, err)
			in, part, n := mem.Bytes(make([]byte, all.Len())), typ.Component(), 1001*typ.Size()
			reduce.Convert(in.Bytes(), part, mem.Of(reducetest.Noise(1, in.Len()/part.Size())).Bytes(), reduce.Float32, shrink)
			run := func(s reduce.Stream, m mem.Memory) error {
				return s.ReduceScaled(r, typ, m.Slice(0, n), factors, m.Slice(0, n), m.Slice(stride, n), m.Slice(2*stride, n))
			}
			got := make([]byte, all.Len())
			require.NoError(t, errors.Join(s.Copy(all, in), run(s, all), copySync(s, mem.Bytes(got), all)))
			require.NoError(t, run(new(reduce.HostStream), in))
			assert.True(t, bytes.Equal(in.Bytes(), got), "%v of %v", op, typ)
		}
	}
}

// TestReduceOnHost checks a complex product that spans several staging chunks.
func TestReduceOnHost(t *testing.T) {
	d := openDevice(t)
	s, err := d.NewStream()
	require.NoError(t, err)
	defer s.Close()
	const size = 2*hostChunkSize + 24
	all, err := d.Alloc(2 * size)
	require.NoError(t, err)
	defer d.Free(all)
	r, err := reduce.Prod.Reducer(reduce.Complex64)
	require.NoError(t, err)
	in, got, want := mem.Of(reducetest.Noise(0, 2*size/4)), make([]byte, size), make([]byte, size)
	a, b := all.Slice(0, size), all.Slice(size, size)
	require.NoError(t, errors.Join(s.Copy(all, in), s.Reduce(r, b, 2, a, b), copySync(s, mem.Bytes(got), b)))
	r.Reduce(want, 2, in.Bytes()[:size], in.Bytes()[size:])
	assert.True(t, bytes.Equal(want, got), "GPU and host results differ")
}

// TestConvert compares conversions to and from the accumulator types with the CPU's.
func TestConvert(t *testing.T) {
	d := openDevice(t)
	s, err := d.NewStream()
	require.NoError(t, err)
	defer s.Close()
	const n = 1000
	all, err := d.Alloc(2 * 16 * n)
	require.NoError(t, err)
	defer d.Free(all)
	for _, typ := range reduce.Types() {
		for _, op := range []reduce.Op{reduce.Avg, reduce.Avg.Wide(), reduce.Avg.Narrow()} {
			acc, factor := op.Accumulator(typ), 1.
			if op.Prescale(0.3).Supports(typ) {
				factor = 0.3
			}
			x := mem.Of(reducetest.Noise(1, n*4)).Bytes()[:n*typ.Size()]
			if factor != 1 { // avoid NaNs
				part := typ.Component()
				reduce.Convert(x, part, mem.Of(reducetest.Noise(1, len(x)/part.Size())).Bytes(), reduce.Float32, 1)
			}
			sums, back, want := make([]byte, n*acc.Size()), make([]byte, len(x)), make([]byte, n*acc.Size())
			buf, accBuf := all.Slice(0, len(x)), all.Slice(16*n, len(sums))
			require.NoError(t, errors.Join(s.Copy(buf, mem.Bytes(x)),
				s.Convert(accBuf, acc, buf, typ, factor), s.Copy(mem.Bytes(sums), accBuf),
				s.Convert(buf, typ, accBuf, acc, 1), s.Copy(mem.Bytes(back), buf), reduce.Synchronize(s)))
			reduce.Convert(want, acc, x, typ, factor)
			assert.True(t, bytes.Equal(want, sums), "%v to %v", typ, acc)
			reduce.Convert(want[:len(x)], typ, want, acc, 1)
			assert.True(t, bytes.Equal(want[:len(x)], back), "%v to %v", acc, typ)
		}
	}
	assert.ErrorIs(t, s.Convert(all, reduce.Bool, all, reduce.Int8, 1), errors.ErrUnsupported)
}

// TestReduceErrors checks that an unsupported reduction returns an error and enqueues nothing.
func TestReduceErrors(t *testing.T) {
	d := openDevice(t)
	s, err := d.NewStream()
	require.NoError(t, err)
	defer s.Close()
	x := d.At(1<<20, 64)
	own, err := reduce.Func("own", true, func(in, inout []float32) {}).Reducer(reduce.Float32)
	require.NoError(t, err)
	assert.ErrorIs(t, s.Reduce(own, x, 0, x, x), errors.ErrUnsupported, "user-defined operator")
	sum, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)
	tooMany := slices.Repeat([]mem.Memory{x}, reduce.MaxOperands+1)
	assert.ErrorIs(t, s.Reduce(sum, x, 0, tooMany...), errors.ErrUnsupported, "too many operands")
	assert.ErrorContains(t, s.Reduce(sum, x, 0, x, x.Slice(0, 60)), "64 and 60 bytes")
	assert.NoError(t, reduce.Synchronize(s))
}

// TestEvent checks that an event completes only after the work enqueued before it.
func TestEvent(t *testing.T) {
	d := openDevice(t)
	s, err := d.NewStream()
	require.NoError(t, err)
	defer s.Close()
	x, err := d.Alloc(1 << 20)
	require.NoError(t, err)
	defer d.Free(x)
	in, out := make([]byte, x.Len()), make([]byte, x.Len())
	var event Event
	require.NoError(t, d.(*device).do("test", func() (err error) { event, err = createEvent(); return err }))
	defer d.(*device).do("test", func() error { destroyEvent(event); return nil })
	for round := range 100 {
		in[0], in[len(in)-1] = byte(round), byte(round)
		require.NoError(t, errors.Join(s.Copy(x, mem.Bytes(in)), s.Copy(mem.Bytes(out), x)))
		require.NoError(t, s.Record(event))
		for passed := false; !passed; {
			passed, err = d.QueryEvent(event)
			require.NoError(t, err)
		}
		if !bytes.Equal(in, out) {
			t.Fatalf("round %d: the event completed before the copies", round)
		}
	}
	_, err = d.QueryEvent(1)
	assert.ErrorIs(t, err, errors.ErrUnsupported, "QueryEvent with an int")
	assert.ErrorIs(t, s.Record(1), errors.ErrUnsupported, "Record with an int")
}

// TestClose checks that devices are reference counted and cannot be closed while in use.
func TestClose(t *testing.T) {
	a, b := openDevice(t), openDevice(t)
	if a != b {
		t.Error("opening the same ordinal twice returned different devices")
	}
	block, err := mem.Alloc(1 << 16)
	require.NoError(t, err)
	defer block.Close()
	unlock, err := a.RegisterHost(block.Memory())
	require.NoError(t, err)
	assert.NoError(t, b.Close(), "closing one of two references")
	assert.Error(t, a.Close(), "Close while host memory is registered")
	assert.NoError(t, errors.Join(unlock(), a.Close()))
	_, err = a.Alloc(1)
	assert.ErrorIs(t, err, errClosed, "after Close")
	assert.ErrorIs(t, a.Close(), errClosed, "closed twice")
}
