package mem_test

import (
	"testing"

	"github.com/ringo-ccl/ringo/mem"
)

// TestCollapse checks that Collapse preserves the contents and stays within the range.
func TestCollapse(t *testing.T) {
	const huge = 2 << 20
	b := make([]byte, 3*huge)
	for i := range b {
		b[i] = byte(i / 4099)
	}
	m := mem.Bytes(b[1 : len(b)-1])
	collapsed := 0
	for m.Collapse(collapsed) {
		collapsed++
	}
	if collapsed > 2 { // m is shorter than three huge pages
		t.Errorf("collapsed %d huge pages in %d bytes", collapsed, m.Len())
	}
	for _, i := range []int{-1, 3, 1 << 30} {
		if m.Collapse(i) {
			t.Errorf("Collapse(%d) = true, want false", i)
		}
	}
	if (mem.Memory{}).Collapse(0) || m.Slice(0, 100).Collapse(0) {
		t.Error("collapsed a range smaller than a huge page")
	}
	for i := range b {
		if b[i] != byte(i/4099) {
			t.Fatalf("byte %d is %d, want %d", i, b[i], byte(i/4099))
		}
	}
}
