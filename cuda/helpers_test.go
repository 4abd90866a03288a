//go:build linux && cgo

package cuda

import (
	"errors"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// needFakeDriver skips t unless cuda/test.sh has selected the fake driver.
func needFakeDriver(t *testing.T) {
	if os.Getenv("RINGO_TEST_CUDA_VERSION") == "" {
		testenv.Need(t, "cuda", load)
		testenv.Missing(t, "fakecuda", "the fake driver is not selected; run cuda/test.sh")
	}
}

// openDevice opens GPU 0 until the end of the test, which may also close it itself. Without a GPU, it
// skips the test.
func openDevice(t testing.TB) Device {
	testenv.Need(t, "cuda", load)
	d, err := Open(0)
	require.NoError(t, err)

	t.Cleanup(func() {
		if err := d.Close(); err != nil && !errors.Is(err, errClosed) {
			t.Error(err)
		}
	})
	return d
}

// newStream returns a stream that is closed at the end of the test.
func newStream(t testing.TB, d Device) reduce.Stream {
	s, err := d.NewStream()
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// allocate returns n bytes of device memory that are freed at the end of the test.
func allocate(t testing.TB, d Device, n int) mem.Memory {
	m, err := d.Alloc(n)
	require.NoError(t, err)
	t.Cleanup(func() { d.Free(m) })
	return m
}

// copySync copies src to dst and waits for the copy.
func copySync(s reduce.Stream, dst, src mem.Memory) error {
	if err := s.Copy(dst, src); err != nil {
		return err
	}
	return reduce.Synchronize(s)
}

// download returns the contents of m after the work enqueued on s.
func download(t testing.TB, s reduce.Stream, m mem.Memory) []byte {
	b := make([]byte, m.Len())
	require.NoError(t, copySync(s, mem.Bytes(b), m))
	return b
}

// fillWithNoise fills b with valid values of a floating-point or complex type, multiplied by factor.
func fillWithNoise(b []byte, typ reduce.Type, factor float64) {
	component := typ.Component()
	noise := reducetest.Noise(1, len(b)/component.Size())
	reduce.Convert(b, component, mem.Of(noise).Bytes(), reduce.Float32, factor)
}
