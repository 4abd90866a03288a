package ibv

import (
	"os"
	"os/exec"
	"testing"
	"unsafe"
)

// TestABI compiles what compares abi.h with the library's own header, where there is
// one.
func TestABI(t *testing.T) {
	if _, err := os.Stat("/usr/include/infiniband/verbs.h"); err != nil {
		t.Skip("no <infiniband/verbs.h> (Debian: libibverbs-dev)")
	}
	cc, err := exec.LookPath("cc")
	if err != nil {
		t.Skip("no C compiler")
	}
	if out, err := exec.Command(cc, "-std=gnu11", "-fsyntax-only", "testdata/abi.c").CombinedOutput(); err != nil {
		t.Errorf("abi.h is not what this machine's libibverbs is: %v\n%s", err, out)
	}
}

// TestLayout: what Go and C pass each other has the same size on both sides; table.h
// has no padding to differ in.
func TestLayout(t *testing.T) {
	if w, d := unsafe.Sizeof(WR{}), unsafe.Sizeof(WC{}); w != 40 || d != 24 {
		t.Errorf("Work has %d bytes and Done %d, want 40 and 24", w, d)
	}
}
