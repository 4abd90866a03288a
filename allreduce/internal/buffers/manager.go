package buffers

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// Config describes the transports that the collectives of a group use.
type Config struct {
	Heap *Heap
	// Transport carries messages. It is nil if the group failed before it had one; the Manager then
	// supports only Free and Close.
	Transport transport.Transport
	// Local describes the ranks that share memory with this one. It is nil if there are none.
	Local *job.LocalGroup
	// GPUDirect allows GPU memory to be registered with transports.
	GPUDirect bool
	// Unexport, if not nil, ends the local ranks' access to registered GPU memory. It must be safe to
	// call while a collective runs on other memory.
	Unexport func(mem.Memory) error
	Logger   *slog.Logger
}

// A Manager owns the memory registrations of one group, with all its transports. It is safe for concurrent use,
// except that only one goroutine at a time may call Begin and End. Up to job.MaxInFlight bindings may be
// between those two calls.
//
// No method waits for an operation. If a running operation still uses memory that is to be deregistered, the
// operation deregisters it when it ends. The Manager must therefore know which memory is in use. A message says
// so by incrementing entry.messages under mu. Taking mu would slow down a small collective too much, so
// collectives follow this protocol instead:
//
//	collective                             other goroutine, holding mu
//	Begin  store running                   increment epoch
//	       load epoch; if it has changed,  load running; if that uses the memory,
//	       bind again under mu             leave it registered
//	End    clear running
//	       load epoch; if it has changed,
//	       deregister what was left
//
// Each side stores before it loads, so at least one of them sees the other. Either the collective sees the new
// epoch and binds again, or the other goroutine sees the collective and leaves the memory registered.
type Manager struct {
	cfg  Config
	caps transport.Caps
	// oneTransport is set if the message transport also provides the shared memory.
	oneTransport bool

	epoch     atomic.Uint64 // incremented under mu whenever cached bindings become invalid
	running   runningSet
	hugePages hugePageCandidates // accessed only by Begin

	// allocMu serializes Alloc, which maps and clears memory without holding mu. It precedes mu.
	allocMu sync.Mutex
	// deregistering counts the calls of collect that have released mu.
	deregistering sync.WaitGroup

	// mu guards the fields below and all entries. It precedes Heap.mu, and is never held while waiting
	// for another rank.
	mu            sync.Mutex
	closed        bool
	frees         uint64 // Heap.frees at the last sweep
	views         []*view
	registrations index
	closing       []*Registration // no longer in registrations, but collect has not returned
	pins          map[*Pins]struct{}
	domains       []*Domain
}

// An entry is memory that stays registered between operations, either a view or a Registration. It is
// registered with a transport only when that transport first needs it, because each registration with a NIC
// pins the memory again.
type entry struct {
	memory   mem.Memory
	region   transport.MemoryRegion             // for the messages of collectives, or nil
	attached map[*Domain]transport.MemoryRegion // a nil value means that the transport has declined
	messages int                                // number of bound Messages that use the entry
}

// closeRegions deregisters e from the transports of messages.
func (e *entry) closeRegions() error {
	var err error
	if e.region != nil {
		err = e.region.Close()
	}
	for _, region := range e.attached {
		if region != nil {
			err = errors.Join(err, region.Close())
		}
	}
	return err
}

// NewManager returns a Manager without registrations.
func NewManager(cfg Config) *Manager {
	m := &Manager{
		cfg:          cfg,
		oneTransport: cfg.Local != nil && any(cfg.Local.SharedMemory) == any(cfg.Transport),
		pins:         map[*Pins]struct{}{},
	}
	if cfg.Transport != nil {
		m.caps = cfg.Transport.Caps()
	}
	return m
}

// invalidate makes all bindings invalid, and returns the set of those that are running. The caller holds m.mu.
// Until it releases the lock, those bindings do not change, and no other binding starts to run.
func (m *Manager) invalidate() *runningSet {
	m.epoch.Add(1)
	return &m.running
}

// Close closes all registrations and pins. Allocated buffers stay valid. No operation may be running.
// The Manager does not use its transports after Close has returned.
func (m *Manager) Close() error {
	defer m.hugePages.close()
	defer m.deregistering.Wait() // last, because collect needs m.mu to return
	m.allocMu.Lock()
	defer m.allocMu.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()

	m.closed = true
	m.invalidate()
	for p := range m.pins {
		m.cfg.Heap.Release(p.hold)
	}

	var err error
	for r := range m.registrations.all() {
		err = errors.Join(err, r.closeRegions())
	}
	for _, v := range m.views {
		err = errors.Join(err, m.closeView(v))
	}
	for _, d := range m.domains {
		err = errors.Join(err, d.close())
	}

	clear(m.pins)
	m.registrations = index{}
	m.views = nil
	m.domains = nil
	return err
}

// Closed reports whether Close has been called.
func (m *Manager) Closed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.closed
}

func sameRange(a, b mem.Memory) bool { return a.Address() == b.Address() && a.Len() == b.Len() }

func onDevice(m mem.Memory) bool { return m.Kind() == mem.OnDevice && m.Len() > 0 }
