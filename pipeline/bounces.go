package pipeline

import (
	"errors"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
)

// A bounceSet keeps the bounce buffers of all channels between runs.
type bounceSet struct {
	alloc      staging.Allocator
	byEndpoint map[endpoint]*staging.ScratchBufs
}

func newBounceSet(alloc staging.Allocator) *bounceSet {
	return &bounceSet{alloc: alloc, byEndpoint: map[endpoint]*staging.ScratchBufs{}}
}

// of returns the bounce buffers of c. The result holds no buffers until the caller calls its Reset method.
func (b *bounceSet) of(c endpoint) *staging.ScratchBufs {
	bounces := b.byEndpoint[c]
	if bounces == nil {
		bounces = &staging.ScratchBufs{Alloc: b.alloc}
		b.byEndpoint[c] = bounces
	}
	return bounces
}

// trim calls free if the buffers exceed limit bytes.
func (b *bounceSet) trim(limit int) error {
	total := 0
	for _, bounces := range b.byEndpoint {
		total += bounces.Bytes()
	}
	if total <= limit {
		return nil
	}
	return b.free()
}

// free frees all buffers. No flow may be using them. It does nothing if b is nil.
func (b *bounceSet) free() error {
	if b == nil {
		return nil
	}

	var errs []error
	for _, bounces := range b.byEndpoint {
		errs = append(errs, bounces.Close())
	}
	return errors.Join(errs...)
}
