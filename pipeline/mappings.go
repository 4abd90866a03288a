package pipeline

import (
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// peerMappings tracks the outboxes and buffers of local peers that this process has mapped, and pins a mapping
// when a GPU first copies from it. It always pins a whole mapping and not just one message, because pinned
// ranges must not overlap, and a GPU copy must not cross the end of a pinned range.
type peerMappings struct {
	pinner   *staging.Pinner
	mappings []peerMapping
	unpinErr error // reported by close
}

type peerMapping struct {
	memory mem.Memory

	// These are nil until a device copies from the memory.
	unpin  func() error
	reader *staging.Queue // of the latest copy
}

func (p *peerMappings) add(mapping mem.Memory) {
	p.mappings = append(p.mappings, peerMapping{memory: mapping})
}

// find returns the index of the mapping that contains m, or -1.
func (p *peerMappings) find(m mem.Memory) int {
	return slices.IndexFunc(p.mappings, func(mapping peerMapping) bool {
		_, ok := mem.Contains(mapping.memory, m)
		return ok
	})
}

// pin pins the mapping that contains message, which is in host memory. It must be called before each copy from
// message on the queue q of d.
func (p *peerMappings) pin(message mem.Memory, d reduce.Device, q *staging.Queue) {
	i := p.find(message)
	if i < 0 {
		return
	}

	m := &p.mappings[i]
	m.reader = q
	if m.unpin == nil {
		m.unpin = p.pinner.Pin(d, m.memory)
	}
}

// remove unpins and forgets a mapping.
func (p *peerMappings) remove(mapping mem.Memory) {
	if i := p.find(mapping); i >= 0 {
		p.release(&p.mappings[i])
		p.mappings = slices.Delete(p.mappings, i, i+1)
	}
}

func (p *peerMappings) release(m *peerMapping) {
	if m.unpin == nil {
		return
	}

	// A peer that has aborted frees its memory without waiting for this rank's copies from it, so some may still
	// be running. Wait for them before unpinning. They depend only on the device, so they end soon.
	if m.reader.Busy() {
		_ = reduce.Synchronize(m.reader.Stream) // the next Poll returns the error
	}
	p.unpinErr = errors.Join(p.unpinErr, m.unpin())
}

// close unpins all mappings.
func (p *peerMappings) close() error {
	for i := range p.mappings {
		p.release(&p.mappings[i])
	}
	p.mappings = nil
	return p.unpinErr
}
