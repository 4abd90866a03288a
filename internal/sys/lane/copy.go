package lane

import "github.com/ringo-ccl/ringo/internal/sys/preempt"

const (
	// minString is the size in bytes from which the string instruction makes up for its startup time.
	minString = 2 << 10
	// aliasPeriod is the period of address aliasing. A CPU first compares only the low 12 bits of two addresses,
	// so a load can seem to depend on a store that is a multiple of aliasPeriod bytes away.
	aliasPeriod = 4 << 10
)

// Copy is like [preempt.Copy], but faster if another CPU has used either buffer.
//
// It uses the string instruction REP MOVSB, which overwrites whole cache lines without fetching them first. The
// Go runtime prefers that instruction only on Intel CPUs. On AMD Zen 5, it fills a block twice as fast as the
// runtime's vector loop.
func Copy(dst, src []byte) int {
	if len(src) < minString {
		return copy(dst, src)
	}
	return copyLong(dst, src)
}

func copyLong(dst, src []byte) int {
	n := min(len(dst), len(src))
	if !hasFastStrings || !suitsString(addressOf(dst), addressOf(src), uintptr(n)) {
		return preempt.Copy(dst, src)
	}
	if n > preempt.MaxBytes {
		return copyInParts(dst[:n], src[:n])
	}

	copyString(dst, src[:n])
	return n
}

// copyInParts implements copyLong for buffers that take too long for one string instruction. The runtime can preempt it at each
// call of copyLong.
func copyInParts(dst, src []byte) int {
	for start := 0; start < len(src); start += preempt.MaxBytes {
		copyLong(dst[start:], src[start:min(start+preempt.MaxBytes, len(src))])
	}
	return len(src)
}

// suitsString reports whether the string instruction is correct and fast for n bytes at these addresses.
func suitsString(dst, src, n uintptr) bool {
	overlaps := dst-src < n || src-dst < n

	// AMD CPUs leave the fast mode if the loads seem to depend on the stores just before them.
	lead := (dst - src) % aliasPeriod
	seemsToOverlap := lead > 0 && lead < CacheLine
	return !overlaps && !seemsToOverlap
}
