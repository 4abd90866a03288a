package ibv

import (
	"os"
	"os/exec"
	"testing"
	"unsafe"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestABI checks abi.h against the libibverbs header, if it is installed.
func TestABI(t *testing.T) {
	if _, err := os.Stat("/usr/include/infiniband/verbs.h"); err != nil {
		testenv.Missing(t, "libibverbs-dev", err)
	}
	cc, err := exec.LookPath("cc")
	if err != nil {
		testenv.Missing(t, "cc", err)
	}

	// The file consists of static assertions, so compiling it is the test.
	out, err := exec.Command(cc, "-std=gnu11", "-fsyntax-only", "testdata/abi.c").CombinedOutput()
	if err != nil {
		t.Errorf("abi.h does not match the installed libibverbs: %v\n%s", err, out)
	}
}

// TestLayout checks that WR and WC have the sizes of their C counterparts in shim.h.
func TestLayout(t *testing.T) {
	if size := unsafe.Sizeof(WR{}); size != 40 {
		t.Errorf("WR has %d bytes, want 40", size)
	}
	if size := unsafe.Sizeof(WC{}); size != 24 {
		t.Errorf("WC has %d bytes, want 24", size)
	}
}
