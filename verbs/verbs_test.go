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

// TestConformance is skipped without an RDMA device, unless RINGO_TEST_REQUIRE=rdma is set.
func TestConformance(t *testing.T) {
	d := verbs.New(verbs.Config{Control: tcp.New(tcp.Config{Listen: "127.0.0.1"})})
	testenv.Need(t, "rdma", func() error {
		tr, err := d.Open(t.Context(), transport.Identity{WorldSize: 1})
		if err != nil {
			return err
		}
		return tr.Close()
	})
	c := transporttest.ForDriver(d)
	gpu := reducetest.NewDevice("test:0")
	c.Alloc = func(kind mem.Kind, n int) (mem.Memory, func() error, error) {
		if kind != mem.OnDevice {
			return transporttest.DefaultAlloc(kind, n)
		}
		if !testenv.Required("dmabuf") {
			return mem.Memory{}, nil, errors.New("registering fake GPU memory requires verbs/guest/dmabuf.c")
		}
		m, err := gpu.Alloc(n)
		return m, func() error { return gpu.Free(m) }, err
	}
	c.Bytes = gpu.Host
	transporttest.Run(t, c)
	assert.NoError(t, gpu.Close())
}

// BenchmarkRegister compares registering a buffer for one transfer with copying it to a staging
// buffer. The crossover size is the best value for allreduce's RegisterThreshold.
func BenchmarkRegister(b *testing.B) {
	d := verbs.New(verbs.Config{Control: tcp.New(tcp.Config{Listen: "127.0.0.1"})})
	tr, err := d.Open(b.Context(), transport.Identity{WorldSize: 1})
	if err != nil {
		b.Skip(err)
	}
	defer tr.Close()
	const longest = 4 << 20
	user := make([]byte, 8*longest) // larger than the CPU caches
	slot := make([]byte, longest)
	for n := 64 << 10; n <= longest; n *= 2 {
		at := 0
		piece := func() []byte {
			at = (at + n) % len(user)
			return user[at:][:n]
		}
		b.Run(fmt.Sprintf("copy/%dK", n>>10), func(b *testing.B) {
			b.SetBytes(int64(n))
			for b.Loop() {
				copy(slot, piece())
			}
		})
		b.Run(fmt.Sprintf("register/%dK", n>>10), func(b *testing.B) {
			b.SetBytes(int64(n))
			for b.Loop() {
				r, err := tr.Register(mem.Bytes(piece()))
				if err != nil {
					b.Fatal(err)
				}
				if err := r.Close(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
