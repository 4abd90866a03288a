package mem

import "github.com/ringo-ccl/ringo/internal/sys/preempt"

// Copy is like the built-in copy, but the runtime can preempt it. Use it for large buffers. The built-in copy
// cannot be preempted, so if a garbage collection begins during a long one, all other goroutines stay stopped
// until that copy returns.
func Copy[T any](dst, src []T) int { return preempt.Copy(dst, src) }

// Clear is like the built-in clear, but the runtime can preempt it; see [Copy].
func Clear[T any](s []T) { preempt.Clear(s) }
