package mem

import "github.com/ringo-ccl/ringo/internal/sys/preempt"

// Copy is like the built-in copy, but the runtime can preempt it. Use it for large buffers: a garbage
// collection that begins during the built-in copy stops all other goroutines until that returns.
func Copy[T any](dst, src []T) int { return preempt.Copy(dst, src) }

// Clear is like the built-in clear, but the runtime can preempt it; see [Copy].
func Clear[T any](s []T) { preempt.Clear(s) }
