package mem_test

import (
	"testing"

	"github.com/ringo-ccl/ringo/mem"
)

// TestCollapse checks that Collapse preserves the contents, also outside the range.
func TestCollapse(t *testing.T) {
	const huge = 2 << 20
	const runLength = 4099 // just over a page, so that neighboring pages differ
	b := make([]byte, 3*huge)
	for i := range b {
		b[i] = byte(i / runLength)
	}

	// Whether the kernel agrees depends on the host. The view is deliberately unaligned.
	m := mem.Bytes(b[1 : len(b)-1])
	for off := 0; off < m.Len(); off += huge / 2 {
		t.Logf("Collapse(%d) = %v", off, m.Collapse(off))
	}

	for _, i := range []int{-1, m.Len(), 1 << 30} {
		if m.Collapse(i) {
			t.Errorf("Collapse(%d) = true, want false", i)
		}
	}
	if (mem.Memory{}).Collapse(0) {
		t.Error("collapsed empty memory")
	}

	for i := range b {
		if want := byte(i / runLength); b[i] != want {
			t.Fatalf("byte %d is %d, want %d", i, b[i], want)
		}
	}
}
