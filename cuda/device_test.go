//go:build cuda

package cuda

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorgonia.org/cu"

	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// onGPU does on the device what Fold.Into does: operands go there, at the same distance from a piece's beginning, and the
// result comes back.
func onGPU(t *testing.T, d Device, op reduce.Op, typ reduce.Type) func(dst []byte, ranks int, xs ...[]byte) {
	s, err := d.NewStream()
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	f, err := op.Reducer(typ)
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
		require.NoError(t, s.Reduce(f, result, ranks, operands...))
		require.NoError(t, s.Copy(mem.Bytes(dst), result))
		require.NoError(t, reduce.Synchronize(s))
	}
}

func openDevice(t testing.TB) Device {
	d, err := Open(0)
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := d.Close(); err != nil && !errors.Is(err, errClosed) {
			t.Error(err)
		}
	})
	return d
}

// TestKernels compares every kernel with the processor's reference, bit for bit.
func TestKernels(t *testing.T) {
	d := openDevice(t)
	for _, typ := range reduce.Types() {
		for _, op := range reducetest.Ops(typ) {
			reducetest.RunReducer(t, fmt.Sprintf("%v/%v", typ, op), op, typ, onGPU(t, d, op, typ), 3)
		}
	}
	reducetest.RunReducer(t, "counts", reduce.Avg, reduce.F16, onGPU(t, d, reduce.Avg, reduce.F16), 1, 2, reduce.MaxOperands)
}

// TestConvert compares with the processor: what goes into accumulators, and what comes back.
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
			if factor != 1 { // any bits are integers, but not numbers
				reduce.Convert(x, typ, mem.Of(reducetest.Noise(1, n)).Bytes(), reduce.Float32, 1)
			}
			sums, back, want := make([]byte, n*acc.Size()), make([]byte, len(x)), make([]byte, n*acc.Size())
			buf, accBuf := all.Slice(0, len(x)), all.Slice(16*n, len(sums))
			require.NoError(t, errors.Join(s.Copy(buf, mem.Bytes(x)), s.Convert(accBuf, acc, buf, typ, factor), s.Copy(mem.Bytes(sums), accBuf),
				s.Convert(buf, typ, accBuf, acc, 1), s.Copy(mem.Bytes(back), buf), reduce.Synchronize(s)))
			reduce.Convert(want, acc, x, typ, factor)
			assert.True(t, bytes.Equal(want, sums), "%v to %v", typ, acc)
			reduce.Convert(want[:len(x)], typ, want, acc, 1)
			assert.True(t, bytes.Equal(want[:len(x)], back), "%v to %v", acc, typ)
		}
	}
	assert.ErrorIs(t, s.Convert(all, reduce.Bool, all, reduce.Int8, 1), errors.ErrUnsupported)
}

// TestReduceErrors: what the device does not do is an error, and nothing is posted.
func TestReduceErrors(t *testing.T) {
	d := openDevice(t)
	s, err := d.NewStream()
	require.NoError(t, err)
	defer s.Close()
	x := d.At(1<<20, 64)
	own, err := reduce.Func("own", true, func(in, inout []float32) {}).Reducer(reduce.Float32)
	require.NoError(t, err)
	assert.ErrorIs(t, s.Reduce(own, x, 0, x, x), errors.ErrUnsupported, "a Go function")
	sum, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)
	assert.ErrorIs(t, s.Reduce(sum, x, 0, slices.Repeat([]mem.Memory{x}, reduce.MaxOperands+1)...), errors.ErrUnsupported, "too many")
	assert.ErrorContains(t, s.Reduce(sum, x, 0, x, x.Slice(0, 60)), "64 and 60 bytes")
	assert.NoError(t, reduce.Synchronize(s))
}

// TestEvent: an event has passed when the work before it is done.
func TestEvent(t *testing.T) {
	d := openDevice(t)
	s, err := d.NewStream()
	require.NoError(t, err)
	defer s.Close()
	x, err := d.Alloc(1 << 20)
	require.NoError(t, err)
	defer d.Free(x)
	in, out := make([]byte, x.Len()), make([]byte, x.Len())
	var event cu.Event
	thread := func(f func() error) {
		require.NoError(t, d.(*device).do("test", f))
	}
	thread(func() (err error) { event, err = cu.MakeEvent(cu.DisableTiming); return err })
	defer thread(func() error { return cu.DestroyEvent(&event) })
	number := *(*Event)(unsafe.Pointer(&event))
	for round := range 100 {
		in[0], in[len(in)-1] = byte(round), byte(round)
		require.NoError(t, errors.Join(s.Copy(x, mem.Bytes(in)), s.Copy(mem.Bytes(out), x)))
		require.NoError(t, s.Record(number))
		for passed := false; !passed; {
			passed, err = d.QueryEvent(number)
			require.NoError(t, err)
		}
		if !bytes.Equal(in, out) {
			t.Fatalf("round %d: the event came before the copies", round)
		}
	}
	_, err = d.QueryEvent(1)
	assert.ErrorIs(t, err, errors.ErrUnsupported, "asked about a number")
	assert.ErrorIs(t, s.Record(1), errors.ErrUnsupported, "recorded a number")
}

// TestClose: a device is one, however often it is opened, and stays while it is in use.
func TestClose(t *testing.T) {
	a, b := openDevice(t), openDevice(t)
	if a != b {
		t.Error("two devices of one number")
	}
	block, err := mem.Alloc(1 << 16)
	require.NoError(t, err)
	defer block.Close()
	unlock, err := a.RegisterHost(block.Memory())
	require.NoError(t, err)
	assert.NoError(t, b.Close(), "one of two users cannot leave")
	assert.Error(t, a.Close(), "closed while memory is locked")
	assert.NoError(t, errors.Join(unlock(), a.Close()))
	_, err = a.Alloc(1)
	assert.ErrorIs(t, err, errClosed, "after Close")
	assert.ErrorIs(t, a.Close(), errClosed, "closed twice")
}
