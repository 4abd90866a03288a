//go:build !linux

package standin

import "time"

// A Cover has no effect on this system.
type Cover struct{}

// New returns nil.
func New(any, time.Duration) *Cover { return nil }

// Shorten does nothing.
func (*Cover) Shorten(time.Duration) {}

// Release does nothing.
func (*Cover) Release() {}
