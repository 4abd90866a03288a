package buffers

import (
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

var errInjected = errors.New("injected failure")

// A fakeTransport implements the memory methods of a transport and counts its open regions.
type fakeTransport struct {
	transport.Transport
	extension.SharedMemory
	caps        transport.Caps
	maxAlloc    int               // 0 means no limit
	registerErr error             // if not nil, Register fails with it
	regions     int               // the number that are open
	allocations []*fakeAllocation // all results of Alloc, in order
}

func (f *fakeTransport) Wake()                {}
func (f *fakeTransport) Caps() transport.Caps { return f.caps }

func (f *fakeTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if f.registerErr != nil {
		return nil, f.registerErr
	}
	f.regions++
	return &fakeRegion{owner: f, memory: m}, nil
}

func (f *fakeTransport) Share(a extension.Allocation) (transport.MemoryRegion, error) {
	if _, ok := a.(*fakeAllocation); !ok || a.Revoked() {
		return nil, transport.ErrNotSupported
	}
	return f.Register(a.Memory())
}

func (f *fakeTransport) Alloc(n int) (extension.Allocation, error) {
	if f.maxAlloc > 0 && n > f.maxAlloc {
		return nil, errInjected
	}
	a := &fakeAllocation{memory: mem.Bytes(make([]byte, n))}
	f.allocations = append(f.allocations, a)
	return a, nil
}

type fakeRegion struct {
	owner  *fakeTransport
	memory mem.Memory
}

func (r *fakeRegion) Memory() mem.Memory { return r.memory }

func (r *fakeRegion) Close() error {
	r.owner.regions--
	r.owner = nil // a second Close panics
	return nil
}

type fakeAllocation struct {
	memory          mem.Memory
	revoked, closed atomic.Bool
}

func (a *fakeAllocation) Memory() mem.Memory { return a.memory }
func (a *fakeAllocation) Revoked() bool      { return a.revoked.Load() }

func (a *fakeAllocation) Close() error {
	if a.closed.Swap(true) {
		return transport.ErrClosed
	}
	return nil
}

// A mode is a combination of transports for a fixture to imitate.
type mode string

const (
	shmOnly mode = "shm"
	tcpOnly mode = "tcp"
	shmTCP  mode = "shm+tcp"
	shmRDMA mode = "shm+rdma"
)

// A fixture is a Manager on fake transports. It checks for leaked regions when the test ends.
type fixture struct {
	*Manager
	t        *testing.T
	net, shm *fakeTransport // for messages and for shared memory; the same in mode shmOnly
	log      strings.Builder
}

func newFixture(t *testing.T, h *Heap, m mode) *fixture {
	f := &fixture{
		t:   t,
		net: &fakeTransport{caps: transport.Caps{PinsMemory: m == shmRDMA}},
		shm: &fakeTransport{},
	}
	if m == shmOnly {
		f.net = f.shm
	}

	cfg := Config{Heap: h, Transport: f.net, Logger: slog.New(slog.NewTextHandler(&f.log, nil))}
	if m != tcpOnly {
		cfg.Local = &job.LocalGroup{SharedMemory: f.shm, Ranks: []int{0, 1}}
	}
	f.Manager = NewManager(cfg)

	t.Cleanup(func() {
		assert.NoError(t, f.Close())
		assert.Zero(t, f.net.regions+f.shm.regions, "leaked regions")
	})
	return f
}

func (f *fixture) alloc(n int) mem.Memory {
	f.t.Helper()
	buf, err := f.Alloc(n)
	require.NoError(f.t, err)
	return buf
}

func (f *fixture) register(buf mem.Memory) *Registration {
	f.t.Helper()
	r, err := f.Register(buf)
	require.NoError(f.t, err)
	return r
}

// sweep does what the next Alloc or Bind would do first.
func (f *fixture) sweep() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.sweepIfFreed()
}
