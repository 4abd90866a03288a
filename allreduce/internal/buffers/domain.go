package buffers

import (
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A Domain binds the buffers of point-to-point messages for one transport. Like that transport, it is
// used by one goroutine at a time, independently of the other users of its Manager.
type Domain struct {
	m    *Manager
	tr   transport.Transport
	caps transport.Caps
	// usesCMA is set if the peers may read the buffers with cross-memory attach.
	usesCMA bool

	hugePages hugePageCandidates
	spare     []extension.RebindableRegion // temporary regions that are not in use
}

// A Message is the buffer of a send or a receive, resolved to a memory region. The zero value is
// unbound. It must not be copied while it is bound.
type Message struct {
	// Region contains the buffer at Off. If it is nil, the data must pass through bounce buffers.
	Region transport.MemoryRegion
	Off    int

	// At most one of these three is set.
	view         *view
	registration *Registration
	temporary    bool // Region serves only this message

	held bool // the buffer is part of the heap, and hold keeps it from being freed
	hold Hold
}

// Attach adds a transport for messages. Close releases the registrations with it.
func (m *Manager) Attach(tr transport.Transport) *Domain {
	caps := tr.Caps()
	_, local := tr.(extension.SharedMemory)
	d := &Domain{
		m:       m,
		tr:      tr,
		caps:    caps,
		usesCMA: local && !caps.InProcess,
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.domains = append(m.domains, d)
	return d
}

func (d *Domain) close() error {
	d.hugePages.close()
	var err error
	for _, region := range d.spare {
		err = errors.Join(err, region.Close())
	}
	d.spare = nil
	return err
}

// Bind resolves buf in b, which must be unbound and stays so after an error. Until Release, the region
// stays valid and buf cannot be freed. In steady state, Bind does not allocate.
func (d *Domain) Bind(b *Message, buf mem.Memory) error {
	if buf.Len() == 0 {
		return nil
	}

	var err error
	b.held, err = d.m.cfg.Heap.holdAllocated(&b.hold, buf, "send/recv")
	if err != nil {
		return err
	}
	if d.usesCMA && !b.held {
		d.hugePages.record(buf)
	}

	switch {
	case onDevice(buf):
		if d.m.cfg.GPUDirect && d.caps.Supports(mem.OnDevice) {
			err = d.bindEntry(b, buf)
		}
	case d.caps.PinsMemory: // pinning for one message takes longer than copying
		err = d.bindEntry(b, buf)
	default:
		err = d.bindTemporary(b, buf)
	}
	if err != nil {
		d.Release(b)
	}
	return err
}

// BindRegistered binds b to the Registration that contains the GPU buffer buf, so that local ranks can map it.
// It returns the whole registered range and the offset of buf in it. The range stays registered until b is
// released. If there is no usable Registration, the result is empty and b stays unbound.
func (d *Domain) BindRegistered(b *Message, buf mem.Memory) (registered mem.Memory, off int, err error) {
	m := d.m
	m.mu.Lock()
	defer m.mu.Unlock()

	r, off := m.enclosing(buf, false)
	if r == nil {
		return mem.Memory{}, 0, nil
	}
	if err := r.allocation.Check(); err != nil {
		return mem.Memory{}, 0, err
	}

	// An earlier Registration of the same range may still be closing. It would withdraw the local ranks' access to
	// the range while this message is using it.
	if slices.ContainsFunc(m.closing, func(old *Registration) bool { return sameRange(old.memory, r.memory) }) {
		return mem.Memory{}, 0, nil
	}
	r.messages++
	b.registration = r
	return r.memory, off, nil
}

// bindTemporary registers buf for this message only, which is cheap if it pins nothing.
func (d *Domain) bindTemporary(b *Message, buf mem.Memory) error {
	if last := len(d.spare) - 1; last >= 0 {
		d.spare[last].Rebind(buf)
		b.Region = d.spare[last]
		d.spare = d.spare[:last]
	} else {
		region, err := d.tr.Register(buf)
		if err != nil {
			return err
		}
		b.Region = region
	}
	b.temporary = true
	return nil
}

// bindEntry binds b to the view or the Registration that contains buf, if there is one.
func (d *Domain) bindEntry(b *Message, buf mem.Memory) error {
	m := d.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.sweepIfFreed(); err != nil {
		return err
	}

	v, off, err := m.viewOf(buf)
	if err != nil {
		return err
	}
	if v != nil {
		b.view = v
		d.use(b, &v.entry, off)
		return nil
	}

	r, off := m.enclosing(buf, false)
	if r == nil {
		return nil
	}
	if err := r.allocation.Check(); err != nil {
		return err
	}
	b.registration = r
	d.use(b, &r.entry, off)
	return nil
}

// use points b at offset off of e, and registers e on first use. The caller holds Manager.mu.
func (d *Domain) use(b *Message, e *entry, off int) {
	region, tried := e.attached[d]
	if !tried {
		var err error
		region, err = d.tr.Register(e.memory)
		if err != nil {
			region = nil
		}
		if staging.DeservesWarning(err) {
			d.m.cfg.Logger.Warn("cannot register a buffer for Send and Recv, falling back to staging copies", "cause", err,
				cause.Registration.Attr())
		}
		if e.attached == nil {
			e.attached = map[*Domain]transport.MemoryRegion{}
		}
		e.attached[d] = region
	}

	e.messages++
	b.Region = region
	b.Off = off
}

// Check returns an error if the pages of b were replaced while the NIC could access them.
func (d *Domain) Check(b *Message) error {
	if b.Region != nil && b.view.stale() {
		return errRevoked
	}
	return nil
}

// Release unbinds b, which has no outstanding request. It has no effect if b is unbound.
func (d *Domain) Release(b *Message) {
	switch {
	case b.temporary:
		d.releaseTemporary(b.Region)
	case b.view != nil || b.registration != nil:
		d.m.logDeferred(d.releaseEntry(b))
	}
	if b.held {
		d.m.cfg.Heap.Release(&b.hold)
	}
	*b = Message{}
}

func (d *Domain) releaseTemporary(region transport.MemoryRegion) {
	reusable, ok := region.(extension.RebindableRegion)
	if !ok {
		_ = region.Close() // fails only after the transport has reported an error
		return
	}
	reusable.Rebind(mem.Memory{}) // so that the caller's memory can be collected
	d.spare = append(d.spare, reusable)
}

// releaseEntry undoes bindEntry, and deregisters what was kept only for b.
func (d *Domain) releaseEntry(b *Message) error {
	m := d.m
	m.mu.Lock()
	defer m.mu.Unlock()

	if b.registration != nil {
		b.registration.messages--
		return m.collect(b.registration)
	}
	b.view.messages--
	if b.view.obsolete() {
		return m.sweep()
	}
	return nil
}
