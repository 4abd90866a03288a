package bench

import "runtime"

// rewrite implements Config.Rewrite. Without it, each call benefits from the cache state that the
// previous call left, which a real application would disturb.
func (l *loop) rewrite(c *call) {
	fresh := append([]byte(nil), c.input.Bytes()...)
	l.before = func() { copy(c.input.Bytes(), fresh) }
	l.after = func() { runtime.KeepAlive(readAll(c.output.Bytes())) }
}

// readAll touches every cache line of b.
func readAll(b []byte) (sum uint64) {
	for i := 0; i < len(b); i += 64 {
		sum += uint64(b[i])
	}
	return sum
}
