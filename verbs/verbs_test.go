//go:build linux && cgo

package verbs_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
	"github.com/ringo-ccl/ringo/transport/transporttest"
	"github.com/ringo-ccl/ringo/verbs"
)

func newDriver() *verbs.Driver {
	return verbs.New(verbs.Config{Control: tcp.New(tcp.Config{Listen: "127.0.0.1"})})
}

// TestConformance is skipped without an RDMA device, unless RINGO_TEST_REQUIRE=rdma is set.
func TestConformance(t *testing.T) {
	driver := newDriver()
	testenv.Need(t, "rdma", driver.Check)

	gpu := reducetest.NewDevice("test:0")
	suite := transporttest.ForDriver(driver)
	suite.Bytes = gpu.Host
	suite.Alloc = func(kind mem.Kind, n int) (mem.Memory, func() error, error) {
		if kind != mem.OnDevice {
			return transporttest.DefaultAlloc(kind, n)
		}
		if !testenv.Required("dmabuf") {
			return mem.Memory{}, nil, errors.New("registering fake GPU memory requires verbs/guest/dmabuf.c")
		}

		m, err := gpu.Alloc(n)
		free := func() error { return gpu.Free(m) }
		return m, free, err
	}

	transporttest.Run(t, suite)
	assert.NoError(t, gpu.Close())
}

// BenchmarkRegister compares registering a buffer for one transfer with copying it to a staging
// buffer. The crossover size is the best value for allreduce's RegisterThreshold.
func BenchmarkRegister(b *testing.B) {
	tr, err := newDriver().Open(b.Context(), transport.Identity{WorldSize: 1})
	if err != nil {
		b.Skip(err)
	}
	defer tr.Close()

	const minSize, maxSize = 64 << 10, 4 << 20
	user := make([]byte, 8*maxSize) // larger than the CPU caches
	staging := make([]byte, maxSize)

	for size := minSize; size <= maxSize; size *= 2 {
		offset := 0
		nextPiece := func() []byte {
			offset = (offset + size) % len(user)
			return user[offset : offset+size]
		}

		b.Run(fmt.Sprintf("copy/%dK", size>>10), func(b *testing.B) {
			b.SetBytes(int64(size))
			for b.Loop() {
				copy(staging, nextPiece())
			}
		})

		b.Run(fmt.Sprintf("register/%dK", size>>10), func(b *testing.B) {
			b.SetBytes(int64(size))
			for b.Loop() {
				region, err := tr.Register(mem.Bytes(nextPiece()))
				if err != nil {
					b.Fatal(err)
				}
				if err := region.Close(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
