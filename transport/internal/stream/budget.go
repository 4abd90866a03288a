//go:build unix

package stream

import (
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
)

// A spinBudget limits how long Wait spins if the rank has a peer on another host. Spinning saves the latency of
// a wakeup, which matters for small messages and on fast links. In a bulk transfer on a slow link, the socket
// buffers hide that latency, and spinning would occupy a CPU for nothing. Each wait therefore spends the time
// for which it spins. A completed small message restores the full budget, while a large one earns only 1 ns for
// every 4 bytes. The zero value is a full budget.
type spinBudget struct{ spent time.Duration }

const (
	// maxSmallMessage is the size in bytes of the largest message that restores the budget.
	maxSmallMessage = 20 << 10
	// bytesPerSpinNanosecond lets a rank spin all the time at 16 Gbit/s in each direction, and for
	// 6% of the time at 1 Gbit/s.
	bytesPerSpinNanosecond = 4
	// minSpin is the smallest budget that is worth using.
	minSpin = 10 * time.Microsecond
)

// left returns how long the next wait may spin.
func (b *spinBudget) left() time.Duration {
	left := extension.SpinDuration - b.spent
	if left < minSpin {
		return 0
	}
	return left
}

func (b *spinBudget) spend(d time.Duration) { b.spent += d }

// refund returns d to the budget, which never exceeds the full one.
func (b *spinBudget) refund(d time.Duration) {
	b.spent = max(b.spent-d, 0)
}

// earn accounts for a completed message of n bytes.
func (b *spinBudget) earn(n int) {
	if n <= maxSmallMessage {
		b.spent = 0
		return
	}
	b.refund(time.Duration(n / bytesPerSpinNanosecond))
}
