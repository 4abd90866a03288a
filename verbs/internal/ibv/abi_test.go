package ibv

import (
	"os"
	"os/exec"
	"testing"
	"unsafe"
)

// TestABI checks abi.h against the libibverbs header, if it is installed.
func TestABI(t *testing.T) {
	if _, err := os.Stat("/usr/include/infiniband/verbs.h"); err != nil {
		t.Skip("no <infiniband/verbs.h> (Debian: libibverbs-dev)")
	}
	cc, err := exec.LookPath("cc")
	if err != nil {
		t.Skip("no C compiler")
	}
	if out, err := exec.Command(cc, "-std=gnu11", "-fsyntax-only", "testdata/abi.c").CombinedOutput(); err != nil {
		t.Errorf("abi.h does not match the installed libibverbs: %v\n%s", err, out)
	}
}

// TestLayout checks that WR and WC have the sizes of their C counterparts in shim.h.
func TestLayout(t *testing.T) {
	if w, d := unsafe.Sizeof(WR{}), unsafe.Sizeof(WC{}); w != 40 || d != 24 {
		t.Errorf("WR has %d bytes and WC %d, want 40 and 24", w, d)
	}
}
