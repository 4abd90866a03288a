package hostmem_test

import (
	"testing"

	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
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
	view := b[1 : len(b)-1]
	for off := 0; off < len(view); off += huge / 2 {
		t.Logf("Collapse(%d) = %v", off, hostmem.Collapse(mem.Bytes(view).Address()+uintptr(off)))
	}

	if hostmem.Collapse(0) {
		t.Error("collapsed memory that is not mapped")
	}

	for i := range b {
		if want := byte(i / runLength); b[i] != want {
			t.Fatalf("byte %d is %d, want %d", i, b[i], want)
		}
	}
}
