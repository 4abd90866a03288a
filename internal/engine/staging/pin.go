package staging

import (
	"errors"
	"log/slog"
	"sync"

	"github.com/ringo-ccl/ringo/internal/report/cause"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Pinner pins host memory for the copies of devices, as far as the driver allows. A copy of pageable memory
// is correct, but slower, and may block the device's other work. A refusal is therefore a warning, which is
// logged once.
//
// The zero value is ready for use. A Pinner is safe for concurrent use.
type Pinner struct {
	Logger *slog.Logger // may be nil

	mu      sync.Mutex
	refused int // the smallest size in bytes that has been refused since memory was last unpinned, or 0
	warned  bool
}

// Pin tries to pin m through d, which pins it for all devices. The caller must call unpin when no copy uses m
// any more, and before m is unmapped.
func (p *Pinner) Pin(d reduce.Device, m mem.Memory) (unpin func() error) {
	if !p.mayFit(m.Len()) {
		return notPinned
	}

	unregister, err := d.RegisterHost(m)
	if err == nil {
		return func() error {
			defer p.forgetRefusals()
			return unregister()
		}
	}

	if first := p.noteRefusal(m.Len()); first && p.Logger != nil {
		p.Logger.Warn("cannot pin host memory for GPU copies, falling back to pageable memory", "cause", err,
			"fix", "free some host memory or pin less elsewhere; under WSL 2, Windows limits pinned memory", cause.GPUPinning.Attr())
	}
	return notPinned
}

func notPinned() error { return nil }

// mayFit reports whether it is worth asking the driver to pin n bytes. A failed attempt is slow, but the
// refusal of one huge buffer must not keep small ones from being pinned. After a refusal, the Pinner therefore
// asks only for at most half of the refused size, which bounds the number of failed attempts.
func (p *Pinner) mayFit(n int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.refused == 0 || n <= p.refused/2
}

// noteRefusal records that n bytes could not be pinned, and reports whether that is the first refusal.
func (p *Pinner) noteRefusal(n int) (first bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.refused == 0 || n < p.refused {
		p.refused = n
	}

	first = !p.warned
	p.warned = true
	return first
}

// forgetRefusals lets the Pinner try all sizes again. It is called after memory has been unpinned, which may
// have made room.
func (p *Pinner) forgetRefusals() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refused = 0
}

// Allocator wraps alloc to pin its blocks through d.
func (p *Pinner) Allocator(alloc Allocator, d reduce.Device) Allocator {
	return func(bytes int) (Block, error) {
		block, err := alloc(bytes)
		if err != nil {
			return block, err
		}

		unpin := p.Pin(d, block.Region.Memory())
		free := block.Free
		block.Free = func() error {
			unpinErr := unpin()
			return errors.Join(unpinErr, free())
		}
		return block, nil
	}
}
